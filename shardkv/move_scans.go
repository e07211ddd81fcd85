package shardkv

import (
	"sync"
	"time"
)

// scansMax limits how many shards a node reads at once. It exceeds the number of moves that a node usually takes part in.
// Further scans wait, unless clients wait for them.
const scansMax = 64

// urgencyInterval is how often a scan that waits for a place checks whether it has become urgent.
const urgencyInterval = 50 * time.Millisecond

// scanPool runs the scans of moving shards side by side. A scan can take minutes, so in a queue it would hold up the moves
// of small shards, and the digests that clients wait for. The node's pace limits the work of all scans together. Each
// scan returns soon after the server's context has ended.
type scanPool struct {
	slots   chan struct{}
	running sync.WaitGroup

	mu     sync.Mutex // mu guards the field below.
	closed bool
}

func newScanPool() *scanPool { return &scanPool{slots: make(chan struct{}, scansMax)} }

// run runs a scan in a goroutine. Once close has been called, it runs the scan at once, in the caller's goroutine. The
// scan needs no place if isUrgent returns true.
func (p *scanPool) run(scan func(), isUrgent func() bool) {
	p.mu.Lock()
	isClosed := p.closed
	if !isClosed {
		p.running.Go(func() {
			if p.awaitPlace(isUrgent) {
				defer func() { <-p.slots }()
			}
			scan()
		})
	}
	p.mu.Unlock()
	if isClosed {
		scan()
	}
}

func neverUrgent() bool { return false }

// awaitPlace takes a place and returns true, unless the scan becomes urgent first.
func (p *scanPool) awaitPlace(isUrgent func() bool) bool {
	for {
		select {
		case p.slots <- struct{}{}:
			return true
		case <-time.After(urgencyInterval):
			if isUrgent() {
				return false
			}
		}
	}
}

// close waits for all scans.
func (p *scanPool) close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.running.Wait()
}
