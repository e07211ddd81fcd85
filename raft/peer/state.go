package peer

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// doc.go describes the format of the persisted state.
const (
	// stateMagic identifies the format. Its last byte is the version.
	stateMagic  = "fpr1"
	headerBytes = 60
	// checksumFrom is the offset from which the checksum covers the state.
	checksumFrom = 8
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// checksum returns the CRC-32C of data.
func checksum(data []byte) uint32 { return crc32.Checksum(data, castagnoli) }

// errState means that the persisted state is damaged or was not written by this package.
var errState = errors.New("the persisted state cannot be read")

// stateHeader is the header of the persisted state.
type stateHeader struct {
	peerCount, me int
	hardState     raft.HardState
	base          raft.Index
	baseTerm      raft.Term
	// commandCount is the number of commands through base.
	commandCount int
	// snapshotSum is the checksum of the snapshot that belongs to this state.
	snapshotSum uint32
}

// encode returns the header followed by the encoded entries, in new memory that
// the persister may keep.
func (h *stateHeader) encode(entries []byte) []byte {
	b := make([]byte, 0, headerBytes+len(entries))
	b = append(b, stateMagic...)
	// The checksum is filled in below.
	b = binary.BigEndian.AppendUint32(b, 0)
	b = binary.BigEndian.AppendUint32(b, uint32(h.peerCount))
	b = binary.BigEndian.AppendUint32(b, uint32(h.me))
	b = binary.BigEndian.AppendUint64(b, uint64(h.hardState.Term))
	b = binary.BigEndian.AppendUint64(b, uint64(h.hardState.Vote))
	b = binary.BigEndian.AppendUint64(b, uint64(h.base))
	b = binary.BigEndian.AppendUint64(b, uint64(h.baseTerm))
	b = binary.BigEndian.AppendUint64(b, uint64(h.commandCount))
	b = binary.BigEndian.AppendUint32(b, h.snapshotSum)
	b = append(b, entries...)
	binary.BigEndian.PutUint32(b[len(stateMagic):], checksum(b[checksumFrom:]))
	return b
}

// decodeState decodes the result of stateHeader.encode. For any other input it returns an
// error.
func decodeState(b []byte) (stateHeader, []raft.Entry, error) {
	switch {
	case len(b) < headerBytes:
		return stateHeader{}, nil, fmt.Errorf("%w: it has %d bytes, less than the header's %d", errState, len(b), headerBytes)
	case string(b[:len(stateMagic)]) != stateMagic:
		return stateHeader{}, nil, fmt.Errorf("%w: it starts with %q instead of %q", errState, b[:len(stateMagic)], stateMagic)
	case binary.BigEndian.Uint32(b[len(stateMagic):]) != checksum(b[checksumFrom:]):
		return stateHeader{}, nil, fmt.Errorf("%w: wrong checksum", errState)
	}
	header := stateHeader{
		peerCount:    int(binary.BigEndian.Uint32(b[8:])),
		me:           int(binary.BigEndian.Uint32(b[12:])),
		hardState:    raft.HardState{Term: raft.Term(binary.BigEndian.Uint64(b[16:])), Vote: raft.ReplicaID(binary.BigEndian.Uint64(b[24:]))},
		base:         raft.Index(binary.BigEndian.Uint64(b[32:])),
		baseTerm:     raft.Term(binary.BigEndian.Uint64(b[40:])),
		commandCount: int(binary.BigEndian.Uint64(b[48:])),
		snapshotSum:  binary.BigEndian.Uint32(b[56:]),
	}
	if header.base > indexMax || (header.base == 0) != (header.baseTerm == 0) || header.commandCount < 0 || header.commandCount > int(header.base) {
		return stateHeader{}, nil, fmt.Errorf("%w: the header says %d commands through entry %d of term %d", errState, header.commandCount, header.base, header.baseTerm)
	}
	entries, err := decodeEntries(b[headerBytes:], header.base)
	return header, entries, err
}

// encodedEntries are the log's entries in their persisted form. They are kept so
// that saving a longer log only has to encode the new entries.
type encodedEntries struct {
	bytes []byte
	// ends holds, for each entry, the offset in the field bytes at which it ends.
	ends []int
}

func (e *encodedEntries) append(entry *raft.Entry) {
	e.bytes = appendEntry(e.bytes, entry)
	e.ends = append(e.ends, len(e.bytes))
}

// truncate keeps the first n entries.
func (e *encodedEntries) truncate(n int) {
	e.bytes = e.bytes[:e.end(n)]
	e.ends = e.ends[:n]
}

// drop removes the first n entries and frees their memory.
func (e *encodedEntries) drop(n int) {
	offset := e.end(n)
	e.bytes = slices.Clone(e.bytes[offset:])
	e.ends = slices.Clone(e.ends[n:])
	for i := range e.ends {
		e.ends[i] -= offset
	}
}

// end returns the offset of the end of the first n entries.
func (e *encodedEntries) end(n int) int {
	if n == 0 {
		return 0
	}
	return e.ends[n-1]
}

// appendEntry encodes an entry as described in doc.go.
func appendEntry(b []byte, e *raft.Entry) []byte {
	if e.Kind != raft.EntryCommand {
		return binary.AppendUvarint(b, uint64(e.Term)<<1|1)
	}
	b = binary.AppendUvarint(b, uint64(e.Term)<<1)
	b = binary.AppendUvarint(b, uint64(len(e.Data)))
	return append(b, e.Data...)
}

// decodeEntries decodes the entries after base. The result does not share memory
// with b.
func decodeEntries(b []byte, base raft.Index) ([]raft.Entry, error) {
	b = slices.Clone(b)
	var entries []raft.Entry
	for len(b) > 0 {
		e := raft.Entry{Index: base + 1 + raft.Index(len(entries))}
		termAndFlag, n := binary.Uvarint(b)
		if n <= 0 || termAndFlag>>1 == 0 {
			return nil, fmt.Errorf("%w: invalid term of entry %d", errState, e.Index)
		}
		e.Term = raft.Term(termAndFlag >> 1)
		b = b[n:]
		if termAndFlag&1 == 0 {
			size, n := binary.Uvarint(b)
			if n <= 0 || size > uint64(len(b)-n) {
				return nil, fmt.Errorf("%w: invalid length of entry %d", errState, e.Index)
			}
			end := n + int(size)
			e.Kind = raft.EntryCommand
			e.Data = b[n:end:end]
			b = b[end:]
		}
		entries = append(entries, e)
	}
	return entries, nil
}
