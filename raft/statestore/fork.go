package statestore

import (
	"bytes"
	"errors"
	"slices"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/memtable"
)

// Change is a write of one key.
type Change struct {
	Key, Value []byte
	Deleted    bool
}

// Overlay holds changes that a fork of a view shows on top of the view's state. It is immutable. The zero value has none.
type Overlay struct{ items []memtable.Item }

// NewOverlay returns an overlay that shares memory with the changes. Of several changes of a key, the last one counts.
func NewOverlay(changes []Change) Overlay {
	items := make([]memtable.Item, len(changes))
	for i, c := range changes {
		items[len(changes)-1-i] = memtable.Item(c)
	}
	slices.SortStableFunc(items, func(a, b memtable.Item) int { return bytes.Compare(a.Key, b.Key) })
	return Overlay{slices.CompactFunc(items, func(a, b memtable.Item) bool { return bytes.Equal(a.Key, b.Key) })}
}

// forker is a rawView that can be forked.
type forker interface{ fork() (rawView, error) }

var errForkOfFork = errors.New("a view with an overlay cannot be forked")

// Fork returns another view of the same state, with an overlay. Another goroutine may use it, and either may be closed
// first. So a view that is only forked can serve many readers for a long time. See PinnedMemory for what that costs.
func (v *View) Fork(overlay Overlay) (*View, error) {
	base, ok := v.raw.(forker)
	if !ok {
		return nil, errForkOfFork
	}
	raw, err := base.fork()
	if err != nil {
		return nil, err
	}
	if len(overlay.items) > 0 {
		raw = overlaidView{rawView: raw, prefix: v.replica.prefix, items: overlay.items}
	}
	return &View{replica: v.replica, raw: raw}, nil
}

// overlaidView is a view with sorted items that take precedence.
type overlaidView struct {
	rawView
	prefix []byte
	items  []memtable.Item
}

func (v overlaidView) get(key, buf []byte) ([]byte, bool, error) {
	switch rest := memtable.ItemsFrom(v.items, key[prefixBytes:]); {
	case len(rest) == 0 || !bytes.Equal(rest[0].Key, key[prefixBytes:]):
		return v.rawView.get(key, buf)
	case rest[0].Deleted:
		return nil, false, nil
	default:
		return memtable.CopyInto(buf, rest[0].Value), true, nil
	}
}

func (v overlaidView) newIter(lo, hi []byte) (rawIter, error) {
	base, err := v.rawView.newIter(lo, hi)
	if err != nil {
		return nil, err
	}
	items := memtable.ItemsFrom(v.items, lo[prefixBytes:])
	if end, isWithinReplica := bytes.CutPrefix(hi, v.prefix); isWithinReplica {
		items = memtable.ItemsBefore(items, end)
	}
	return newMergedIter(base, v.prefix, items, nil), nil
}
