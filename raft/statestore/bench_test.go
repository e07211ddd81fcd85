package statestore

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
)

// BenchmarkApply applies batches of commands with two writes each; some also read
// first. One operation is one command.
func BenchmarkApply(b *testing.B) {
	for _, readPercent := range []int{0, 10, 100} {
		for _, batchSize := range []int{10, 1000} {
			b.Run(fmt.Sprintf("reads=%d%%/batch=%d", readPercent, batchSize), func(b *testing.B) {
				o := testOptions(b, vfs.NewMem())
				o.MemTableBytes = 64 << 20
				s := openTest(b, o)
				defer closeTest(b, s)
				r := s.Replica(key(2, 1))
				value := make([]byte, 100)
				k, session := make([]byte, 24), make([]byte, 24)
				session[0] = 1
				b.ReportAllocs()
				for n := 0; n < b.N; {
					writeBatch := r.NewBatch()
					for i := 0; i < batchSize && n < b.N; i++ {
						binary.BigEndian.PutUint64(k[8:], uint64(n*7919%100_000))
						binary.BigEndian.PutUint64(session[8:], uint64(n%100))
						if n%100 < readPercent {
							if _, _, err := writeBatch.Get(k); err != nil {
								b.Fatal(err)
							}
						}
						writeBatch.Set(k, value)
						writeBatch.Set(session, value[:16])
						n++
					}
					writeBatch.SetApplied(raft.Index(n), 1 /* term */, membership())
					if err := writeBatch.Commit(); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
	}
}

func BenchmarkViewGet(b *testing.B) {
	s := openTest(b, testOptions(b, vfs.NewMem()))
	defer closeTest(b, s)
	r := s.Replica(key(2, 1))
	var pairs []string
	for i := range 10_000 {
		pairs = append(pairs, fmt.Sprintf("key%06d=value", i))
	}
	put(b, r, 1, pairs...)
	if err := s.Flush(); err != nil {
		b.Fatal(err)
	}
	for _, getCount := range []int{1, 10} {
		b.Run(fmt.Sprintf("gets=%d", getCount), func(b *testing.B) {
			b.ReportAllocs()
			for n := 0; n < b.N; n++ {
				v, err := r.View()
				if err != nil {
					b.Fatal(err)
				}
				for i := range getCount {
					if _, ok, err := v.Get(fmt.Appendf(nil, "key%06d", (n+i)%10_000)); err != nil || !ok {
						b.Fatalf("Get in a view returned ok=%v and error %v, want an existing key", ok, err)
					}
				}
				if err := v.Close(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
	b.Run("no view", func(b *testing.B) {
		b.ReportAllocs()
		for n := 0; n < b.N; n++ {
			if _, ok, err := r.Get(fmt.Appendf(nil, "key%06d", n%10_000)); err != nil || !ok {
				b.Fatalf("Get returned ok=%v and error %v, want an existing key", ok, err)
			}
		}
	})
}

// BenchmarkGetFromFiles reads random keys that are in the page cache, but mostly in neither cache of the store.
func BenchmarkGetFromFiles(b *testing.B) {
	const keys, keysPerView = 100_000, 4
	o := testOptions(b, vfs.Default)
	o.Dir = b.TempDir()
	o.MemTableBytes = 16 << 20
	o.HotBytes = 4 << 20
	o.Cache = pebble.NewCache(16 << 20)
	defer o.Cache.Unref()
	s := openTest(b, o)
	defer closeTest(b, s)
	r := s.Replica(key(2, 1))
	for _, n := range rand.Perm(keys) {
		put(b, r, 1, fmt.Sprintf("%s=%s", numberedKey(n), noise(1000)(n)))
	}
	if err := s.Reclaim(false /* onlyDeleted */, neverEnoughSpace); err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	var value []byte
	for b.Loop() {
		v, err := r.View()
		for i := 0; i < keysPerView && err == nil; i++ {
			value, _, err = v.GetInto(numberedKey(rand.N(keys)), value)
		}
		if err != nil {
			b.Fatal(err)
		}
		closeTest(b, v)
	}
}
