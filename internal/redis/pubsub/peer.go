package pubsub

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// Limits of the queue to a node, which has the messages that the node has not answered. One message always
// fits.
const (
	queueMax      = 64 << 10
	queueBytesMax = 32 << 20
	entryBytes    = 64 // of an entry, without its message
)

// peer is another node.
type peer struct {
	hub  *Hub
	node raft.NodeID
	end  context.CancelFunc // ends run
	work chan struct{}      // has an element if run should look at the queue

	mu     sync.Mutex // guards what follows
	room   sync.Cond  // publishers wait for room in the queue
	queue  []entry    // in the order of their arrival
	sent   int        // the first ones, which the stream has taken
	bytes  int
	lease  lease
	alive  time.Time   // when it last answered or, if later, when the queue began
	silent bool        // it does not answer, so publishers do not wait for it
	quiet  time.Time   // it is asked nothing before that, because it has not answered a question
	old    bool        // its release does not know the service
	closed bool        // run has ended
	late   *time.Timer // calls judge; armed while there is a queue and the node is not silent
}

// entry is a message in a queue.
type entry struct {
	message outgoing
	at      time.Time
	tally   *tally // nil if its publisher does not wait any more
}

func (e *entry) bytes() int { return entryBytes + len(e.message.Channel) + len(e.message.Payload) }

func newPeer(h *Hub, id raft.NodeID, end context.CancelFunc) *peer {
	p := &peer{hub: h, node: id, end: end, work: make(chan struct{}, 1)}
	p.room.L = &p.mu
	p.late = time.AfterFunc(time.Hour, p.judge)
	p.late.Stop()
	return p
}

// push adds a message to the queue, unless the node has no subscriber for it. If the queue is full, it waits
// as long as the node answers, and drops the message otherwise. The node's receivers are added to the tally, or 0 if
// publishers do not wait for the node.
func (p *peer) push(e entry) {
	t, size := e.tally, e.bytes()
	p.mu.Lock()
	for !p.lease.rulesOut(e.message, e.at) && p.full(size) && !p.silent && !p.closed {
		p.room.Wait()
		e.at = time.Now()
	}
	if p.lease.rulesOut(e.message, e.at) {
		if p.lease.renew(e.at) {
			p.wake()
		}
		p.mu.Unlock()
		t.add(0)
		return
	}
	if p.full(size) {
		p.expire(e.at)
	}
	waits := !p.silent && !p.closed
	switch {
	case p.closed || p.full(size):
		p.hub.dropped.Add(1)
	default:
		if !waits {
			e.tally = nil
		} else if len(p.queue) == 0 {
			p.alive = time.Now()
			p.late.Reset(answerTime)
		}
		p.queue = append(p.queue, e)
		p.bytes += size
	}
	p.mu.Unlock()
	if !waits {
		t.add(0)
	}
	p.wake()
}

func (p *peer) full(size int) bool {
	return len(p.queue) > 0 && (len(p.queue) >= queueMax || p.bytes+size > queueBytesMax)
}

func (p *peer) wake() {
	select {
	case p.work <- struct{}{}:
	default:
	}
}

// expire drops messages that have waited for too long, unless their publishers wait with them.
func (p *peer) expire(now time.Time) {
	n := p.sent
	for n < len(p.queue) && p.queue[n].tally == nil && now.Sub(p.queue[n].at) > keepTime {
		n++
	}
	p.drop(p.sent, n)
}

// leaveOut removes the unsent messages that the lease rules out. It returns their tallies, like fallSilent.
func (p *peer) leaveOut() (waiting []*tally) {
	kept := p.queue[:p.sent]
	for _, e := range p.queue[p.sent:] {
		if !p.lease.rulesOut(e.message, e.at) {
			kept = append(kept, e)
			continue
		}
		p.bytes -= e.bytes()
		if e.tally != nil {
			waiting = append(waiting, e.tally)
		}
	}
	clear(p.queue[len(kept):])
	p.queue = kept
	p.room.Broadcast()
	return waiting
}

// drop removes entries whose publishers do not wait, without an answer.
func (p *peer) drop(from, to int) {
	if !p.old {
		p.hub.dropped.Add(uint64(to - from))
	}
	p.remove(from, to)
}

func (p *peer) remove(from, to int) {
	for i := range p.queue[from:to] {
		p.bytes -= p.queue[from+i].bytes()
	}
	rest := append(p.queue[:from], p.queue[to:]...)
	clear(p.queue[len(rest):])
	p.queue = rest
	p.room.Broadcast()
}

// judge decides that the node is silent if it has made no progress for answerTime.
func (p *peer) judge() {
	p.mu.Lock()
	var waiting []*tally
	if left := answerTime - time.Since(p.alive); len(p.queue) > 0 && !p.silent {
		if left > 0 {
			p.late.Reset(left)
		} else {
			waiting = p.fallSilent()
		}
	}
	p.mu.Unlock()
	addNone(waiting)
}

// fallSilent ends all waits for the node. It returns the tallies that have waited, to which the
// caller must add nothing after it has released the lock.
func (p *peer) fallSilent() (waiting []*tally) {
	p.silent = true
	for i := range p.queue {
		if e := &p.queue[i]; e.tally != nil {
			waiting = append(waiting, e.tally)
			e.tally = nil
		}
	}
	p.room.Broadcast()
	return waiting
}

func addNone(waiting []*tally) {
	for _, t := range waiting {
		t.add(0)
	}
}
