package statestore

import (
	"encoding/binary"
	"errors"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// streamSeed returns a complete stream with a few records.
func streamSeed() []byte {
	w := newStreamWriter()
	w.addRecord([]byte("a"), []byte("1"))
	w.addRecord([]byte("b"), nil)
	w.addRecord([]byte("c"), make([]byte, 300))
	w.end()
	return w.pending
}

// FuzzInstall installs arbitrary streams in chunks of any size. Each must either
// be refused and change nothing, or be installed completely. An installed state
// must give the same stream again.
func FuzzInstall(f *testing.F) {
	validStream := streamSeed()
	f.Add(validStream, uint16(7))
	f.Add(validStream, uint16(1000))
	f.Add(validStream[:len(validStream)-1], uint16(3))
	f.Add(append(validStream[:len(validStream):len(validStream)], 1), uint16(50))
	f.Add([]byte{streamVersion, 0xff, 0xff, 0xff, 0xff, 0x0f}, uint16(2))
	f.Add([]byte{streamVersion, 0xff, 0xff, 0xff, 0x1f, 'k'}, uint16(100))
	f.Fuzz(func(t *testing.T, stream []byte, chunkBytes uint16) {
		replica := OpenModel(NewModel(), nil).Replica(raft.ReplicaKey{Group: 2, Replica: 3})
		b := replica.NewBatch()
		b.Set([]byte("old"), []byte("state"))
		b.SetApplied(4, 1 /* term */, fuzzMembership())
		if err := b.Commit(); err != nil {
			t.Fatal(err)
		}
		mark := raft.SnapshotMark{Index: 9, Term: 2, Membership: fuzzMembership()}
		if err := installAll(replica, mark, stream, int(chunkBytes)+1); err != nil {
			if !errors.Is(err, ErrBadStream) {
				t.Fatalf("the install failed with %v, want ErrBadStream", err)
			}
			if _, ok, err := replica.Get([]byte("old")); !ok || err != nil {
				t.Fatalf("a refused stream changed the state: %v", err)
			}
			return
		}
		if index, _, _, err := replica.Applied(); index != 9 || err != nil {
			t.Fatalf("the applied index is %d (error: %v), want 9", index, err)
		}
		target := OpenModel(NewModel(), nil).Replica(raft.ReplicaKey{Group: 2, Replica: 4})
		resent := readSnapshot(t, replica)
		if err := installAll(target, mark, resent, len(resent)); err != nil {
			t.Fatalf("what was installed cannot be sent on: %v", err)
		}
		if resentAgain := readSnapshot(t, target); string(resentAgain) != string(resent) {
			t.Fatalf("a stream of %d bytes has changed after an install and a new snapshot; it now has %d bytes", len(resent), len(resentAgain))
		}
	})
}

func fuzzMembership() raft.Membership {
	return raft.Membership{Epoch: 1, Voters: []raft.Member{{Replica: 3, Node: 1}}}
}

func installAll(target *Replica, mark raft.SnapshotMark, stream []byte, chunkBytes int) error {
	install := target.NewInstall(mark)
	defer install.Abort()
	for len(stream) > 0 {
		n := min(chunkBytes, len(stream))
		if err := install.Add(stream[:n]); err != nil {
			return err
		}
		stream = stream[n:]
	}
	return install.Finish()
}

func readSnapshot(t *testing.T, r *Replica) (stream []byte) {
	t.Helper()
	s, err := r.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for {
		chunk, err := s.Next()
		if err != nil {
			return stream
		}
		stream = append(stream, chunk...)
	}
}

// FuzzApplied decodes applied records, which contain the membership.
func FuzzApplied(f *testing.F) {
	f.Add(encodeApplied(appliedRecord{SnapshotMark: raft.SnapshotMark{Index: 3, Term: 2, Membership: fuzzMembership()}, installed: true}))
	f.Add(encodeApplied(appliedRecord{}))
	f.Add(binary.BigEndian.AppendUint64(nil, 1))
	f.Fuzz(func(t *testing.T, b []byte) {
		a, err := decodeApplied(b)
		if err != nil {
			return
		}
		if decoded, err := decodeApplied(encodeApplied(a)); err != nil || decoded.Index != a.Index || decoded.Term != a.Term || decoded.installed != a.installed {
			t.Fatalf("%+v was encoded and then decoded as %+v (error: %v)", a, decoded, err)
		}
	})
}
