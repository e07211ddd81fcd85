package statestore

import "bytes"

// modelIter iterates over its own tree. Like Pebble's iterator, it is not valid
// before the first and after the last key, and one step leads back from there.
type modelIter struct {
	engine modelEngine
	tree   *modelTree
	lo, hi []byte
	at     *modelPair
	// before is true if an invalid iterator is before the first key, and false if it is
	// after the last.
	before bool
	// err is the failure of the last move. As in Pebble, the next seek forgets it.
	err error
}

func (i *modelIter) take(p *modelPair, before bool) bool {
	i.err = nil
	if p != nil {
		i.err = i.engine.check(p.key)
	}
	if i.err != nil {
		p = nil
	}
	i.at = p
	i.before = before
	return p != nil
}

// forward returns the first key from lo on.
func (i *modelIter) forward(lo []byte) (found *modelPair) {
	if bytes.Compare(lo, i.lo) < 0 {
		lo = i.lo
	}
	ascend(i.tree, lo, i.hi, func(p modelPair) bool {
		found = &p
		return false
	})
	return found
}

// backward returns the last key less than hi. If hi is nil there is no bound.
func (i *modelIter) backward(hi []byte) (found *modelPair) {
	if hi == nil || i.hi != nil && bytes.Compare(hi, i.hi) > 0 {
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

func (i *modelIter) First() bool            { return i.take(i.forward(i.lo), false) }
func (i *modelIter) Last() bool             { return i.take(i.backward(nil), true) }
func (i *modelIter) SeekGE(key []byte) bool { return i.take(i.forward(key), false) }
func (i *modelIter) SeekLT(key []byte) bool { return i.take(i.backward(key), true) }

func (i *modelIter) Next() bool {
	switch {
	case i.at != nil:
		return i.take(i.forward(append(append([]byte{}, i.at.key...), 0)), false)
	case i.before:
		return i.First()
	}
	return false
}

func (i *modelIter) Prev() bool {
	switch {
	case i.at != nil:
		return i.take(i.backward(i.at.key), true)
	case !i.before:
		return i.Last()
	}
	return false
}

func (i *modelIter) Valid() bool   { return i.at != nil }
func (i *modelIter) Key() []byte   { return i.at.key }
func (i *modelIter) Value() []byte { return i.at.value }
func (i *modelIter) Error() error  { return i.err }
func (i *modelIter) Close() error  { return i.err }
