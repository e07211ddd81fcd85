package statestore

import (
	"cmp"
	"errors"
	"io"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// errHole is the result of a read that may have missed a key. A hole is a key range from which corrupt data was removed, and
// which has not been repaired yet. Pebble would report its lost keys as absent, so the reads in this file check for holes.
var errHole = pebblefiles.AsDamage(errors.New("this range was damaged, and has not been repaired yet"))

// openWithHoles calls the function open to get a view of Pebble, and also returns the holes in that view. A hole is
// recorded before it is cut, and forgotten after it is filled. So the damage map matches the view if the map did not
// change while the view was being opened.
func openWithHoles[V io.Closer](current *currentDamageMap, open func() (V, error)) (V, span.Set, error) {
	for {
		m := current.Load()
		view, err := open()
		if err != nil || m == current.Load() {
			return view, m.holes, err
		}
		_ = view.Close() // It has read nothing.
	}
}

// getLatest returns a copy of a value from a reader that shows the latest state. If it finds none and the
// damage map has changed meanwhile, it tries again, for the reason given at openWithHoles.
func (current *currentDamageMap) getLatest(reader pebble.Reader, key []byte) ([]byte, bool, error) {
	for {
		m := current.Load()
		value, ok, err := getCopy(reader, m.holes, key)
		if ok || m == current.Load() {
			return value, ok, err
		}
	}
}

// getCopy returns a copy of a value in Pebble.
func getCopy(reader pebble.Reader, holes span.Set, key []byte) ([]byte, bool, error) {
	value, closer, err := reader.Get(key)
	switch {
	case err == nil:
		return copyAndClose(value, closer)
	case errors.Is(err, pebble.ErrNotFound):
		return nil, false, checkAbsent(holes, key)
	case IsDamage(err):
		return getUnfiltered(reader.NewIter, holes, key)
	}
	return nil, false, err
}

// getUnfiltered is a slower getCopy that works if a Bloom filter is damaged.
func getUnfiltered(open func(*pebble.IterOptions) (*pebble.Iterator, error), holes span.Set, key []byte) ([]byte, bool, error) {
	iter, err := open(&pebble.IterOptions{LowerBound: key, UpperBound: span.KeyAfter(key)})
	if err != nil {
		return nil, false, err
	}
	if !iter.First() {
		return nil, false, cmp.Or(iter.Close(), checkAbsent(holes, key))
	}
	return copyAndClose(iter.Value(), iter)
}

// copyAndClose returns a copy of a value that Pebble has found. Only Close reports whether
// the value was unreadable.
func copyAndClose(value []byte, source io.Closer) ([]byte, bool, error) {
	value = append([]byte{}, value...)
	if err := source.Close(); err != nil {
		return nil, false, err
	}
	return value, true, nil
}

// checkAbsent is called for a key that Pebble has not found. It returns errHole if the key lies in one of the holes,
// because the key may then have been lost.
func checkAbsent(holes span.Set, key []byte) error {
	if holes.Contains(key) {
		return errHole
	}
	return nil
}

func (e *pebbleEngine) durableApplied(prefix []byte) ([]byte, bool, error) {
	value, ok, err := getUnfiltered(func(o *pebble.IterOptions) (*pebble.Iterator, error) {
		o.OnlyReadGuaranteedDurable = true
		return e.db.NewIter(o)
	}, e.damage.damageMap.Load().holes, prefix)
	if IsDamage(err) && e.damage.SurvivesDamage() {
		if newest := e.files.NewestValue(prefix); len(newest) > 0 {
			return newest, true, nil
		}
	}
	return value, ok, err
}

// guard makes an iterator over [lo, hi) fail when it enters or crosses one of the holes.
func guard(holes span.Set, iter rawIter, lo, hi []byte) rawIter {
	if bounds := span.Of(lo, hi); holes.Overlaps(bounds) {
		return &guardedIter{rawIter: iter, bounds: bounds, holes: holes.Within(bounds)}
	}
	return iter
}

// guardedIter is the result of guard. After a failure, all moves fail.
type guardedIter struct {
	rawIter
	bounds span.Span
	holes  span.Set
	// position is the current key, or the bound at which the iterator has ended.
	position []byte
	err      error
}

func (g *guardedIter) First() bool { return g.checkMove(g.bounds.Lo, g.bounds.Hi, g.rawIter.First()) }
func (g *guardedIter) Last() bool  { return g.checkMove(g.bounds.Hi, g.bounds.Lo, g.rawIter.Last()) }
func (g *guardedIter) Next() bool  { return g.checkMove(g.position, g.bounds.Hi, g.rawIter.Next()) }
func (g *guardedIter) Prev() bool  { return g.checkMove(g.position, g.bounds.Lo, g.rawIter.Prev()) }

func (g *guardedIter) SeekGE(key []byte) bool {
	return g.checkMove(key, g.bounds.Hi, g.rawIter.SeekGE(key))
}

func (g *guardedIter) SeekLT(key []byte) bool {
	return g.checkMove(key, g.bounds.Lo, g.rawIter.SeekLT(key))
}

// checkMove fails the iterator if a move has crossed a hole. A move that found no key counts as having gone
// all the way to the given bound.
func (g *guardedIter) checkMove(start, bound []byte, found bool) bool {
	end := bound
	if found {
		end = g.Key()
	}
	if g.holes.Overlaps(span.Of(span.Lower(start, end), span.Higher(start, end))) {
		g.err = errHole
	}
	g.position = append(g.position[:0], end...)
	return found && g.err == nil
}

func (g *guardedIter) Valid() bool  { return g.err == nil && g.rawIter.Valid() }
func (g *guardedIter) Error() error { return cmp.Or(g.rawIter.Error(), g.err) }
func (g *guardedIter) Close() error { return cmp.Or(g.rawIter.Close(), g.err) }
