package pebblefiles

import (
	"io"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// ExciseGate keeps Pebble's snapshots from being made or closed while an overlapping span is excised. An excise first
// flushes the memtables that the open snapshots need, so that these depend only on files. Pebble 2.1.7 panics if it
// later finds a snapshot that this step has missed, because it was made afterwards or was being closed.
type ExciseGate struct {
	stop *disk.Stop

	// held is a semaphore that guards the field below. It is held while a snapshot is made or closed, which may wait
	// for a write of the manifest.
	held chan struct{}
	// running is the excise in progress, or nil. There is at most one, because the callers of Excise take turns.
	running *runningExcise
}

// runningExcise is an excise in progress.
type runningExcise struct {
	span.Span
	ended chan struct{}
	// toClose holds the snapshots that will be closed when the excise ends.
	toClose []io.Closer
}

// NewExciseGate returns a gate for one store.
func NewExciseGate(stop *disk.Stop) *ExciseGate {
	return &ExciseGate{stop: stop, held: make(chan struct{}, 1)}
}

func (g *ExciseGate) lock()   { g.held <- struct{}{} }
func (g *ExciseGate) unlock() { <-g.held }

// Excise calls a function that excises the span s. Calls must not overlap.
func (g *ExciseGate) Excise(s span.Span, excise func() error) error {
	running := &runningExcise{Span: s, ended: make(chan struct{})}
	g.lock()
	g.running = running
	g.unlock()
	err := excise()
	g.lock()
	defer g.unlock()
	g.running = nil
	close(running.ended)
	for _, snapshot := range running.toClose {
		_ = snapshot.Close() // It only drops references, and cannot fail.
	}
	return err
}

// Open calls a function that makes a snapshot of the span s. It first waits until no part of s is being excised, and
// fails if the store stops meanwhile.
func (g *ExciseGate) Open(s span.Span, open func()) error {
	for {
		g.lock()
		running := g.running
		if running == nil || !running.Overlaps(s) {
			open()
			g.unlock()
			return nil
		}
		g.unlock()
		select {
		case <-running.ended:
		case <-g.stop.Failed():
			return g.stop.Err()
		}
	}
}

// TryUse calls a function that makes a snapshot of the span s, and closes it again. It does not wait: it returns false
// instead if the gate is busy, or if a part of s is being excised.
func (g *ExciseGate) TryUse(s span.Span, use func()) bool {
	select {
	case g.held <- struct{}{}:
	default:
		return false
	}
	defer g.unlock()
	if g.running != nil && g.running.Overlaps(s) {
		return false
	}
	use()
	return true
}

// Close closes a snapshot of the span s. If a part of s is being excised, it leaves that to the end of the excise,
// which may have to wait for the disk for a long time.
func (g *ExciseGate) Close(s span.Span, snapshot io.Closer) error {
	g.lock()
	defer g.unlock()
	if g.running != nil && g.running.Overlaps(s) {
		g.running.toClose = append(g.running.toClose, snapshot)
		return nil
	}
	return snapshot.Close()
}
