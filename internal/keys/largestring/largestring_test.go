package largestring

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// Random writes to a sparse set of pages must read back correctly.
func TestPages(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	for range 300 {
		h := Head{ID: 7, Bytes: 1 + rng.IntN(60), PageBytes: 1 + rng.IntN(9)}
		want, pages := make([]byte, h.Bytes), make(map[uint32][]byte)
		for range 10 {
			offset := rng.IntN(h.Bytes)
			part := make([]byte, rng.IntN(h.Bytes-offset+1))
			for i := range part {
				part[i] = byte(rng.IntN(3))
			}
			copy(want[offset:], part)
			for s := range h.PageParts(offset, offset+len(part)) {
				pages[s.Page] = Overwrite(pages[s.Page], s.From, part[:s.To-s.From])
				part = part[s.To-s.From:]
			}
		}
		got := make([]byte, h.Bytes)
		for n, page := range pages {
			if len(page) > h.PageBytes || int(n) >= h.PageCount() || len(Trim(page)) != len(page) {
				t.Fatalf("page %d of %+v is %v, want it trimmed and within the string", n, h, page)
			}
			h.CopyPage(got, n, page)
		}
		if !bytes.Equal(got, want) {
			t.Fatalf("%+v is %v\n   want %v", h, got, want)
		}
	}
}

func TestHeads(t *testing.T) {
	for _, h := range []Head{New(0, 0), New(1<<63, 5_000_000), {ID: 1, Bytes: limits.StringBytesMax, PageBytes: 1}} {
		b := h.Encode()
		if got := Decode(b); got != h {
			t.Errorf("%+v is read as %+v", h, got)
		}
		for n := range b {
			if got := Decode(b[:n]); got.Bytes != 0 || got.PageBytes == 0 {
				t.Errorf("a damaged head is read as %+v, want an empty string", got)
			}
		}
	}
	for _, h := range []Head{{Bytes: limits.StringBytesMax + 1, PageBytes: 1}, {Bytes: 1}, {Bytes: 1, PageBytes: 1 << 40}, {Bytes: -1, PageBytes: 1}} {
		if got := Decode(h.Encode()); got.Bytes != 0 || got.PageBytes == 0 {
			t.Errorf("a damaged head is read as %+v, want an empty string", got)
		}
	}
}
