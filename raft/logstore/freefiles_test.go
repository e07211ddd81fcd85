package logstore

import (
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestManyFilesBecomeFreeAtOnce frees more files at once than the store keeps for reuse. A later Open must not mistake
// the leftover files for part of the log.
func TestManyFilesBecomeFreeAtOnce(t *testing.T) {
	for seed := range uint64(2) {
		random := rand.New(rand.NewPCG(seed, 1))
		fs := vfs.NewCrashableMem()
		s := mustOpen(t, smallSegmentOptions(t, fs))
		ids := []raft.ReplicaKey{replicaKey(2, 1), replicaKey(3, 1), replicaKey(4, 1)}
		mustCreate(t, s, ids...)
		for range 14 {
			for range 3 {
				for _, id := range ids {
					appendEntries(t, s, id, random.IntN(200))
				}
			}
			for _, id := range ids {
				if r := s.Reader(id); random.IntN(3) > 0 && r.LastIndex() > r.FirstIndex()+30 {
					compactAndWait(t, s, id, r.FirstIndex()+raft.Index(random.IntN(int(r.LastIndex()-r.FirstIndex()))))
				}
			}
			appendEntries(t, s, ids[0], 1)
			type extent struct{ first, last raft.Index }
			want := map[raft.ReplicaKey]extent{}
			for _, id := range ids {
				want[id] = extent{s.Reader(id).FirstIndex(), s.Reader(id).LastIndex()}
			}
			clone := afterPowerCut(fs)
			if random.IntN(2) == 0 {
				mustClose(t, s)
			} else {
				mustClose(t, s)
				fs = clone
			}
			s = mustOpen(t, smallSegmentOptions(t, fs))
			for _, id := range ids {
				if got := (extent{s.Reader(id).FirstIndex(), s.Reader(id).LastIndex()}); got != want[id] || s.Cut() {
					t.Fatalf("seed %d: after reopening, the log of %v spans %v, want %v; reported as cut: %v", seed, id, got, want[id], s.Cut())
				}
				wantAppendedEntries(t, s, id)
			}
		}
		mustClose(t, s)
	}
}

// A frame may be far larger than a segment, whose file then grows. Such a file must be deleted, not reused, when it
// becomes free.
func TestFilesThatGrewAreNotKept(t *testing.T) {
	fs := vfs.NewCrashableMem()
	o := smallSegmentOptions(t, fs)
	s := mustOpen(t, o)
	defer mustClose(t, s)
	id := replicaKey(2, 1)
	mustCreate(t, s, id)
	for i := range raft.Index(2 * freeMax) {
		large := raft.Entry{Index: 1 + i, Term: 1, Data: make([]byte, 50*o.SegmentBytes)}
		mustAppend(t, s, id, raft.Write{Entries: []raft.Entry{large}})
	}
	compactAndWait(t, s, id, 2*freeMax)
	appendEntries(t, s, id, 2)
	var size int64
	for _, name := range segmentNames(t, fs) {
		info, err := fs.Stat("log/segments/" + name)
		if err != nil {
			t.Fatal(err)
		}
		size += info.Size()
	}
	if size > 2*(freeMax+slackSegments)*o.SegmentBytes {
		t.Errorf("the files take %d bytes, which is %d segments, for two entries of 1 KiB", size, size/o.SegmentBytes)
	}
}
