package shardkv

import "sync"

// scansMax limits how many shards a node reads at once. It exceeds the number of moves that a node usually takes part in.
// Further scans wait.
const scansMax = 64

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

// run runs a scan in a goroutine. Once close has been called, it runs the scan at once, in the caller's goroutine.
func (p *scanPool) run(scan func()) {
	p.mu.Lock()
	isClosed := p.closed
	if !isClosed {
		p.running.Go(func() {
			p.slots <- struct{}{}
			defer func() { <-p.slots }()
			scan()
		})
	}
	p.mu.Unlock()
	if isClosed {
		scan()
	}
}

// close waits for all scans.
func (p *scanPool) close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.running.Wait()
}
