package logstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// The kinds of records in the votes file.
const (
	voteHardState byte = 1 + iota
	voteCreated
	voteRemoved
	voteHighest
	voteLost
)

const (
	votesMagic       = "FLVO"
	votesHeaderBytes = 16
	// voteRecordHeaderBytes is the size of the length and checksum that precede each record.
	voteRecordHeaderBytes = 8
	// voteRecordBytes is the size of the fixed fields that follow the checksum.
	voteRecordBytes = 33
	// voteRecordBytesMax is far more than any membership needs.
	voteRecordBytesMax = 1 << 20
	// votesGrowthBytes limits the growth of the file. It is rewritten when it
	// would exceed twice its size after the last rewrite, plus this many bytes.
	votesGrowthBytes = 1 << 20
)

// voteRecord is a change of a term, a vote or a replica record.
type voteRecord struct {
	seq     uint64
	kind    byte
	id      raft.ReplicaKey
	payload []byte
}

// votesState is the result of replaying all records of the votes file.
type votesState struct {
	// number counts the records ever written.
	number uint64
	// seq is the highest frame number in any record.
	seq      uint64
	replicas map[raft.ReplicaKey]votesReplica
	highest  map[raft.GroupID]raft.ReplicaID
	// lost is true if the votes are lost; see Store.Lost.
	lost bool
}

type votesReplica struct {
	// firstMembership is the encoded first membership.
	firstMembership []byte
	// hardState is the encoded term and vote, or nil if there are none yet.
	hardState []byte
}

func newVotesState() votesState {
	return votesState{replicas: map[raft.ReplicaKey]votesReplica{}, highest: map[raft.GroupID]raft.ReplicaID{}}
}

func (s *votesState) add(number uint64, r voteRecord) {
	s.number = number
	s.seq = max(s.seq, r.seq)
	if r.kind == voteLost {
		s.lost = true
		return
	}
	s.highest[r.id.Group] = max(s.highest[r.id.Group], r.id.Replica)
	switch r.kind {
	case voteHardState:
		replica := s.replicas[r.id]
		replica.hardState = r.payload
		s.replicas[r.id] = replica
	case voteCreated:
		replica := s.replicas[r.id]
		replica.firstMembership = r.payload
		s.replicas[r.id] = replica
	case voteRemoved:
		delete(s.replicas, r.id)
	}
}

// records returns the records that describe the state.
func (s *votesState) records() []voteRecord {
	var records []voteRecord
	if s.lost {
		records = append(records, voteRecord{seq: s.seq, kind: voteLost})
	}
	for group, replica := range s.highest {
		records = append(records, voteRecord{seq: s.seq, kind: voteHighest, id: raft.ReplicaKey{Group: group, Replica: replica}})
	}
	for id, replica := range s.replicas {
		records = append(records, voteRecord{seq: s.seq, kind: voteCreated, id: id, payload: replica.firstMembership})
		if replica.hardState != nil {
			records = append(records, voteRecord{seq: s.seq, kind: voteHardState, id: id, payload: replica.hardState})
		}
	}
	return records
}

// votesFile is the second copy of terms, votes and replica records, beside the log. If the log loses its end, Open restores
// them from it, so that no replica votes twice in a term. Only one goroutine at a time uses it.
type votesFile struct {
	fs   vfs.FS
	name string
	file vfs.File
	// size is the size of the file, and so the offset of the next record.
	size int64
	// baseSize is the size of the file after the last rewrite.
	baseSize int64
	state    votesState
}

// readVotes reads the votes file. If the file is missing or damaged, the
// result damage describes the problem, and the returned state has the records
// that could be read. The result err wraps raft.ErrNewerVersion if an intact
// record has an unknown kind.
func readVotes(fs vfs.FS, name string) (state votesState, damage error, err error) {
	state = newVotesState()
	file, err := fs.Open(name)
	if errors.Is(err, os.ErrNotExist) {
		return state, errors.New("the votes file is missing"), nil
	}
	if err != nil {
		return state, nil, fmt.Errorf("open %s: %w", name, err)
	}
	data, err := io.ReadAll(file)
	err = errors.Join(err, file.Close())
	if err != nil {
		return state, nil, fmt.Errorf("read %s: %w", name, err)
	}
	damage = state.parse(data)
	if errors.Is(damage, raft.ErrNewerVersion) {
		return state, nil, fmt.Errorf("%s was %w", name, damage)
	}
	return state, damage, nil
}

