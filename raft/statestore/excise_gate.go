package statestore

import (
	"io"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// exciseGate keeps Pebble's snapshots from being made or closed while an overlapping span is excised. An excise first
// flushes the memtables that the open snapshots need, so that these depend only on files. Pebble 2.1.7 panics if it
// later finds a snapshot that this step has missed, because it was made afterwards or was being closed.
type exciseGate struct {
	stop *disk.Stop

	// held is a semaphore that guards the field below. It is held while a snapshot is made or closed, which may wait
	// for a write of the manifest.
	held chan struct{}
	// running is the excise in progress, or nil. There is at most one, because each holds repairLock.
	running *runningExcise
}

// runningExcise is an excise in progress.
type runningExcise struct {
	span.Span
	ended chan struct{}
	// toClose holds the snapshots that will be closed when the excise ends.
	toClose []io.Closer
}

func newExciseGate(stop *disk.Stop) *exciseGate {
	return &exciseGate{stop: stop, held: make(chan struct{}, 1)}
}

func (g *exciseGate) lock()   { g.held <- struct{}{} }
func (g *exciseGate) unlock() { <-g.held }

// excise calls a function that excises the span s.
func (g *exciseGate) excise(s span.Span, excise func() error) error {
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

// open calls a function that makes a snapshot of the span s. It first waits until no part of s is being excised, and
// fails if the store stops meanwhile.
func (g *exciseGate) open(s span.Span, open func()) error {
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

// close closes a snapshot of the span s. If a part of s is being excised, it leaves that to the end of the excise,
// which may have to wait for the disk for a long time.
func (g *exciseGate) close(s span.Span, snapshot io.Closer) error {
	g.lock()
	defer g.unlock()
	if g.running != nil && g.running.Overlaps(s) {
		g.running.toClose = append(g.running.toClose, snapshot)
		return nil
	}
	return snapshot.Close()
}
