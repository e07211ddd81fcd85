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
	// When bytes last arrived over its connection and over ours. nil: never.
	readAt, answeredAt atomic.Pointer[time.Time]

	mu       sync.Mutex // guards all below; never held while calling the handler or the network
	queue    queue
	link     link
	line     *line
	revived  chan struct{} // closed and replaced when a peer that is not up is heard
	active   chan struct{} // closed while the two nodes ping each other
	resting  chan struct{} // closed while they do not
	roster   *roster       // that it has sent last; nil: none
	silentAt time.Time     // when judge first found it silent; zero: it is not
	removed  bool
}

func newPeer(id raft.NodeID, self Identity, opts *Options) *peer {
	limits := &opts.Limits
	p := &peer{
		id:      id,
		wake:    make(chan struct{}, 1),
		kick:    make(chan struct{}, 1),
		queue:   queue{messagesMax: limits.QueueMessages, bytesMax: limits.QueueBytes, all: opts.allQueues},
		link:    newLink(self.Boot),
		revived: make(chan struct{}),
		active:  make(chan struct{}),
		resting: make(chan struct{}),
	}
	p.link.slowEvery = slowPings * opts.Timing.PingInterval
	p.link.wanted, p.link.wish, p.link.pace = paceNone, paceNone, paceNone
	close(p.resting)
	return p
}

// repaceLocked decides the pace, and wakes the line if that concerns it.
func (p *peer) repaceLocked(now time.Time) {
	rested := p.link.pace == paceNone
	if p.link.repace(now) {
		signal(p.kick)
	}
	switch rests := p.link.pace == paceNone; {
	case rests && !rested:
		close(p.resting)
		p.active = make(chan struct{})
	case rested && !rests:
		close(p.active)
		p.resting = make(chan struct{})
	}
}

// want sets the pace that this node wants. It takes effect at the next look if it is lower.
func (p *peer) want(now time.Time, wanted pace) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.link.wanted = wanted
	if wanted > p.link.wish {
		p.repaceLocked(now)
	}
}

// ask makes the pace quick for askLasts.
func (p *peer) ask(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.link.askedUntil = now.Add(askLasts)
	p.repaceLocked(now)
}

// activity returns a channel that is closed when pings are wanted, and one that is closed when they are not.
func (p *peer) activity() (active, resting <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.active, p.resting
}

// peerState is what a look at a peer finds.
type peerState struct {
	pace                     pace
	up, silent, old, watches bool
	serves                   bool // it is up, has its finder port open, and is not about to stop
	roster                   *roster
}

func (p *peer) state() peerState {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stateLocked()
}

func (p *peer) stateLocked() peerState {
	l := &p.link
	return peerState{pace: l.pace, up: l.up, silent: l.silent, old: l.old, watches: l.watches && l.up,
		serves: l.up && l.finder && !l.leaving, roster: p.roster}
}

// noteBytesLocked tells the link what the sockets have noted.
func (p *peer) noteBytesLocked() {
	if at := p.readAt.Load(); at != nil {
		p.link.readAt = *at
	}
	if at := p.answeredAt.Load(); at != nil {
		p.link.answeredAt = *at
	}
}

func signal(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// push queues messages and returns how many older ones it dropped, and whether the line rests.
func (p *peer) push(ms []raft.Message) (dropped int, rests bool) {
	p.mu.Lock()
	for i := range ms {
		dropped += p.queue.push(ms[i])
	}
	rests = p.link.pace == paceNone
	p.mu.Unlock()
	signal(p.wake)
	return dropped, rests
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
func (p *peer) nextPing(now time.Time, clock int64) (ping, peerState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.noteBytesLocked()
	return p.link.next(now, clock), p.stateLocked()
}

// heard handles a ping. changed reports whether the peer went up or down.
func (p *peer) heard(now time.Time, in ping, suspectAfter time.Duration) (changed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	up, downs := p.link.up, p.link.downs
	if p.link.heard(now, in, suspectAfter) || p.link.up && !up {
		signal(p.kick) // the peer needs our echo to consider us up, so do not wait for the next tick
	}
	p.roster = in.roster
	p.repaceLocked(now)
	if p.link.pace == paceNone {
		p.link.rest() // a last ping, or one of a node that does not know yet that we want none
	}
	if !up {
		close(p.revived)
		p.revived = make(chan struct{})
	}
	return p.link.up != up || p.link.downs != downs
}

// pingIfLate sends a ping now if the pace is quick and none was sent since the given time.
func (p *peer) pingIfLate(since time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.link.pace == paceQuick && p.link.sent[p.link.seq%sentMax].Before(since) {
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

// verdict is the result of judging a peer.
type verdict struct {
	peerState
	down     bool          // it was up before
	since    time.Time     // since when it is silent
	lateness time.Duration // of its pings
	delay    delay         // the last one of its pings
}

// judge decides the pace and, if mayExpire is set, whether the peer is silent.
func (p *peer) judge(now time.Time, suspectAfter time.Duration, mayExpire bool) verdict {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := &p.link
	up := l.up
	if mayExpire {
		p.noteBytesLocked()
		l.expire(now, suspectAfter)
	}
	p.repaceLocked(now)
	if !l.silent {
		p.silentAt = time.Time{}
	} else if p.silentAt.IsZero() {
		p.silentAt = now
	}
	return verdict{p.stateLocked(), up && !l.up, p.silentAt, l.strain.lateness(now), l.strain.last}
}

func (p *peer) up() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.up
}

// matters reports whether this node pings the peer of its own accord, and not only for a while.
func (p *peer) matters() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.wanted != paceNone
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

// changes returns the changes to report to the handler; see link.changes.
func (p *peer) changes() (down, up bool, boot uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	down, up = p.link.changes(p.removed)
	return down, up, p.link.boot
}
