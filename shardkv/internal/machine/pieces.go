package machine

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Piece is a part of a command that is too large for one log entry. The group keeps the pieces until the last one is applied.
// That entry carries out the whole command in one step. Entries of other commands may come between the pieces.
//
// The group keeps the pieces of only one command at a time. Its leader proposes them in order, and the last one only when
// all others are committed. A piece that does not continue what is kept has no effect. It needs level 3.
type Piece struct {
	Command uint64 // numbers the commands that a leader sends in pieces
	At      uint64 // how many bytes of the command precede the piece; 0 begins a command
	Last    bool
	Adds    bool // the command adds data, so a full disk refuses it
	Data    []byte
}

func (*Piece) isCommand() {}

// Flags of an encoded piece.
const (
	pieceIsLast = 1
	pieceAdds   = 2
)

func decodePiece(d *decoder) *Piece {
	c := &Piece{Command: d.uint(), At: d.uint()}
	flags := d.byte()
	c.Last, c.Adds = flags&pieceIsLast != 0, flags&pieceAdds != 0
	c.Data = d.bytes()
	return c
}

func (c *Piece) encode(e *encoder) {
	e.uint(c.Command)
	e.uint(c.At)
	e.byte(flag(c.Last, pieceIsLast) | flag(c.Adds, pieceAdds))
	e.bytes(c.Data)
}

// piecesLife is how long pieces are kept if no further one follows. A leader that has failed does not send the rest.
const piecesLife = time.Minute

// pieces are what the group keeps of a command that is not complete.
type pieces struct {
	command uint64
	term    raft.Term // of their entries. A leader of another term does not continue the command
	at      []uint64  // where each begins
	size    uint64    // of all
	time    int64     // the group's time when the latest one was applied
}

// due is when the pieces are dropped, in the group's time; MaxInt64 if there are none.
func (p *pieces) due() int64 {
	if len(p.at) == 0 {
		return math.MaxInt64
	}
	return p.time + piecesLife.Milliseconds()
}

func pieceKey(at uint64) []byte { return binary.BigEndian.AppendUint64([]byte{kindPiece}, at) }

func (m *Machine) applyPiece(b *statestore.Batch, c *Piece) (*Answer, error) {
	switch {
	case m.state.Level < protocol.Level3:
		return Refuse(CodeUnavailable, fmt.Sprintf("group %d does not have the feature level for requests of this size", m.group)), nil
	case c.At == 0:
		m.dropPieces(b)
		m.pieces.command, m.pieces.term = c.Command, m.term
	case c.Command != m.pieces.command || c.At != m.pieces.size:
		return Refuse(CodeBusy, "the beginning of the request is not there any more"), nil
	}
	if c.At+uint64(len(c.Data)) > limits.CommandBytesMax {
		return Refuse(CodeInvalid, fmt.Sprintf("the request changes and answers more than %d bytes", limits.CommandBytesMax)), nil
	}
	if !c.Last {
		m.keepPiece(b, c)
		return new(Answer), nil
	}
	whole, err := m.join(b, c.Data)
	if err != nil {
		return nil, err
	}
	m.dropPieces(b)
	command, err := decodeCommand(decoder{b: whole, owned: true}, &m.scratch.write)
	if err != nil {
		return nil, err
	}
	if _, again := command.(*Piece); again {
		return nil, errMalformed
	}
	return m.applyCommand(b, command)
}

func (m *Machine) keepPiece(b *statestore.Batch, c *Piece) {
	e := m.scratch.empty()
	e.uint(c.Command)
	e.uint(uint64(m.term))
	e.int(m.state.Time)
	b.SetJoined(pieceKey(c.At), e.b, c.Data)
	m.pieces.add(c.At, len(c.Data), m.state.Time)
}

func (p *pieces) add(at uint64, size int, time int64) {
	p.at = append(p.at, at)
	p.size = at + uint64(size)
	p.time = time
}

// splitPiece reads what keepPiece has stored. The data shares memory with b.
func splitPiece(b []byte) (command uint64, term raft.Term, time int64, data []byte, err error) {
	d := decoder{b: b}
	command, term, time = d.uint(), raft.Term(d.uint()), d.int()
	return command, term, time, d.b, d.err
}

// join returns the command whose last piece has the given data.
func (m *Machine) join(b *statestore.Batch, last []byte) ([]byte, error) {
	whole := make([]byte, 0, m.pieces.size+uint64(len(last)))
	for _, at := range m.pieces.at {
		stored, there, err := b.Get(pieceKey(at))
		if err != nil || !there {
			return nil, fmt.Errorf("piece at %d of a command: there: %t, %w", at, there, err)
		}
		_, _, _, data, err := splitPiece(stored)
		if err != nil {
			return nil, err
		}
		whole = append(whole, data...)
	}
	return append(whole, last...), nil
}

func (m *Machine) dropPieces(b *statestore.Batch) {
	for _, at := range m.pieces.at {
		b.Delete(pieceKey(at))
	}
	m.pieces = pieces{}
}

// dropOldPieces drops the pieces of a command that will never be complete.
func (m *Machine) dropOldPieces(b *statestore.Batch) {
	if len(m.pieces.at) > 0 && (m.pieces.term != m.term || m.pieces.due() <= m.state.Time) {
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
		m.pieces.command, m.pieces.term = command, term
		m.pieces.add(binary.BigEndian.Uint64(it.Key()[kindBytes:]), len(data), time)
	}
	return it.Close()
}
