package logstore

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
)

// frameStarts returns the positions of a file's frames and the end of the last
// one.
func frameStarts(data []byte) (frames []int) {
	offset, number := segmentHeaderBytes, binary.BigEndian.Uint64(data[28:])
	for offset+frameHeaderBytes <= len(data) && binary.BigEndian.Uint64(data[offset+8:]) == number {
		frames = append(frames, offset)
		offset += frameHeaderBytes + int(binary.BigEndian.Uint32(data[offset:]))
		number++
	}
	return append(frames, offset)
}

// A disk may write a block to the wrong location, or acknowledge a write and keep the old content. Such a block looks
// valid by itself. The store notices it because a frame's checksum covers its number and the file's nonce, and because
// the side files record the log's length. The entries before the damage are kept, but the replicas are suspect until a
// leader has confirmed their logs.
func TestAMisplacedOrLostWriteIsNoticed(t *testing.T) {
	for _, c := range []struct {
		name   string
		damage func(data []byte, frames []int, n int)
	}{
		{"another frame of the same length", func(data []byte, frames []int, n int) {
			for other := n - 1; other > 0; other-- {
				if frames[other+1]-frames[other] == frames[n+1]-frames[n] {
					copy(data[frames[n]:frames[n+1]], data[frames[other]:frames[other+1]])
					return
				}
			}
			t.Fatal("no frame of the same length")
		}},
		{"the same frame of another file", func(data []byte, frames []int, n int) {
			sealFrame(data[frames[n]:frames[n+1]], 77, binary.BigEndian.Uint64(data[frames[n]+8:]))
		}},
		{"a write that was lost", func(data []byte, frames []int, n int) {
			clear(data[frames[n]:frames[n+1]])
		}},
	} {
		for _, position := range []string{"in the middle", "at the end"} {
			t.Run(c.name+" "+position, func(t *testing.T) {
				fs := diskWithEntries(t, true /* evidenceCurrent */)
				editFile(t, fs, activeSegmentPath(t, fs), func(data []byte) []byte {
					frames := frameStarts(data)
					n := len(frames) - 2
					if position == "in the middle" {
						n = len(frames) / 2
					}
					c.damage(data, frames, n)
					return data
				})
				s := mustOpen(t, testOptions(t, fs))
				defer mustClose(t, s)
				if !s.Cut() {
					t.Error("the damage was not noticed")
				}
				for _, id := range []raft.ReplicaKey{replicaKey(2, 3), replicaKey(3, 4)} {
					state, err := s.Load(id)
					endsAfterDamage := position == "in the middle" && state.Last > 15
					if err != nil || !state.Suspect || state.Last == 0 || endsAfterDamage {
						t.Errorf("Load(%v) returned %+v and error %v, want a suspect log that ends before the damage", id, state, err)
					}
					for i := raft.Index(1); i <= state.Last; i++ {
						if term, err := s.Reader(id).Term(i); err != nil || term != raft.Term(i) {
							t.Errorf("%v: entry %d has term %d and error %v, want a term equal to the index", id, i, term, err)
						}
					}
				}
			})
		}
	}
}

// A read must reject an intact record that the disk has written over another
// one. The record may belong to another group. Or it may hold other entries of
// the same group, which would leave a gap in what a follower receives.
func TestAMisplacedRecordStopsTheStore(t *testing.T) {
	id := replicaKey(2, 1)
	for name, misplaced := range map[string]struct {
		replica raft.ReplicaKey
		entry   raft.Index
	}{
		"of another group":   {replica: replicaKey(3, 1), entry: 4},
		"of later entries":   {replica: id, entry: 6},
		"of earlier entries": {replica: id, entry: 2},
		"of the next entry":  {replica: id, entry: 5},
	} {
		t.Run(name, func(t *testing.T) {
			o := smallSegmentOptions(t, vfs.NewMem())
			fatal := newFatalCounter()
			o.OnFatal = fatal.onFatal
			s := mustOpen(t, o)
			mustCreate(t, s, id, replicaKey(3, 1))
			appendEntries(t, s, id, 7)
			appendEntries(t, s, replicaKey(3, 1), 7)
			source, _ := s.Reader(misplaced.replica).(reader).borrow(misplaced.entry)
			target, _ := s.Reader(id).(reader).borrow(4)
			body := make([]byte, source.bytes)
			if _, err := source.segment.file.ReadAt(body, source.offset); err != nil || source.bytes != target.bytes {
				t.Fatalf("the source record has %d bytes and the target %d, want equal sizes: %v", source.bytes, target.bytes, err)
			}
			if _, err := target.segment.file.WriteAt(body, target.offset); err != nil {
				t.Fatal(err)
			}
			if entries, err := s.Reader(id).Entries(3, 8, 1<<20); err == nil {
				t.Errorf("reading entries 3 to 7 returned %v, want an error", entries)
			}
			select {
			case <-fatal.called:
			case <-time.After(testDeadline):
				t.Error("OnFatal was not called")
			}
			if err := s.Close(); err == nil {
				t.Error("a store with damage closes without an error")
			}
		})
	}
}
