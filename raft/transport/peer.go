package transport

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
)

// peer holds the state for another node: the queue of outgoing messages, its liveness, and the connections to it. The pace
// is how often the two nodes ping each other: never, slowly or quickly. A peer is up while it confirms our pings, and silent
// if it is pinged but does not. The watcher is the one node that pings all others, and tells them which nodes serve clients.
type peer struct {
	id raft.NodeID
	// wake is signaled when a message is queued.
	wake chan struct{}
	// pingNow is signaled to send a ping immediately.
	pingNow chan struct{}

	// highestLevel is the highest feature level that the peer supports, or 0 before its first ping.
	highestLevel atomic.Uint32
	// inboundReadAt and outboundReadAt are when bytes last arrived on the inbound
	// and on the outbound connection. They are nil until then.
	inboundReadAt, outboundReadAt atomic.Pointer[time.Time]

	// mu guards the fields below. It is never held during calls to the handler or the network.
	mu    sync.Mutex
	queue queue
	link  link
	conn  *peerConn
	// revived is closed and replaced when a ping arrives while the peer is not up.
	revived chan struct{}
	// The channel active is in the closed state while the two nodes ping each
	// other, and the channel idle while they do not. Goroutines wait on them for a
	// change.
	active chan struct{}
	idle   chan struct{}
	// servingList is the last serving list that the peer has sent, or nil.
	servingList *servingList
	// silentAt is when the method checkLiveness first found the peer silent. It is zero if the peer is not silent.
	silentAt time.Time
	removed  bool
}

func newPeer(id raft.NodeID, self Identity, opts *Options) *peer {
	p := &peer{
		id:      id,
		wake:    make(chan struct{}, 1),
		pingNow: make(chan struct{}, 1),
		queue:   newQueue(opts),
		link:    newLink(self.Boot),
		revived: make(chan struct{}),
		active:  make(chan struct{}),
		idle:    make(chan struct{}),
	}
	p.link.slowEvery = slowPingFactor * opts.Timing.PingInterval
	p.link.configuredPace = paceNone
	p.link.requestedPace = paceNone
	p.link.pace = paceNone
	close(p.idle)
	return p
}

// updatePaceLocked recomputes the pace, and notifies the sending goroutines of a change.
func (p *peer) updatePaceLocked(now time.Time) {
	wasIdle := p.link.pace == paceNone
	if p.link.updatePace(now) {
		wakeup.Send(p.pingNow)
	}
	switch isIdle := p.link.pace == paceNone; {
	case isIdle && !wasIdle:
		close(p.idle)
		p.active = make(chan struct{})
	case wasIdle && !isIdle:
		close(p.active)
		p.idle = make(chan struct{})
	}
}

// setWantedPace sets the pace that this node wants. A faster pace takes effect at once, and a slower one at the next periodic
// check.
func (p *peer) setWantedPace(now time.Time, wantedPace pace) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.link.configuredPace = wantedPace
	if wantedPace > p.link.requestedPace {
		p.updatePaceLocked(now)
	}
}

// ask makes the pace quick for askDuration.
func (p *peer) ask(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.link.askedUntil = now.Add(askDuration)
	p.updatePaceLocked(now)
}

// activity returns a channel that is closed when pings are wanted, and one that is closed when they are not.
func (p *peer) activity() (active, idle <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.active, p.idle
}

// peerState is a copy of a peer's liveness state.
type peerState struct {
	pace                  pace
	up, silent, isWatcher bool
	// serves is true if the peer is up, has its finder port open, and is not about to stop.
	serves      bool
	servingList *servingList
}

func (p *peer) state() peerState {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stateLocked()
}

func (p *peer) stateLocked() peerState {
	l := &p.link
	return peerState{pace: l.pace, up: l.up, silent: l.silent, isWatcher: l.isWatcher && l.up,
		serves: l.up && l.finderOpen && !l.leaving, servingList: p.servingList}
}

// copyReadTimesLocked copies the arrival times that the sockets have recorded into the link.
func (p *peer) copyReadTimesLocked() {
	if lastInboundRead := p.inboundReadAt.Load(); lastInboundRead != nil {
		p.link.inboundReadAt = *lastInboundRead
	}
	if lastOutboundRead := p.outboundReadAt.Load(); lastOutboundRead != nil {
		p.link.outboundReadAt = *lastOutboundRead
	}
}

