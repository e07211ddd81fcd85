package statestore

import "bytes"

// modelIter iterates over its own tree. Like Pebble's iterator, it is not valid
// before the first and after the last key, but one step in the opposite direction returns to that key.
type modelIter struct {
	engine  modelEngine
	tree    *modelTree
	lo, hi  []byte
	current *modelPair
	// isBeforeFirst is true if an invalid iterator is before the first key, and false if it is
	// after the last.
	isBeforeFirst bool
	// err is the failure of the last move. As in Pebble, the next seek forgets it.
	err error
}

// moveTo makes p the current pair, unless it is unreadable. If p is nil, isBeforeFirst says at which end
// the iterator is.
func (i *modelIter) moveTo(p *modelPair, isBeforeFirst bool) bool {
	i.err = nil
	if p != nil {
		i.err = i.engine.check(p.key)
	}
	if i.err != nil {
		p = nil
	}
	i.current = p
	i.isBeforeFirst = isBeforeFirst
	return p != nil
}

// firstFrom returns the first pair whose key is not less than lo.
func (i *modelIter) firstFrom(lo []byte) (found *modelPair) {
	if bytes.Compare(lo, i.lo) < 0 {
		lo = i.lo
	}
	ascend(i.tree, lo, i.hi, func(p modelPair) bool {
		found = &p
		return false
	})
	return found
}

// lastBefore returns the last pair whose key is less than hi. If hi is nil there is no bound.
func (i *modelIter) lastBefore(hi []byte) (found *modelPair) {
	isBeyondBound := i.hi != nil && bytes.Compare(hi, i.hi) > 0
	if hi == nil || isBeyondBound {
		hi = i.hi
	}
	visit := func(p modelPair) bool {
		if hi != nil && bytes.Compare(p.key, hi) >= 0 {
			return true // Skip hi itself.
		}
		if bytes.Compare(p.key, i.lo) >= 0 {
			found = &p
		}
		return false
	}
	if hi == nil {
		i.tree.Descend(visit)
	} else {
		i.tree.DescendLessOrEqual(modelPair{key: hi}, visit)
	}
	return found
}

func (i *modelIter) First() bool { return i.moveTo(i.firstFrom(i.lo), false /* isBeforeFirst */) }
func (i *modelIter) Last() bool  { return i.moveTo(i.lastBefore(nil), true /* isBeforeFirst */) }
func (i *modelIter) SeekGE(key []byte) bool {
	return i.moveTo(i.firstFrom(key), false /* isBeforeFirst */)
}
func (i *modelIter) SeekLT(key []byte) bool {
	return i.moveTo(i.lastBefore(key), true /* isBeforeFirst */)
}

func (i *modelIter) Next() bool {
	switch {
	case i.current != nil:
		return i.moveTo(i.firstFrom(append(append([]byte{}, i.current.key...), 0)), false /* isBeforeFirst */)
	case i.isBeforeFirst:
		return i.First()
	}
	return false
}

func (i *modelIter) Prev() bool {
	switch {
	case i.current != nil:
		return i.moveTo(i.lastBefore(i.current.key), true /* isBeforeFirst */)
	case !i.isBeforeFirst:
		return i.Last()
	}
	return false
}

func (i *modelIter) Valid() bool   { return i.current != nil }
func (i *modelIter) Key() []byte   { return i.current.key }
func (i *modelIter) Value() []byte { return i.current.value }
func (i *modelIter) Error() error  { return i.err }
func (i *modelIter) Close() error  { return i.err }
