package ownership

import (
	"bytes"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

func TestNames(t *testing.T) {
	id := NewID([RandomBytes]byte{1}).Complete(1000, "a}{\x00")
	for _, c := range []struct {
		name      []byte
		of, other func([]byte) (ID, bool)
	}{{id.Lease(), OfLease, OfKeyList}, {id.KeyList(), OfKeyList, OfLease}} {
		got, ok := c.of(c.name)
		if _, isOther := c.other(c.name); got != id || !ok || isOther || got.User() != "a}{\x00" {
			t.Errorf("%q has the ID %q (%v), and is of the other kind: %v", c.name, got, ok, isOther)
		}
		if !keyname.IsHidden(c.name) || keyname.IsAncillary(c.name) {
			t.Errorf("%q must be hidden, and treated like a key", c.name)
		}
		for n := range len(c.name) - len(id.User()) {
			if _, ok := c.of(c.name[:n]); ok {
				t.Errorf("%q counts as the name of a record", c.name[:n])
			}
		}
	}
	if name := id.Number().Reservation(); !keyname.IsOwnership(name) || !bytes.HasSuffix(name, []byte(id[:tagBytes])) {
		t.Errorf("the reservation %q must be a record with the hash tag of %q", name, id)
	}
	if _, ok := parseID([]byte("{A" + id[2:])); ok {
		t.Error("an ID may have upper-case digits")
	}
}

func TestMarks(t *testing.T) {
	id, name := ID("{012345}6789abcdef0123456789abcdef00000000000003e8default"), []byte("key")
	// Stored keys have marks, so the mark of an owner and a name must never change.
	mark := id.Number().Mark(name)
	if n, ok := OfMark(keyname.InDatabase(3, name), mark); mark != 177449447343865 || n != 0x012345 || !ok {
		t.Errorf("the mark is %d, and has the number %x (%v)", mark, n, ok)
	}
	for _, n := range []Number{0, 1<<numberBits - 1} {
		if got, ok := OfMark(name, n.Mark(name)); got != n || !ok {
			t.Errorf("the mark of number %x has the number %x (%v)", n, got, ok)
		}
	}
	year8500 := time.Date(8500, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli()
	for i := range int64(10_000) {
		other := fmt.Append(nil, "key", i)
		if IsMark(other, mark) || IsMark(name, year8500+i) {
			t.Fatalf("the mark is valid for %s, or %d is a mark", other, year8500+i)
		}
		if m := id.Number().Mark(other); m%1000 == 0 {
			t.Fatalf("the mark of %s is %d, a whole second", other, m)
		}
	}
	for _, expiry := range []int64{0, mark - 1<<markBits, mark + 1<<markBits, time.Time{}.UnixMilli(), math.MaxInt64} {
		if IsMark(name, expiry) {
			t.Errorf("%d counts as a mark", expiry)
		}
	}
}
