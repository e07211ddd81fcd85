package transport

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// peer is another node: the queue of messages to it, its liveness, and the line to it.
type peer struct {
	id   raft.NodeID
	wake chan struct{} // has an element if a message was queued
	kick chan struct{} // has an element if a ping is due immediately

	highest atomic.Uint32 // the highest feature level that it supports; 0: not heard yet

	mu      sync.Mutex // guards all below; never held while calling the handler or the network
	queue   queue
	link    link
	line    *line
	revived chan struct{} // closed and replaced when a peer that is not up is heard
	removed bool
}

func newPeer(id raft.NodeID, self Identity, limits Limits) *peer {
	return &peer{
		id:      id,
		wake:    make(chan struct{}, 1),
		kick:    make(chan struct{}, 1),
		queue:   queue{messagesMax: limits.QueueMessages, bytesMax: limits.QueueBytes},
		link:    newLink(self.Boot),
		revived: make(chan struct{}),
	}
}

func signal(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// push queues messages and returns how many older ones it dropped.
func (p *peer) push(ms []raft.Message) (dropped int) {
	p.mu.Lock()
	for i := range ms {
		dropped += p.queue.push(ms[i])
	}
	p.mu.Unlock()
	signal(p.wake)
	return dropped
}

func (p *peer) take(into []raft.Message, bytesMax int) []raft.Message {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.queue.take(into, bytesMax, batchMessagesMax)
}

func (p *peer) clearQueue() (dropped int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.queue.clear()
}

// nextPing returns the ping to send now. clock is this node's clock, unix ms.
func (p *peer) nextPing(now time.Time, clock int64) ping {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.next(now, clock)
}

// heard handles a ping. changed reports whether the peer went up or down.
func (p *peer) heard(now time.Time, in ping, suspectAfter time.Duration) (changed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	up, downs := p.link.up, p.link.downs
	if p.link.heard(now, in, suspectAfter) {
		signal(p.kick) // the peer needs our echo to consider us up, so do not wait for the next tick
	}
	if !up {
		close(p.revived)
		p.revived = make(chan struct{})
	}
	return p.link.up != up || p.link.downs != downs
}

// pingIfLate sends a ping now if none was sent since the given time.
func (p *peer) pingIfLate(since time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.link.sent[p.link.seq%sentMax].Before(since) {
		signal(p.kick)
	}
}

func (p *peer) hasTwin(boot uint64, now time.Time, suspectAfter time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.hasTwin(boot, now, suspectAfter)
}

func (p *peer) broken() (down bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.broken()
}

func (p *peer) expire(now time.Time, suspectAfter time.Duration) (down bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.expire(now, suspectAfter)
}

func (p *peer) up() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.up
}

func (p *peer) leaving() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.leaving
}

func (p *peer) currentLine() *line {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.line
}

func (p *peer) revival() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.revived
}

func (p *peer) liveness() PeerLiveness {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := &p.link
	return PeerLiveness{Node: p.id, Up: l.up, Boot: l.boot, HeardAt: l.heardAt, ProvenAt: l.provenAt, RTT: l.rtt}
}

// clock is the peer's clock now, unix ms.
func (p *peer) clock(now time.Time) (ms int64, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.clockNow(now), p.link.up && !p.link.clockAt.IsZero()
}

// news returns the changes to report to the handler; see link.news.
func (p *peer) news() (down, up bool, boot uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	down, up = p.link.news(p.removed)
	return down, up, p.link.boot
}
