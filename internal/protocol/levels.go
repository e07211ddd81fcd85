package protocol

import (
	"fmt"
	"sync"
	"sync/atomic"
)

// Levels holds the feature levels of a node: the highest that its build supports, and the
// one that its files are prepared for. The node refuses builds that do not support the
// prepared level. It is safe for concurrent use.
//
// A node prepares for a level before any data of that level may reach it. So an older build
// stops before it reads data that it does not understand.
type Levels struct {
	highest  uint32
	prepared atomic.Uint32
	// saveMu is held while the files are being prepared.
	saveMu sync.Mutex
	save   func(level uint32) error
}

// NewLevels returns the levels of a node whose files are prepared for a level. The function save durably prepares them
// for a higher one. The argument highest is [Highest], except in tests and simulations.
func NewLevels(highest, prepared uint32, save func(level uint32) error) *Levels {
	l := &Levels{highest: highest, save: save}
	l.prepared.Store(max(Lowest, prepared))
	return l
}

// Highest returns the highest level that this build supports.
func (l *Levels) Highest() uint32 { return l.highest }

// Prepared returns the level that the node's files are prepared for. Nothing may be written that
// needs a higher one.
func (l *Levels) Prepared() uint32 { return l.prepared.Load() }

// Range returns the range that the node sends to other nodes.
func (l *Levels) Range() Range { return Range{Current: l.highest, Oldest: l.Prepared()} }

// Prepare prepares the node's files for a level. It does nothing if they are prepared
// already. A *TooOldError means that this build does not support the level.
func (l *Levels) Prepare(level uint32) error {
	if level <= l.Prepared() {
		return nil
	}
	if level > l.highest {
		return &TooOldError{Needed: level, Highest: l.highest}
	}
	l.saveMu.Lock()
	defer l.saveMu.Unlock()
	if level <= l.Prepared() {
		return nil
	}
	if err := l.save(level); err != nil {
		return fmt.Errorf("preparing the node's files for feature level %d: %w", level, err)
	}
	l.prepared.Store(level)
	return nil
}

// TooOldError means that the cluster uses a feature level that this build does not support.
type TooOldError struct{ Needed, Highest uint32 }

func (e *TooOldError) Error() string {
	return fmt.Sprintf("the cluster uses feature level %d, but this version of flotilla supports only levels up to %d: start a newer version on this node", e.Needed, e.Highest)
}
