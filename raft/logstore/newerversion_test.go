package logstore

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
)

// TestRecordsOfANewerVersionAreNotTreatedAsDamage checks that an unknown record in an intact frame is reported as
// coming from a newer version, not as damage.
func TestRecordsOfANewerVersionAreNotTreatedAsDamage(t *testing.T) {
	replica := encodeReplica(Record{First: raft.Membership{Epoch: 1, Voters: []raft.Member{{Replica: 1, Node: 1}}}})
	replica[0] = 2 * suspectFlag // This flag is not defined.
	start := encodeLogStart(logStart{index: 1, term: 1})
	start[16] = 2 // The byte "mark" is defined only for 0 and 1.
	for name, add := range map[string]func(*frame){
		"unknown kind":                       func(f *frame) { f.add(recordLost+1, encodeID(replicaKey(2, 1)), []byte("new")) },
		"unknown kind for another replica":   func(f *frame) { f.add(recordLost+1, encodeID(replicaKey(9, 9))) },
		"unknown kind, short":                func(f *frame) { f.add(recordLost+1, []byte("new")) },
		"unknown flag of a replica":          func(f *frame) { f.add(recordReplica, encodeID(replicaKey(2, 1)), replica) },
		"unknown mark at the start of a log": func(f *frame) { f.add(recordCompacted, encodeID(replicaKey(2, 1)), start) },
		"unknown version of a membership":    func(f *frame) { f.add(recordReplica, encodeID(replicaKey(2, 1)), []byte{0, 99}) },
	} {
		t.Run(name, func(t *testing.T) {
			o := testOptions(t, vfs.NewMem())
			s := mustOpen(t, o)
			mustCreate(t, s, replicaKey(2, 1))
			if err := s.change(func(*turn) error {
				add(&s.frame)
				return nil
			}); err != nil {
				t.Fatal(err)
			}
			mustClose(t, s)
			_, err := Open(o)
			var damaged *DamagedError
			if !errors.Is(err, raft.ErrNewerVersion) || errors.As(err, &damaged) {
				t.Errorf("Open returned %v, want ErrNewerVersion and no DamagedError", err)
			}
		})
	}
}

// TestVotesOfANewerVersionAreKept checks that Open leaves a votes file with unknown records unchanged.
func TestVotesOfANewerVersionAreKept(t *testing.T) {
	o := testOptions(t, vfs.NewMem())
	s := mustOpen(t, o)
	mustCreate(t, s, replicaKey(2, 1))
	if err := s.votes.append([]voteRecord{{seq: s.seq, kind: voteLost + 1, id: replicaKey(2, 1)}}); err != nil {
		t.Fatal(err)
	}
	mustClose(t, s)
	name := o.Dir + "/votes"
	before := readFile(t, o.FS, name)
	_, err := Open(o)
	var damaged *DamagedError
	if !errors.Is(err, raft.ErrNewerVersion) || errors.As(err, &damaged) {
		t.Errorf("Open returned %v, want ErrNewerVersion and no DamagedError", err)
	}
	if after := readFile(t, o.FS, name); !bytes.Equal(after, before) {
		t.Errorf("the failed Open changed the votes file: it had %d bytes, and now has %d", len(before), len(after))
	}
}

func readFile(t *testing.T, fs vfs.FS, name string) []byte {
	t.Helper()
	f, err := fs.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	data, err := io.ReadAll(f)
	if err != nil {
		t.Fatal(err)
	}
	return data
}
