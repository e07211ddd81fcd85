package machine

import (
	"encoding/binary"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
)

// MoveItem is the current state of one thing in a shard that moves.
type MoveItem struct {
	Kind byte // kindValue, kindAnswer, itemSession or itemSpan
	// Name is the key, the session and number of an answer, or the session.
	Name []byte
	// Stored is the key's record, nil if the key is absent; the content of an answer; or the
	// span that was cleared.
	Stored []byte
}

// Kinds of items besides keys and answers.
const (
	itemSession = 'S' // the session has ended
	itemSpan    = 'C' // a span of keys was cleared
)

// WellFormed reports whether every replica can apply the item. there says that the item has
// something stored, which may be empty.
func (i *MoveItem) WellFormed(there bool) bool {
	switch i.Kind {
	case kindValue:
		if len(i.Name) == 0 || len(i.Name) > limits.KeyBytesMax {
			return false
		}
		_, err := decodeRecord(i.Stored)
		return !there || err == nil
	case kindAnswer:
		_, seq, ok := splitAnswerName(i.Name)
		e := encoder{b: []byte{0}}
		e.uint(seq)
		_, head, err := decodeAnswer(append(e.b, i.Stored...))
		return ok && there && err == nil && head.lowest <= seq
	case itemSession:
		return len(i.Name) == clientBytes
	case itemSpan:
		_, err := DecodeSpan(i.Stored)
		return there && err == nil
	}
	return false
}

func (i *MoveItem) bytes() int { return 8 + len(i.Name) + len(i.Stored) }

func (i *MoveItem) encode(e *encoder) {
	e.byte(i.Kind)
	e.bytes(i.Name)
	e.bool(i.Stored != nil)
	if i.Stored != nil {
		e.bytes(i.Stored)
	}
}

func decodeItem(d *decoder) MoveItem {
	i := MoveItem{Kind: d.byte(), Name: d.bytes()}
	if d.bool() {
		i.Stored = d.bytes()
	}
	return i
}

// answerName identifies an answer, no matter in which slot it lies.
func answerName(id SessionID, seq uint64) []byte {
	return binary.BigEndian.AppendUint64(id.append(make([]byte, 0, clientBytes+8)), seq)
}

func splitAnswerName(b []byte) (id SessionID, seq uint64, ok bool) {
	if len(b) != clientBytes+8 {
		return SessionID{}, 0, false
	}
	return sessionOf(b), binary.BigEndian.Uint64(b[clientBytes:]), true
}

// sessionOf reads what SessionID.append wrote.
func sessionOf(b []byte) SessionID {
	return SessionID{Client: binary.BigEndian.Uint64(b), Birth: int64(binary.BigEndian.Uint64(b[8:]))}
}