// push queues messages. It returns how many older ones it dropped, and whether the connection is idle.
func (p *peer) push(ms []raft.Message) (dropped int, idle bool) {
	p.mu.Lock()
	for i := range ms {
		dropped += p.queue.push(ms[i])
	}
	idle = p.link.pace == paceNone
	p.mu.Unlock()
	wakeup.Send(p.wake)
	return dropped, idle
}

func (p *peer) take(dst []raft.Message, bytesMax int) []raft.Message {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.queue.take(dst, bytesMax, batchMessagesMax)
}

func (p *peer) clearQueue() (dropped int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.queue.clear()
}

// nextPing returns the ping to send now. clock is this node's wall clock in Unix milliseconds.
func (p *peer) nextPing(now time.Time, clock int64) (ping, peerState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.copyReadTimesLocked()
	return p.link.nextPing(now, clock), p.stateLocked()
}

// handlePing handles a ping. changed reports whether the peer went up or down.
func (p *peer) handlePing(now time.Time, in ping, suspectAfter time.Duration) (changed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	wasUp, downCount := p.link.up, p.link.downCount
	newBoot := p.link.handlePing(now, in, suspectAfter)
	cameUp := p.link.up && !wasUp
	if newBoot || cameUp {
		// The peer needs our echo to consider us up, so do not wait for the next tick.
		wakeup.Send(p.pingNow)
	}
	p.servingList = in.servingList
	p.updatePaceLocked(now)
	if p.link.pace == paceNone {
		// This is the peer's final ping, or the peer has not learned yet that we want no more.
		p.link.resetIdle()
	}
	if !wasUp {
		close(p.revived)
		p.revived = make(chan struct{})
	}
	return p.link.up != wasUp || p.link.downCount != downCount
}

// takeRoundTrip returns the latest round trip, and whether it was measured since the last call.
func (p *peer) takeRoundTrip() (roundTrip time.Duration, isNew bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	isNew, p.link.hasNewRTT = p.link.hasNewRTT, false
	return p.link.rtt, isNew
}

// pingIfLate sends a ping now if the pace is quick and no ping was sent since
// the given time.
func (p *peer) pingIfLate(since time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.link.pace == paceQuick && p.link.sentAt[p.link.seq%sendTimesMax].Before(since) {
		wakeup.Send(p.pingNow)
	}
}

func (p *peer) hasTwin(boot uint64, now time.Time, suspectAfter time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.hasTwin(boot, now, suspectAfter)
}

func (p *peer) markBroken() (wentDown bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.markBroken()
}

// checkResult is the result of the periodic check of one peer.
type checkResult struct {
	peerState
	// wentDown is true if the peer went down in this check.
	wentDown bool
	// silentSince is when the peer became silent.
	silentSince time.Time
	// lateness is the current extension of the peer's timeout.
	lateness time.Duration
	// delay is the most recent delay of the peer's confirmations.
	delay delay
}

// checkLiveness is the periodic check of a peer. It updates the pace and, if mayExpire is set, marks the peer as silent if it
// has timed out.
func (p *peer) checkLiveness(now time.Time, suspectAfter time.Duration, mayExpire bool) checkResult {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := &p.link
	wasUp := l.up
	if mayExpire {
		p.copyReadTimesLocked()
		l.expire(now, suspectAfter)
	}
	p.updatePaceLocked(now)
	if !l.silent {
		p.silentAt = time.Time{}
	} else if p.silentAt.IsZero() {
		p.silentAt = now
	}
	return checkResult{p.stateLocked(), wasUp && !l.up, p.silentAt, l.delays.lateness(now), l.delays.last}
}

func (p *peer) isUp() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.up
}

// isMonitored reports whether this node pings the peer permanently, as a partner or as the watcher.
func (p *peer) isMonitored() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.configuredPace != paceNone
}

func (p *peer) isLeaving() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.leaving
}

func (p *peer) currentConn() *peerConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.conn
}

func (p *peer) revivedChannel() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.revived
}

func (p *peer) liveness() PeerLiveness {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := &p.link
	return PeerLiveness{Node: p.id, Up: l.up, TimedOut: l.timedOut, Boot: l.boot, HeardAt: l.heardAt, ProvenAt: l.provenAt, RTT: l.rtt}
}

// clock estimates the peer's current wall clock in Unix milliseconds. ok is false if the peer is not up.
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
