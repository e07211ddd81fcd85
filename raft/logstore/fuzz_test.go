package logstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"reflect"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// fuzzDir creates a log directory from the fuzzer's bytes, with valid
// checksums everywhere. logInput supplies the frames of one segment,
// votesInput the votes file, and evidenceInput the evidence file. Each frame
// or record in the input starts with a two-byte length. The first two bytes of
// evidenceInput are the numbers of the last synced frame and vote record.
func fuzzDir(t testing.TB, logInput, votesInput, evidenceInput []byte) *vfs.MemFS {
	t.Helper()
	fs := vfs.NewMem()
	dir := fs.PathJoin("log", segmentsDir)
	if err := disk.MakeDir(fs, dir); err != nil {
		t.Fatal(err)
	}
	header := segmentHeader{number: 1, first: 1, nonce: 7}
	segment := header.encode()
	for seq, payload := range splitPieces(logInput) {
		frame := append(make([]byte, frameHeaderBytes), payload...)
		sealFrame(frame, header.nonce, uint64(seq+1))
		segment = append(segment, frame...)
	}
	votesData := append([]byte(votesMagic), make([]byte, 8)...)
	votesData = binary.BigEndian.AppendUint32(votesData, crc32.Checksum(votesData, castagnoli))
	for i, piece := range splitPieces(votesInput) {
		var fixed [voteRecordBytes]byte
		rest := piece[copy(fixed[:], piece):]
		votesData = appendVote(votesData, uint64(i+1), voteRecord{
			seq: uint64(fixed[0]), kind: fixed[1] % 7, payload: rest,
			id: raft.ReplicaKey{Group: raft.GroupID(binary.BigEndian.Uint16(fixed[2:])), Replica: raft.ReplicaID(binary.BigEndian.Uint16(fixed[4:]))},
		})
	}
	evidenceData := make([]byte, 2*evidenceSlotBytes)
	if len(evidenceInput) >= 2 {
		copy(evidenceData, encodeEvidence(1, evidence{seq: uint64(evidenceInput[0]), votes: uint64(evidenceInput[1])}))
		copy(evidenceData[evidenceSlotBytes:], evidenceInput[2:])
	}
	for name, data := range map[string][]byte{
		"FORMAT": []byte("flotilla logstore 1\n"), fs.PathJoin(segmentsDir, "000001.log"): segment, "votes": votesData, "evidence": evidenceData,
	} {
		if err := disk.WriteFile(fs, fs.PathJoin("log", name), data); err != nil {
			t.Fatal(err)
		}
	}
	return fs
}

// splitPieces splits b into pieces, each of which starts with its length in two bytes. joinPieces is the reverse.
func splitPieces(b []byte) (list [][]byte) {
	for len(b) > 2 {
		n := min(int(binary.BigEndian.Uint16(b)), len(b)-2)
		list = append(list, b[2:2+n])
		b = b[2+n:]
	}
	return list
}

func joinPieces(list ...[]byte) (b []byte) {
	for _, piece := range list {
		b = append(binary.BigEndian.AppendUint16(b, uint16(len(piece))), piece...)
	}
	return b
}

