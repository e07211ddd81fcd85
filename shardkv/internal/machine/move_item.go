package machine

import (
	"encoding/binary"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// MoveItem is the unit in which a moving shard is copied: a key, a recorded answer, an ended session or a cleared span.
type MoveItem struct {
	// Kind is kindValue, kindAnswer, itemSession or itemSpan.
	Kind byte
	// Name is the key, the answerName or the encoded session ID, depending on Kind.
	Name []byte
	// Stored is the key's record, the answer's content or the encoded span, depending on Kind. It is nil for a deleted
	// key.
	Stored []byte
}

// Kinds of items besides keys and answers.
const (
	// itemSession reports that a session has ended.
	itemSession = 'S'
	// itemSpan reports that a span of keys was cleared.
	itemSpan = 'C'
)

// WellFormed reports whether every replica can apply the item. The argument exists says whether the item has a Stored
// value, which may be empty.
func (i *MoveItem) WellFormed(exists bool) bool {
	switch i.Kind {
	case kindValue:
		if len(i.Name) == 0 || len(i.Name) > limits.KeyBytesMax {
			return false
		}
		_, err := decodeRecord(i.Stored)
		return !exists || err == nil
	case kindAnswer:
		_, seq, ok := splitAnswerName(i.Name)
		e := encoder{b: []byte{0}}
		e.uint(seq)
		_, head, err := decodeAnswer(append(e.b, i.Stored...))
		return ok && exists && err == nil && head.lowest <= seq
	case itemSession:
		return len(i.Name) == sessionIDBytes
	case itemSpan:
		_, err := DecodeSpan(i.Stored)
		return exists && err == nil
	}
	return false
}

func (i *MoveItem) size() int { return 8 + len(i.Name) + len(i.Stored) }

func (i *MoveItem) encode(e *encoder) {
	e.byte(i.Kind)
	e.bytes(i.Name)
	e.bool(i.Stored != nil)
	if i.Stored != nil {
		e.bytes(i.Stored)
	}
}

// itemBytesMin is the size of an encoded item without a name and without stored bytes.
const itemBytesMin = 3

// UnpackItems decodes CopyPage.Packed. The items share its memory. It returns false if the bytes are malformed.
func UnpackItems(packed []byte) (items []MoveItem, ok bool) {
	count := 0
	d := decoder{b: packed}
	for ; len(d.b) > 0; count++ {
		decodeItem(&d)
	}
	if d.err != nil {
		return nil, false
	}
	items = make([]MoveItem, count)
	d = decoder{b: packed}
	for i := range items {
		items[i] = decodeItem(&d)
	}
	return items, true
}

func decodeItem(d *decoder) MoveItem {
	i := MoveItem{Kind: d.byte(), Name: d.bytes()}
	if d.bool() {
		i.Stored = d.bytes()
	}
	return i
}

// answerName returns a name for an answer that does not depend on its slot.
func answerName(id SessionID, seq uint64) []byte {
	return binary.BigEndian.AppendUint64(id.append(make([]byte, 0, sessionIDBytes+8)), seq)
}

func splitAnswerName(b []byte) (id SessionID, seq uint64, ok bool) {
	if len(b) != sessionIDBytes+8 {
		return SessionID{}, 0, false
	}
	return parseSessionID(b), binary.BigEndian.Uint64(b[sessionIDBytes:]), true
}

// parseSessionID reads what SessionID.append wrote.
func parseSessionID(b []byte) SessionID {
	return SessionID{Client: binary.BigEndian.Uint64(b), Birth: int64(binary.BigEndian.Uint64(b[8:]))}
}
