package logstore

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/flotilla-kv/flotilla/raft"
)

// The kinds of records in a frame. doc.go describes their layout.
const (
	recordIdentity byte = 1 + iota
	recordHighest
	recordReplica
	recordRemoved
	recordHardState
	recordCompacted
	recordReset
	recordEntries
	recordMoved
	recordCheckpoint
	recordExtent
	recordLost
)

const (
	// A record header consists of the kind (1 byte) and the length (4 bytes).
	recordHeaderBytes = 5
	idBytes           = 16
	entriesSumBytes   = 4
)

var errShort = errors.New("stored record is too short")

// frame is a buffer in which the writer builds the next frame of the log.
type frame struct {
	bytes []byte
	// start is the offset of the record that is being built.
	start int
}

// reset starts a new frame. It reuses the memory, unless an exceptionally large
// frame has enlarged it.
func (f *frame) reset() {
	if cap(f.bytes) > 2*turnBytesMax {
		f.bytes = nil
	}
	f.bytes = append(f.bytes[:0], make([]byte, frameHeaderBytes)...)
}

func (f *frame) empty() bool { return len(f.bytes) == frameHeaderBytes }

// open starts a record. Its body is what is appended to f.bytes until the method close is called.
func (f *frame) open(kind byte) {
	f.start = len(f.bytes)
	f.bytes = append(f.bytes, kind, 0, 0, 0, 0)
}

// close ends the record and returns the position and length of its body in the
// frame.
func (f *frame) close() (offset, length int) {
	offset = f.start + recordHeaderBytes
	length = len(f.bytes) - offset
	binary.BigEndian.PutUint32(f.bytes[f.start+1:], uint32(length))
	return offset, length
}

func (f *frame) add(kind byte, parts ...[]byte) {
	f.open(kind)
	for _, p := range parts {
		f.bytes = append(f.bytes, p...)
	}
	f.close()
}

// entries adds a record with consecutive entries and returns the position and
// length of its body.
func (f *frame) entries(kind byte, id raft.ReplicaKey, entries []raft.Entry) (offset, length int) {
	f.open(kind)
	b := append(f.bytes, make([]byte, entriesSumBytes)...)
	b = appendID(b, id)
	b = binary.BigEndian.AppendUint64(b, uint64(entries[0].Index))
	b = binary.AppendUvarint(b, uint64(len(entries)))
	for i := range entries {
		e := &entries[i]
		b = binary.AppendUvarint(b, uint64(e.Term))
		b = append(b, byte(e.Kind))
		b = binary.AppendUvarint(b, uint64(len(e.Data)))
		b = append(b, e.Data...)
	}
	f.bytes = b
	offset, length = f.close()
	body := b[offset:]
	binary.BigEndian.PutUint32(body, crc32.Checksum(body[entriesSumBytes:], castagnoli))
	return offset, length
}

// splitRecord separates the first record from the rest of a frame.
func splitRecord(payload []byte) (kind byte, body, rest []byte, err error) {
	if len(payload) < recordHeaderBytes {
		return 0, nil, nil, errShort
	}
	length := binary.BigEndian.Uint32(payload[1:])
	if uint64(length) > uint64(len(payload)-recordHeaderBytes) {
		return 0, nil, nil, errShort
	}
	body = payload[recordHeaderBytes:]
	return payload[0], body[:length:length], body[length:], nil
}

// entriesBody decodes the body of a record of entries, one entry at a time.
type entriesBody struct {
	id   raft.ReplicaKey
	next raft.Index
	// count is the number of entries that remain in rest.
	count uint64
	rest  []byte
}

// decodeEntries starts decoding a record of entries. It verifies the record's own checksum, because the frame's
// checksum is not available when a single record is read.
func decodeEntries(body []byte) (entriesBody, error) {
	if len(body) < entriesSumBytes+idBytes+8 {
		return entriesBody{}, errShort
	}
	if crc32.Checksum(body[entriesSumBytes:], castagnoli) != binary.BigEndian.Uint32(body) {
		return entriesBody{}, errors.New("stored entries have a wrong checksum")
	}
	b := entriesBody{id: decodeID(body[entriesSumBytes:])}
	rest := body[entriesSumBytes+idBytes:]
	b.next = raft.Index(binary.BigEndian.Uint64(rest))
	count, n := binary.Uvarint(rest[8:])
	if n <= 0 || count == 0 {
		return entriesBody{}, errShort
	}
	b.count = count
	b.rest = rest[8+n:]
	return b, nil
}

// take returns the next entry. Its Data shares the body's memory.
func (b *entriesBody) take() (e raft.Entry, err error) {
	term, n := binary.Uvarint(b.rest)
	if n <= 0 || len(b.rest) < n+1 {
		return e, errShort
	}
	e = raft.Entry{Index: b.next, Term: raft.Term(term), Kind: raft.EntryKind(b.rest[n])}
	rest := b.rest[n+1:]
	length, n := binary.Uvarint(rest)
	if n <= 0 || length > uint64(len(rest)-n) {
		return e, errShort
	}
	if length > 0 {
		e.Data = rest[n : n+int(length) : n+int(length)]
	}
	b.rest = rest[n+int(length):]
	b.next++
	b.count--
	if b.count == 0 && len(b.rest) != 0 {
		return e, errors.New("extra bytes after the stored entries")
	}
	return e, nil
}