// seedInputs returns inputs for fuzzDir that resemble what the store writes.
func seedInputs() (log, votes []byte) {
	id := replicaKey(2, 1)
	payload := func(addRecords func(f *frame)) []byte {
		var f frame
		f.reset()
		addRecords(&f)
		return append([]byte(nil), f.bytes[frameHeaderBytes:]...)
	}
	log = joinPieces(
		payload(func(f *frame) {
			f.add(recordCheckpoint)
			f.add(recordIdentity, encodeIdentity(Identity{ClusterID: "c", Node: 1, RandomID: "r", Name: "n"}))
			f.add(recordHighest, encodeID(replicaKey(3, 4)))
			f.add(recordReplica, encodeID(id), encodeReplica(Record{ID: id, First: membership(1)}))
			f.add(recordHardState, encodeID(id), encodeHardState(raft.HardState{Term: 1, Vote: 1}))
		}),
		payload(func(f *frame) { f.entries(recordEntries, id, entriesOf(1, 4, 1)) }),
		payload(func(f *frame) {
			f.entries(recordEntries, id, append(entriesOf(3, 3, 2), raft.Entry{Index: 4, Term: 2, Kind: raft.EntryMembership, Data: encodedMembership(2)}))
			f.add(recordCompacted, encodeID(id), encodeLogStart(logStart{index: 1, term: 1}))
			f.entries(recordMoved, id, entriesOf(2, 2, 1))
		}),
		payload(func(f *frame) {
			f.add(recordReset, encodeID(id), encodeLogStart(logStart{index: 9, term: 2, mark: &raft.SnapshotMark{Index: 9, Term: 2, Membership: membership(2)}}))
		}),
	)
	votes = joinPieces(
		append([]byte{1, voteCreated, 0, 2, 0, 1}, append(make([]byte, voteRecordBytes-6), encodedMembership(1)...)...),
		append([]byte{2, voteHardState, 0, 2, 0, 1}, append(make([]byte, voteRecordBytes-6), encodeHardState(raft.HardState{Term: 3})...)...),
	)
	return log, votes
}

// FuzzOpen opens logs with arbitrary content and valid checksums. Open must
// return an error, or a store that can be read, written, closed, and opened again
// with the same content.
func FuzzOpen(f *testing.F) {
	log, votes := seedInputs()
	f.Add(log, votes, []byte{4, 2})
	f.Add(log, votes, []byte{200, 2})    // The log has lost its end.
	f.Add(log, []byte{}, []byte{4, 200}) // The votes file has lost its end.
	f.Add(log[:len(log)/2], votes, []byte{})
	f.Add([]byte{}, votes, []byte{4, 2})
	f.Fuzz(func(t *testing.T, log, votes, evidence []byte) {
		o := testOptions(t, fuzzDir(t, log, votes, evidence))
		o.SegmentBytes = 64 << 10
		s, err := Open(o)
		if err != nil {
			return
		}
		for _, record := range s.Replicas() {
			readAll(t, s, record.ID)
			state, err := s.Load(record.ID)
			if err != nil {
				continue
			}
			// The replica must accept further writes.
			err = appendAndWait(s, Write{ID: record.ID, Write: raft.Write{Entries: entriesOf(state.Last+1, state.Last+2, 1<<40)}})
			if err != nil && !errors.As(err, new(*WriteError)) {
				t.Fatalf("%v accepts no new entry: %v", record.ID, err)
			}
		}
		before := describeAll(t, s)
		mustClose(t, s)
		s, err = Open(o)
		if err != nil {
			t.Fatalf("the store does not open a second time: %v", err)
		}
		if after := describeAll(t, s); s.Cut() || !reflect.DeepEqual(before, after) {
			t.Errorf("cut %v, replicas before reopening:\n%+v\nafter:\n%+v", s.Cut(), before, after)
		}
		mustClose(t, s)
	})
}

// readAll reads a log as its replica would. It ignores read errors, but fails the test if it gets the wrong entry.
func readAll(t *testing.T, s *Store, id raft.ReplicaKey) {
	t.Helper()
	dropTails(s)
	r := s.Reader(id)
	first, last := r.FirstIndex(), r.LastIndex()
	for next := first; next <= last && next-first < 100; {
		es, err := r.Entries(next, last+1, 1<<20)
		if err != nil || len(es) == 0 {
			return
		}
		if es[0].Index != next {
			t.Fatalf("%v: asked for entry %d, got %d", id, next, es[0].Index)
		}
		next += raft.Index(len(es))
	}
	_, _ = r.Term(first - 1)
	_, _ = r.Term(last)
}

// describeAll describes every replica in the store.
func describeAll(t *testing.T, s *Store) map[raft.ReplicaKey]string {
	t.Helper()
	descriptions := make(map[raft.ReplicaKey]string)
	for _, record := range s.Replicas() {
		state, err := s.Load(record.ID)
		descriptions[record.ID] = describe(record, state, err)
	}
	return descriptions
}

func describe(record Record, state State, err error) string {
	mark := state.SnapshotMark
	state.SnapshotMark = nil
	return fmt.Sprintf("%+v %+v %+v %v", record, state, mark, err)
}
