package pubsub

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
)

// The limits of a peer's queue of unacknowledged messages. An empty queue accepts a message of any size.
const (
	queueMax      = 64 << 10
	queueBytesMax = 32 << 20
	// entryBytes estimates the memory of an entry, excluding its message.
	entryBytes = 64
)

// peer queues and sends the messages for one other node.
type peer struct {
	hub  *Hub
	node raft.NodeID
	// stop stops the peer's goroutine.
	stop context.CancelFunc
	// workSignal is signaled when there may be something to send.
	workSignal chan struct{}

	// mu guards the fields below.
	mu sync.Mutex
	// roomAvailable wakes the publishers that wait for room in the queue.
	roomAvailable sync.Cond
	// queue holds the unacknowledged messages, oldest first.
	queue []entry
	// inFlight is the number of messages at the front of queue that have been sent on the current stream.
	inFlight int
	bytes    int
	lease    lease
	// lastProgress is when the node last responded, or when the queue became non-empty, whichever is later.
	lastProgress time.Time
	// lastResponse is when the node last responded.
	lastResponse time.Time
	// silent is true if the node is not responding, so that publishers do not wait for it.
	silent bool
	// queriesPausedUntil is when queries to the node resume after a timeout.
	queriesPausedUntil time.Time
	// closed is true once the peer's goroutine has stopped.
	closed bool
	// progressTimer calls checkProgress. It is armed while messages are queued and the node is not silent.
	progressTimer *time.Timer
}

// entry is a message in a queue.
type entry struct {
	message  outgoing
	queuedAt time.Time
	// tally is nil if the publisher no longer waits for this node.
	tally *tally
}

func (e *entry) bytes() int { return entryBytes + len(e.message.Channel) + len(e.message.Payload) }

func newPeer(h *Hub, id raft.NodeID, stop context.CancelFunc) *peer {
	p := &peer{hub: h, node: id, stop: stop, workSignal: make(chan struct{}, 1)}
	p.roomAvailable.L = &p.mu
	p.progressTimer = time.AfterFunc(time.Hour, p.checkProgress)
	p.progressTimer.Stop()
	return p
}

// push queues a message, unless the node has no subscriber for it. If the queue is full, push waits as long as the node
// is responsive, and otherwise drops the message. The entry's tally eventually gets the node's number of receivers, or
// 0 if the node is skipped or silent.
func (p *peer) push(e entry) {
	t := e.tally
	size := e.bytes()
	p.mu.Lock()
	for !p.lease.rulesOut(e.message, e.queuedAt) && p.isFull(size) && !p.silent && !p.closed {
		p.roomAvailable.Wait()
		e.queuedAt = time.Now()
	}
	if p.lease.rulesOut(e.message, e.queuedAt) {
		if p.lease.renew(e.queuedAt) {
			p.wake()
		}
		p.mu.Unlock()
		t.add(0)
		return
	}
	if p.isFull(size) {
		p.expire(e.queuedAt)
	}
	publisherWaits := !p.silent && !p.closed
	switch {
	case p.closed || p.isFull(size):
		p.hub.dropped.Add(1)
	default:
		if !publisherWaits {
			e.tally = nil
		} else if len(p.queue) == 0 {
			p.lastProgress = time.Now()
			p.progressTimer.Reset(responseTimeout)
		}
		p.queue = append(p.queue, e)
		p.addBytes(size)
	}
	p.mu.Unlock()
	if !publisherWaits {
		t.add(0)
	}
	p.wake()
}

func (p *peer) isFull(size int) bool {
	return len(p.queue) > 0 && (len(p.queue) >= queueMax || p.bytes+size > p.hub.queueLimit(size))
}

// queueLimit returns how many bytes the queue of a peer may have. All queues share a sixteenth of the node's memory. If
// that is used up, each queue may still grow to an equal part of that amount, so that slow peers do not block the
// others. Together, the queues can therefore use up to twice the share.
func (h *Hub) queueLimit(addedBytes int) int {
	share := h.options.Admission.Share(16)
	if int(h.queuedBytes.Load())+addedBytes <= share {
		return queueBytesMax
	}
	peers := max(len(h.nodes.current.Load().list()), 1)
	return min(share/peers, queueBytesMax)
}

// addBytes accounts for a change in the size of the queue.
func (p *peer) addBytes(delta int) {
	p.bytes += delta
	p.hub.queuedBytes.Add(int64(delta))
}

func (p *peer) wake() {
	wakeup.Send(p.workSignal)
}

// expire drops unsent messages that are older than queuedTimeMax, unless their publishers are still waiting.
func (p *peer) expire(now time.Time) {
	n := p.inFlight
	for n < len(p.queue) && p.queue[n].tally == nil && now.Sub(p.queue[n].queuedAt) > queuedTimeMax {
		n++
	}
	p.drop(p.inFlight, n)
}

// removeUnwanted removes the unsent messages that the lease rules out. The caller must pass the returned tallies to
// reportNoReceivers after releasing p.mu.
func (p *peer) removeUnwanted() (waiting []*tally) {
	kept := p.queue[:p.inFlight]
	for _, e := range p.queue[p.inFlight:] {
		if !p.lease.rulesOut(e.message, e.queuedAt) {
			kept = append(kept, e)
			continue
		}
		p.addBytes(-e.bytes())
		if e.tally != nil {
			waiting = append(waiting, e.tally)
		}
	}
	clear(p.queue[len(kept):])
	p.queue = kept
	p.roomAvailable.Broadcast()
	return waiting
}

// drop discards queue[from:to] without an acknowledgement. No publisher may be waiting for these entries.
func (p *peer) drop(from, to int) {
	p.hub.dropped.Add(uint64(to - from))
	p.remove(from, to)
}

func (p *peer) remove(from, to int) {
	for i := range p.queue[from:to] {
		p.addBytes(-p.queue[from+i].bytes())
	}
	rest := append(p.queue[:from], p.queue[to:]...)
	clear(p.queue[len(rest):])
	p.queue = rest
	p.roomAvailable.Broadcast()
}

// checkProgress marks the node as silent if it has made no progress for responseTimeout.
func (p *peer) checkProgress() {
	p.mu.Lock()
	var waiting []*tally
	if remaining := responseTimeout - time.Since(p.lastProgress); len(p.queue) > 0 && !p.silent {
		if remaining > 0 {
			p.progressTimer.Reset(remaining)
		} else {
			waiting = p.markSilent()
		}
	}
	p.mu.Unlock()
	reportNoReceivers(waiting)
}

// markSilent stops all publishers from waiting for the node. The caller must pass the returned tallies to
// reportNoReceivers after releasing p.mu.
func (p *peer) markSilent() (waiting []*tally) {
	p.silent = true
	for i := range p.queue {
		if e := &p.queue[i]; e.tally != nil {
			waiting = append(waiting, e.tally)
			e.tally = nil
		}
	}
	p.roomAvailable.Broadcast()
	return waiting
}

// reportNoReceivers tells each tally that the node has no receivers, so that its publisher stops waiting for the node.
func reportNoReceivers(waiting []*tally) {
	for _, t := range waiting {
		t.add(0)
	}
}
