package statestore

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"testing"

	"github.com/cespare/xxhash/v2"
)

// encodeStream passes the chunks of a stream of records to onChunk.
func encodeStream(recordCount int, value []byte, onChunk func(chunk []byte)) {
	w, key := newStreamWriter(), make([]byte, 8)
	for i := range recordCount {
		binary.BigEndian.PutUint64(key, uint64(i))
		for w.addRecord(key, value); len(w.pending) >= ChunkBytes; w.dropChunk() {
			onChunk(w.chunk())
		}
	}
	for w.end(); len(w.pending) > 0; w.dropChunk() {
		onChunk(w.chunk())
	}
}

// Released versions read and write the format that doc.go describes, wherever the chunks
// end.
func TestStreamHasItsReleasedFormat(t *testing.T) {
	for _, c := range []struct{ records, valueBytes int }{{0, 0}, {5000, 256}, {3, 2 * ChunkBytes}, {1, ChunkBytes - 20}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			value, want := bytes.Repeat([]byte("v"), c.valueBytes), []byte{1}
			for i := range c.records {
				want = binary.BigEndian.AppendUint64(append(want, 8), uint64(i))
				want = append(binary.AppendUvarint(want, uint64(len(value))), value...)
			}
			want = binary.BigEndian.AppendUint64(append(want, 0), uint64(c.records))
			want = binary.BigEndian.AppendUint64(want, xxhash.Sum64(want))

			var got []byte
			encodeStream(c.records, value, func(chunk []byte) { got = append(got, chunk...) })
			if !bytes.Equal(got, want) {
				t.Errorf("the stream has %d bytes and ends in %x, want %d and %x", len(got), got[len(got)-17:], len(want), want[len(want)-17:])
			}
			for _, size := range []int{13, ChunkBytes, len(want)} {
				r := newStreamReader()
				for chunk := range slices.Chunk(want, size) {
					if err := r.add(chunk, func(_, _ []byte) error { return nil }); err != nil {
						t.Fatalf("chunks of %d bytes: %v", size, err)
					}
				}
				if !r.ended {
					t.Errorf("chunks of %d bytes: the reader has not seen the end", size)
				}
			}
		})
	}
}

// BenchmarkStream encodes and decodes a stream. One operation is one record.
func BenchmarkStream(b *testing.B) {
	r := newStreamReader()
	encodeStream(b.N, make([]byte, 256), func(chunk []byte) {
		if err := r.add(chunk, func(_, _ []byte) error { return nil }); err != nil {
			b.Fatal(err)
		}
	})
}