func appendID(b []byte, id raft.ReplicaKey) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(id.Group))
	return binary.BigEndian.AppendUint64(b, uint64(id.Replica))
}

func encodeID(id raft.ReplicaKey) []byte { return appendID(make([]byte, 0, idBytes), id) }

// decodeID decodes an id from at least idBytes.
func decodeID(b []byte) raft.ReplicaKey {
	return raft.ReplicaKey{Group: raft.GroupID(binary.BigEndian.Uint64(b)), Replica: raft.ReplicaID(binary.BigEndian.Uint64(b[8:]))}
}

// splitID separates an id from the rest of a body.
func splitID(body []byte) (id raft.ReplicaKey, rest []byte, err error) {
	if len(body) < idBytes {
		return id, nil, errShort
	}
	return decodeID(body), body[idBytes:], nil
}

func encodeHardState(h raft.HardState) []byte {
	value := binary.BigEndian.AppendUint64(make([]byte, 0, 16), uint64(h.Term))
	return binary.BigEndian.AppendUint64(value, uint64(h.Vote))
}

func decodeHardState(value []byte) (raft.HardState, error) {
	if len(value) != 16 {
		return raft.HardState{}, fmt.Errorf("term and vote: %w", errShort)
	}
	return raft.HardState{
		Term: raft.Term(binary.BigEndian.Uint64(value)),
		Vote: raft.ReplicaID(binary.BigEndian.Uint64(value[8:])),
	}, nil
}

// logStart says where a log starts. The fields index and term identify the
// entry just before the first one. The field mark is set if a snapshot was
// installed there, or if CompactKeeping has kept a membership.
type logStart struct {
	index raft.Index
	term  raft.Term
	mark  *raft.SnapshotMark
}

func encodeLogStart(start logStart) []byte {
	value := binary.BigEndian.AppendUint64(nil, uint64(start.index))
	value = binary.BigEndian.AppendUint64(value, uint64(start.term))
	if start.mark == nil {
		return append(value, 0)
	}
	return append(append(value, 1), start.mark.Membership.Encode()...)
}

func decodeLogStart(value []byte) (logStart, error) {
	if len(value) < 17 {
		return logStart{}, fmt.Errorf("start of a log: %w", errShort)
	}
	start := logStart{
		index: raft.Index(binary.BigEndian.Uint64(value)),
		term:  raft.Term(binary.BigEndian.Uint64(value[8:])),
	}
	switch {
	case value[16] > 1:
		return logStart{}, fmt.Errorf("start of a log %w: mark %d", raft.ErrNewerVersion, value[16])
	case value[16] == 0:
		return start, nil
	}
	m, err := raft.DecodeMembership(value[17:])
	if err != nil {
		return logStart{}, fmt.Errorf("start of a log: %w", err)
	}
	start.mark = &raft.SnapshotMark{Index: start.index, Term: start.term, Membership: m}
	return start, nil
}

// encodeExtent encodes the extent of a log: its last entry and its start.
func encodeExtent(last raft.Index, lastTerm raft.Term, begin logStart) []byte {
	value := binary.BigEndian.AppendUint64(nil, uint64(last))
	value = binary.BigEndian.AppendUint64(value, uint64(lastTerm))
	return append(value, encodeLogStart(begin)...)
}

func decodeExtent(value []byte) (last raft.Index, lastTerm raft.Term, begin logStart, err error) {
	if len(value) < 16 {
		return 0, 0, begin, fmt.Errorf("extent of a log: %w", errShort)
	}
	begin, err = decodeLogStart(value[16:])
	return raft.Index(binary.BigEndian.Uint64(value)), raft.Term(binary.BigEndian.Uint64(value[8:])), begin, err
}

const suspectFlag = 1

func encodeReplica(r Record) []byte {
	var flags byte
	if r.Suspect {
		flags |= suspectFlag
	}
	return append([]byte{flags}, r.First.Encode()...)
}

func decodeReplica(id raft.ReplicaKey, value []byte) (Record, error) {
	if len(value) < 1 {
		return Record{}, fmt.Errorf("replica record: %w", errShort)
	}
	if flags := value[0]; flags&^suspectFlag != 0 {
		return Record{}, fmt.Errorf("replica record %w: flags %#x", raft.ErrNewerVersion, flags)
	}
	first, err := raft.DecodeMembership(value[1:])
	if err != nil {
		return Record{}, fmt.Errorf("replica record: %w", err)
	}
	return Record{ID: id, First: first, Suspect: value[0]&suspectFlag != 0}, nil
}

func decodeIdentity(value []byte) (identity Identity, err error) {
	if err := json.Unmarshal(value, &identity); err != nil {
		return identity, fmt.Errorf("identity: %w", err)
	}
	return identity, nil
}
