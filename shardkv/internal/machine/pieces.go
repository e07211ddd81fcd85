package machine

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Piece is a part of a command that is too large for one log entry. The group keeps the pieces until the last one is applied.
// That entry carries out the whole command in one step. Entries of other commands may come between the pieces.
//
// The group keeps the pieces of only one command at a time. The leader proposes them in order, and proposes the last
// one only when all others are committed. A piece that is out of sequence has no effect. Pieces need level 3.
//
// One large entry would make all groups of a node wait for the disk and the network. Applying in many steps would make
// reads, writes and moves handle half-applied commands. The price is that the command is written twice, and that the
// group's other requests wait while it is applied.
type Piece struct {
	// CommandID identifies the command among those that the leader has split.
	CommandID uint64
	// Offset is the offset of Data in the command. A piece at offset 0 starts a new command.
	Offset uint64
	Last   bool
	// AddsData is true if the command adds data, and so must be refused when disks are full.
	AddsData bool
	Data     []byte
}

func (*Piece) isCommand() {}

// Flags of an encoded piece.
const (
	pieceIsLast = 1
	pieceAdds   = 2
)

func decodePiece(d *decoder) *Piece {
	c := &Piece{CommandID: d.uint(), Offset: d.uint()}
	flags := d.byte()
	c.Last = flags&pieceIsLast != 0
	c.AddsData = flags&pieceAdds != 0
	c.Data = d.bytes()
	return c
}

func (c *Piece) encode(e *encoder) {
	e.uint(c.CommandID)
	e.uint(c.Offset)
	e.byte(bitIf(c.Last, pieceIsLast) | bitIf(c.AddsData, pieceAdds))
	e.bytes(c.Data)
}

// piecesTimeout is how long the group waits for the next piece before it drops an incomplete command. The remaining
// pieces never arrive if the leader has failed.
const piecesTimeout = time.Minute

// pieces describes the stored pieces of an incomplete command.
type pieces struct {
	command uint64
	// term is the term of the pieces' entries. A command cannot be continued in another term.
	term raft.Term
	// offsets has the offset of each piece.
	offsets []uint64
	// size is the total size of the pieces.
	size uint64
	// time is the group's time when the latest piece was applied.
	time int64
}

// dropTime is when the pieces are dropped, in the group's time; MaxInt64 if there are none.
func (p *pieces) dropTime() int64 {
	if len(p.offsets) == 0 {
		return math.MaxInt64
	}
	return p.time + piecesTimeout.Milliseconds()
}

func pieceKey(offset uint64) []byte { return binary.BigEndian.AppendUint64([]byte{kindPiece}, offset) }

func (m *Machine) applyPiece(b *statestore.Batch, c *Piece) (*Answer, error) {
	switch {
	case m.state.Level < protocol.Level3:
		return Refuse(CodeUnavailable, fmt.Sprintf("group %d does not have the feature level for requests of this size", m.group)), nil
	case c.Offset == 0:
		m.dropPieces(b)
		m.pieces.command = c.CommandID
		m.pieces.term = m.term
	case c.CommandID != m.pieces.command || c.Offset != m.pieces.size:
		return Refuse(CodeBusy, "the beginning of the request is not there any more"), nil
	}
	if c.Offset+uint64(len(c.Data)) > limits.CommandBytesMax {
		return Refuse(CodeInvalid, fmt.Sprintf("the request changes and answers more than %d bytes", limits.CommandBytesMax)), nil
	}
	if !c.Last {
		m.keepPiece(b, c)
		return new(Answer), nil
	}
	encoded, err := m.joinPieces(b, c.Data)
	if err != nil {
		return nil, err
	}
	m.dropPieces(b)
	command, err := decodeCommand(decoder{b: encoded, ownsInput: true}, &m.scratch.write)
	if err != nil {
		return nil, err
	}
	if _, isPiece := command.(*Piece); isPiece {
		return nil, errMalformed
	}
	return m.applyCommand(b, command)
}

func (m *Machine) keepPiece(b *statestore.Batch, c *Piece) {
	e := m.scratch.resetEncoder()
	e.uint(c.CommandID)
	e.uint(uint64(m.term))
	e.int(m.state.Time)
	b.SetJoined(pieceKey(c.Offset), e.b, c.Data)
	m.pieces.add(c.Offset, len(c.Data), m.state.Time)
}

func (p *pieces) add(offset uint64, size int, time int64) {
	p.offsets = append(p.offsets, offset)
	p.size = offset + uint64(size)
	p.time = time
}

// splitPiece reads what keepPiece has stored. The data shares memory with b.
func splitPiece(b []byte) (command uint64, term raft.Term, time int64, data []byte, err error) {
	d := decoder{b: b}
	command = d.uint()
	term = raft.Term(d.uint())
	time = d.int()
	return command, term, time, d.b, d.err
}

// joinPieces returns the command whose last piece has the given data.
func (m *Machine) joinPieces(b *statestore.Batch, lastData []byte) ([]byte, error) {
	encoded := make([]byte, 0, m.pieces.size+uint64(len(lastData)))
	for _, offset := range m.pieces.offsets {
		stored, exists, err := b.Get(pieceKey(offset))
		if err != nil {
			return nil, fmt.Errorf("read the piece at offset %d of a command: %w", offset, err)
		}
		if !exists {
			return nil, fmt.Errorf("the piece at offset %d of a command is missing", offset)
		}
		_, _, _, data, err := splitPiece(stored)
		if err != nil {
			return nil, err
		}
		encoded = append(encoded, data...)
	}
	return append(encoded, lastData...), nil
}

func (m *Machine) dropPieces(b *statestore.Batch) {
	for _, offset := range m.pieces.offsets {
		b.Delete(pieceKey(offset))
	}
	m.pieces = pieces{}
}

// dropOldPieces drops the pieces of a command that will never be complete.
func (m *Machine) dropOldPieces(b *statestore.Batch) {
	if len(m.pieces.offsets) > 0 && (m.pieces.term != m.term || m.pieces.dropTime() <= m.state.Time) {
		m.dropPieces(b)
	}
}

func (m *Machine) restorePieces(view *statestore.View) error {
	m.pieces = pieces{}
	it := view.NewIter([]byte{kindPiece}, []byte{kindPiece + 1})
	for ok := it.First(); ok; ok = it.Next() {
		command, term, time, data, err := splitPiece(it.Value())
		if err != nil || len(it.Key()) != kindBytes+8 {
			it.Close()
			return errMalformed
		}
		m.pieces.command = command
		m.pieces.term = term
		m.pieces.add(binary.BigEndian.Uint64(it.Key()[kindBytes:]), len(data), time)
	}
	return it.Close()
}
