package machine

import (
	"bytes"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// Selection says which keys a watch is about: one key, or all keys with a prefix.
type Selection struct {
	// Key, if not empty, selects only this key.
	Key []byte
	// Prefix selects all keys that begin with it. It is used if Key is empty.
	Prefix []byte
	// AllDatabases makes an empty Prefix select the keys of all databases. It also makes every clear event match.
	AllDatabases bool
}

// Match reports whether an event changes a selected key.
func (w *Selection) Match(e *Event) (bool, error) {
	if w.AllDatabases {
		return !keyname.IsHidden(e.Key) && (e.Kind == EventClear || bytes.HasPrefix(e.Key, w.Prefix)), nil
	}
	if e.Kind != EventClear {
		return w.selects(e.Key), nil
	}
	s, err := DecodeSpan(e.Value)
	if err != nil {
		return false, fmt.Errorf("a span of the history: %w", err)
	}
	return w.overlaps(&s), nil
}

// IsWrittenBy reports whether ops may change a selected key. It checks only Op.Key, not the spans of clears.
func (w *Selection) IsWrittenBy(ops []Op) bool {
	for i := range ops {
		if !ops[i].IsReadOnly() && w.selects(ops[i].Key) {
			return true
		}
	}
	return false
}

func (w *Selection) selects(key []byte) bool {
	if len(w.Key) > 0 {
		return bytes.Equal(w.Key, key)
	}
	return bytes.HasPrefix(key, w.Prefix) && keyname.IsReserved(key) == keyname.IsReserved(w.Prefix)
}

// overlaps reports whether a span may contain a selected key.
func (w *Selection) overlaps(s *Span) bool {
	if reserved := keyname.IsReserved(w.Key) || keyname.IsReserved(w.Prefix); !s.unbounded() && reserved != s.startsInReservedNames() {
		return false
	}
	if len(w.Key) > 0 {
		return bytes.HasPrefix(w.Key, s.Prefix) && bytes.Compare(s.Start, w.Key) <= 0 && (len(s.End) == 0 || bytes.Compare(w.Key, s.End) < 0)
	}
	lo, hi := prefixOverlap(w.Prefix, s.Prefix)
	if lo == nil {
		return false
	}
	if bytes.Compare(s.Start, lo) > 0 {
		lo = s.Start
	}
	if len(s.End) > 0 && (hi == nil || bytes.Compare(s.End, hi) < 0) {
		hi = s.End
	}
	return hi == nil || bytes.Compare(lo, hi) < 0
}

// prefixOverlap is the range of keys that begin with both prefixes. lo is nil if there are none, hi
// is nil if the range has no end.
func prefixOverlap(a, b []byte) (lo, hi []byte) {
	if len(a) < len(b) {
		a, b = b, a
	}
	if !bytes.HasPrefix(a, b) {
		return nil, nil
	}
	return append([]byte{}, a...), successor(a)
}