func (s *votesState) parse(data []byte) error {
	if len(data) < votesHeaderBytes || string(data[:4]) != votesMagic ||
		crc32.Checksum(data[:12], castagnoli) != binary.BigEndian.Uint32(data[12:]) {
		return errors.New("the votes file has a damaged header")
	}
	s.number = binary.BigEndian.Uint64(data[4:])
	for rest := data[votesHeaderBytes:]; len(rest) > 0; {
		number, r, n, ok := decodeVote(rest)
		if !ok || number != s.number+1 {
			return fmt.Errorf("the votes file is damaged after record %d", s.number)
		}
		if r.kind == 0 || r.kind > voteLost {
			return fmt.Errorf("%w: kind %d in record %d", raft.ErrNewerVersion, r.kind, number)
		}
		s.add(number, r)
		rest = rest[n:]
	}
	return nil
}

func appendVote(buf []byte, number uint64, r voteRecord) []byte {
	start := len(buf)
	buf = binary.BigEndian.AppendUint32(buf, uint32(voteRecordBytes+len(r.payload)))
	buf = append(buf, 0, 0, 0, 0)
	buf = binary.BigEndian.AppendUint64(buf, number)
	buf = binary.BigEndian.AppendUint64(buf, r.seq)
	buf = append(buf, r.kind)
	buf = binary.BigEndian.AppendUint64(buf, uint64(r.id.Group))
	buf = binary.BigEndian.AppendUint64(buf, uint64(r.id.Replica))
	buf = append(buf, r.payload...)
	binary.BigEndian.PutUint32(buf[start+4:], crc32.Checksum(buf[start+voteRecordHeaderBytes:], castagnoli))
	return buf
}

func decodeVote(data []byte) (number uint64, r voteRecord, n int, ok bool) {
	if len(data) < voteRecordHeaderBytes {
		return 0, r, 0, false
	}
	length := int(binary.BigEndian.Uint32(data))
	if length < voteRecordBytes || length > voteRecordBytesMax || length > len(data)-voteRecordHeaderBytes {
		return 0, r, 0, false
	}
	body := data[voteRecordHeaderBytes : voteRecordHeaderBytes+length]
	if crc32.Checksum(body, castagnoli) != binary.BigEndian.Uint32(data[4:]) {
		return 0, r, 0, false
	}
	r = voteRecord{
		seq:  binary.BigEndian.Uint64(body[8:]),
		kind: body[16],
		id: raft.ReplicaKey{
			Group:   raft.GroupID(binary.BigEndian.Uint64(body[17:])),
			Replica: raft.ReplicaID(binary.BigEndian.Uint64(body[25:])),
		},
		payload: append([]byte(nil), body[voteRecordBytes:]...),
	}
	return binary.BigEndian.Uint64(body), r, voteRecordHeaderBytes + length, true
}

// writeVotes durably replaces the file by one that holds state.
func writeVotes(fs vfs.FS, name string, state votesState) (*votesFile, error) {
	v := &votesFile{fs: fs, name: name, state: state}
	if err := v.rewrite(); err != nil {
		return nil, err
	}
	return v, nil
}

// rewrite replaces the file by one that only has the current state.
func (v *votesFile) rewrite() error {
	data := append(make([]byte, 0, votesHeaderBytes), votesMagic...)
	data = binary.BigEndian.AppendUint64(data, v.state.number)
	data = binary.BigEndian.AppendUint32(data, crc32.Checksum(data, castagnoli))
	for _, r := range v.state.records() {
		v.state.number++
		data = appendVote(data, v.state.number, r)
	}
	if err := disk.WriteFile(v.fs, v.name, data); err != nil {
		return err
	}
	file, err := v.fs.OpenReadWrite(v.name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("open %s: %w", v.name, err)
	}
	old := v.file
	v.file = file
	v.size = int64(len(data))
	v.baseSize = int64(len(data))
	if old != nil {
		return old.Close()
	}
	return nil
}

// append makes records durable.
func (v *votesFile) append(records []voteRecord) error {
	var data []byte
	for _, r := range records {
		v.state.add(v.state.number+1, r)
		data = appendVote(data, v.state.number, r)
	}
	if v.size+int64(len(data)) > 2*v.baseSize+votesGrowthBytes {
		return v.rewrite()
	}
	if _, err := v.file.WriteAt(data, v.size); err != nil {
		return fmt.Errorf("write %s: %w", v.name, err)
	}
	if err := v.file.Sync(); err != nil {
		return fmt.Errorf("sync %s: %w", v.name, err)
	}
	v.size += int64(len(data))
	return nil
}

func (v *votesFile) close() error { return v.file.Close() }
