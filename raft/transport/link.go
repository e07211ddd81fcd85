package transport

import (
	"time"

	background "github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft"
)

// ping is one liveness message.
type ping struct {
	// boot is the sender's boot number, which changes with each start.
	boot uint64
	// seq numbers the sender's pings to this receiver, starting at 1.
	seq uint64
	// clock is the sender's wall clock in Unix milliseconds.
	clock int64
	// echoBoot and echoSeq identify the last ping that the sender got from the receiver. They are 0 if none has
	// arrived.
	echoBoot uint64
	echoSeq  uint64
	// echoDelay is the time since the echoed ping arrived.
	echoDelay time.Duration
	// rtt is the round-trip time that the sender has measured, or -1 if it is unknown.
	rtt time.Duration
	// leaving is true if the sender is about to stop.
	leaving bool
	// diskFull says how full the sender's disk is. 0 means that there is enough
	// space.
	diskFull uint32
	// finderOpen is true if the sender's finder port, on which Redis clients
	// discover the nodes, is open.
	finderOpen bool
	// requestedPace is the pace at which the sender wants pings.
	requestedPace pace
	// receiving is true if the sender has got bytes from the receiver since it sent its previous ping.
	receiving bool
	// isWatcher is true if the sender is the cluster's watcher, the one node that
	// pings all others.
	isWatcher bool
	// silentPeers lists the peers that do not answer the sender. It is set only in
	// pings to the watcher. It is a pointer because the exported type Ping must
	// stay comparable.
	silentPeers *[]raft.NodeID
	// servingList has the nodes that serve clients. Only the watcher sets it, and
	// only if it differs from the last one sent on this stream.
	servingList *servingList
	// work is what the sender says about background work.
	work background.Signal
}

// sendTimesMax is the number of recent pings whose send times are remembered. The echo of an older ping yields no round-trip
// time.
const sendTimesMax = 64

// If a peer's clock seems to have gone back, its ping may just have been
// delayed. So the earlier reading is kept for clockHold, and only then do we
// accept that the clock was set back. A step back of more than clockLagMax is
// accepted at once. No delay can cause such a step, because we ignore the
// clock in a ping that was delayed for so long. Without this exception, a
// peer's clock that was briefly ahead would stay in use for seconds, and brief
// clock errors on two nodes could seem to happen at the same time.
const (
	clockHold   = 5 * time.Second
	clockLagMax = time.Second
)

// link is the failure detector for one peer. It is a pure state machine whose inputs are pings and times. A peer is up
// while it keeps confirming our pings. It is silent if it is pinged but does not confirm. A peer that is not pinged is
// neither up nor silent.
type link struct {
	pacing
	// selfBoot is our own boot number.
	selfBoot uint64

	// seq is the sequence number of our last ping.
	seq uint64
	// sentAt[i%sendTimesMax] is the time at which ping i was sent.
	sentAt [sendTimesMax]time.Time
	// Echoes of pings with a sequence number up to and including staleSeq are ignored as stale.
	staleSeq uint64

	// boot, heardSeq and heardAt describe the last ping from the peer. boot is 0 if none has arrived.
	boot     uint64
	heardSeq uint64
	heardAt  time.Time
	// provenAt is the send time of the latest ping that the peer has confirmed.
	provenAt time.Time
	rtt      time.Duration
	// hasNewRTT is true until the handler has been told of rtt.
	hasNewRTT bool
	// clock is the peer's wall clock at the time clockAt, in Unix milliseconds. clockAt is zero if the clock is
	// unknown.
	clock   int64
	clockAt time.Time

	// echoSeq is the sequence number of the latest ping that the peer has confirmed.
	echoSeq uint64
	// confirmedAt is when the latest confirmation arrived. It is reset when the connection breaks.
	confirmedAt time.Time
	// inboundReadAt is when bytes last arrived on the inbound connection from the peer.
	inboundReadAt time.Time
	// outboundReadAt is when bytes last arrived on our outbound connection, for example in a handshake.
	outboundReadAt time.Time
	// delays tracks how late the peer's confirmations have recently been.
	delays delayEstimator

	// isWatcher, leaving, finderOpen and diskFull are copied from the peer's last ping.
	isWatcher  bool
	leaving    bool
	finderOpen bool
	diskFull   uint32
	// selfDiskFull is the diskFull value for our own pings.
	selfDiskFull uint32

	up     bool
	silent bool
	// timedOut is true if the peer has gone down without a broken connection, and has not been up since.
	timedOut bool
	// downCount counts how often the peer has gone down, so that even a brief outage is reported.
	downCount uint64
	reported  reportedState
}

// reportedState is the state that was last reported to the handler.
type reportedState struct {
	up        bool
	downCount uint64
}

func newLink(selfBoot uint64) link {
	return link{selfBoot: selfBoot, rtt: -1, pacing: pacing{configuredPace: paceQuick, peerRequestedPace: paceNone, requestedPace: paceQuick, pace: paceQuick}}
}

// nextPing returns the ping to send now. clock is this node's wall clock in Unix milliseconds.
func (l *link) nextPing(now time.Time, clock int64) ping {
	receiving := l.inboundReadAt.After(l.sentAt[l.seq%sendTimesMax])
	l.seq++
	l.sentAt[l.seq%sendTimesMax] = now
	p := ping{boot: l.selfBoot, seq: l.seq, clock: clock, rtt: l.rtt, diskFull: l.selfDiskFull, requestedPace: l.requestedPace, receiving: receiving}
	if l.boot != 0 {
		p.echoBoot = l.boot
		p.echoSeq = l.heardSeq
		p.echoDelay = now.Sub(l.heardAt)
	}
	return p
}

// handlePing handles a ping of the peer. It returns true if the boot number is new. The earlier process,
// if there was one, is then down.
func (l *link) handlePing(now time.Time, p ping, suspectAfter time.Duration) (newBoot bool) {
	if p.boot != l.boot {
		newBoot = true
		// Confirmations from the earlier process say nothing about the new one.
		l.markDown()
		l.boot = p.boot
		l.heardSeq = 0
		l.rtt = -1
		l.clockAt = time.Time{}
		l.echoSeq = 0
		l.confirmedAt = time.Time{}
		l.delays = delayEstimator{}
	}
	if p.seq <= l.heardSeq {
		// Ignore a reordered ping, so that our echoes never go backwards.
		return newBoot
	}
	l.heardSeq = p.seq
	l.heardAt = now
	l.leaving = p.leaving
	l.diskFull = p.diskFull
	l.finderOpen = p.finderOpen
	l.peerRequestedPace = p.requestedPace
	l.isWatcher = p.isWatcher
	confirms, slowRoundTrip := l.handleEcho(now, p)
	isStillReceiving := p.receiving && l.up
	if l.pace != paceNone && (confirms || isStillReceiving) {
		l.confirm(now, suspectAfter)
	}
	if !slowRoundTrip || l.clockAt.IsZero() {
		l.readClock(now, p.clock)
	}
	return newBoot
}

// handleEcho handles the echo in a ping, which names the last of our pings
// that the peer has received. The result confirms is true if that ping is
// newer than any echoed before. slowRoundTrip is true if the round trip was
// too long for a reliable reading of the peer's clock.
func (l *link) handleEcho(now time.Time, p ping) (confirms, slowRoundTrip bool) {
	if p.echoBoot != l.selfBoot || p.echoSeq <= l.staleSeq || p.echoSeq > l.seq {
		return false, false
	}
	confirms = p.echoSeq > l.echoSeq
	l.echoSeq = max(l.echoSeq, p.echoSeq)
	if l.seq-p.echoSeq >= sendTimesMax {
		return confirms, true
	}
	sentAt := l.sentAt[p.echoSeq%sendTimesMax]
	if sentAt.After(l.provenAt) {
		l.provenAt = sentAt
	}
	if rtt := now.Sub(sentAt) - p.echoDelay; rtt >= 0 && p.echoDelay >= 0 {
		l.rtt, l.hasNewRTT = rtt, true
	}
	return confirms, l.rtt > clockLagMax
}

// confirm records that the peer receives what we send. A long gap since the
// previous confirmation means that the peer is slow, and extends its timeout.
// A very long gap is treated as an outage instead, and does not extend the
// timeout.
func (l *link) confirm(now time.Time, suspectAfter time.Duration) {
	gap := now.Sub(l.confirmedAt)
	if l.pace == paceQuick && l.confirmedAt.After(l.paceChangedAt) && gap < redialAfter*l.timeout(now, suspectAfter) {
		l.delays.record(now, gap-suspectAfter*3/5)
	}
	l.confirmedAt = now
	l.up = true
	l.silent = false
	l.timedOut = false
}

// timeout returns the peer's current liveness timeout.
func (l *link) timeout(now time.Time, suspectAfter time.Duration) time.Duration {
	return suspectAfter + l.delays.lateness(now)
}

// readClock records a reading of the peer's clock. It prefers the reading with
// the least delay, which is the one that is furthest ahead, because a delay
// can only make the clock look slow. See clockHold.
func (l *link) readClock(now time.Time, clock int64) {
	aheadMs := clock - l.clockNow(now)
	if l.clockAt.IsZero() || now.Sub(l.clockAt) > clockHold || aheadMs >= 0 || aheadMs < -clockLagMax.Milliseconds() {
		l.clock = clock
		l.clockAt = now
	}
}

// clockNow estimates the peer's clock now.
func (l *link) clockNow(now time.Time) int64 { return l.clock + now.Sub(l.clockAt).Milliseconds() }

// hasTwin reports whether a process of the peer with another boot number than
// the given one is up. A process that is about to stop does not count.
func (l *link) hasTwin(boot uint64, now time.Time, suspectAfter time.Duration) bool {
	return l.boot != boot && l.up && !l.leaving && l.isFresh(now, suspectAfter)
}

// isFresh reports whether two things have happened within the timeout: a ping
// of the peer has arrived, and we have sent a ping that the peer has
// confirmed.
func (l *link) isFresh(now time.Time, timeout time.Duration) bool {
	return now.Sub(l.heardAt) < timeout && now.Sub(l.provenAt) < timeout
}

// hasTraffic reports whether confirmations keep arriving, however delayed, or whether other data is arriving behind
// which they may be queued. Other data does not count if the last ping has shown that the peer does not hear us.
//
// These signs are timed from their arrival, whereas isFresh also uses the send time of our ping. The timeout is
// therefore a fifth shorter here, so that a dead peer is detected just as early.
func (l *link) hasTraffic(now time.Time, timeout time.Duration) bool {
	timeout -= timeout / 5
	if now.Sub(l.confirmedAt) < timeout {
		return true
	}
	return now.Sub(l.inboundReadAt) < timeout && l.heardAt.Sub(l.confirmedAt) < timeout/2
}

// inGracePeriod reports whether the pace has changed too recently for the peer to have adopted it. The period is longer
// if a handshake is in progress, because the peer may have to open its own connection too.
func (l *link) inGracePeriod(now time.Time, timeout time.Duration) bool {
	if !l.up && l.outboundReadAt.After(l.paceChangedAt) {
		timeout *= redialAfter
	}
	return now.Sub(l.paceChangedAt) < timeout
}

// expire marks the peer as silent if it has confirmed nothing for too long. It reports whether it was up.
func (l *link) expire(now time.Time, suspectAfter time.Duration) (wentDown bool) {
	if l.silent || l.pace == paceNone {
		return false
	}
	timeout := l.timeout(now, suspectAfter) + l.allowance()
	if l.up && (l.isFresh(now, timeout) || l.hasTraffic(now, timeout)) {
		return false
	}
	if l.inGracePeriod(now, timeout) {
		return false
	}
	l.staleSeq = l.seq
	l.silent = true
	l.timedOut = l.up
	return l.markDown()
}

// markBroken marks the peer as silent, because its connection was refused or reset. Confirmations of earlier
// pings no longer count.
func (l *link) markBroken() (wentDown bool) {
	l.staleSeq = l.seq
	l.confirmedAt = time.Time{}
	l.silent = l.pace != paceNone
	return l.markDown()
}

func (l *link) markDown() (wasUp bool) {
	l.provenAt = time.Time{}
	if !l.up {
		return false
	}
	l.up = false
	l.downCount++
	return true
}

// changes reports whether the peer has gone down or come up since the last
// call. If both are true, it went down first. A removed peer counts as down.
func (l *link) changes(removed bool) (down, up bool) {
	isUp := l.up && !removed
	down = l.reported.up && (!isUp || l.reported.downCount != l.downCount)
	up = isUp && (down || !l.reported.up)
	l.reported = reportedState{up: isUp, downCount: l.downCount}
	return down, up
}

// Liveness is the transport's failure detector for one other node, for callers that deliver the pings themselves. It is
// not safe for concurrent use.
type Liveness struct{ link link }

// Ping is one liveness message.
type Ping struct{ ping ping }

// NewLiveness returns the state before any ping has arrived. boot is this node's boot number.
func NewLiveness(boot uint64) *Liveness { return &Liveness{link: newLink(boot)} }

// Next returns the ping to send now. clock is this node's wall clock in Unix milliseconds.
func (l *Liveness) Next(now time.Time, clock int64) Ping { return Ping{l.link.nextPing(now, clock)} }

// Heard handles a ping from the other node. Call News to learn whether the node's state has changed.
func (l *Liveness) Heard(now time.Time, p Ping, suspectAfter time.Duration) {
	l.link.handlePing(now, p.ping, suspectAfter)
}

// Expire marks the node as down if it was not heard, or has not confirmed a ping, for too long.
func (l *Liveness) Expire(now time.Time, suspectAfter time.Duration) {
	l.link.expire(now, suspectAfter)
}

// Broken marks the node as down, because its connection was refused or reset.
func (l *Liveness) Broken() { l.link.markBroken() }

// News reports whether the node has gone down or come up since the last call, and returns its boot number. If
// down and up are both true, it went down first.
func (l *Liveness) News() (down, up bool, boot uint64) {
	down, up = l.link.changes(false /* removed */)
	return down, up, l.link.boot
}

// Lateness returns the amount by which recent delays have extended the node's liveness timeout.
func (l *Liveness) Lateness(now time.Time) time.Duration { return l.link.delays.lateness(now) }

// Up reports whether the node is up: we hear it, and it confirms that it hears us.
func (l *Liveness) Up() bool { return l.link.up }

// Clock estimates the node's current wall clock in Unix milliseconds. ok is false if the node is not up.
func (l *Liveness) Clock(now time.Time) (ms int64, ok bool) {
	return l.link.clockNow(now), l.link.up && !l.link.clockAt.IsZero()
}

// PeerLiveness is what this node knows about a peer's liveness.
type PeerLiveness struct {
	Node raft.NodeID
	// Up is true if the peer has confirmed within SuspectAfter that it hears us.
	Up bool
	// TimedOut is true if the peer is down because it has stopped answering, and not because its connection broke.
	TimedOut bool
	// Boot is the boot number in the peer's last ping, or 0 if none has arrived.
	Boot uint64
	// HeardAt is when the peer's last ping arrived, or zero if none has.
	HeardAt time.Time
	// ProvenAt is the send time of the latest ping that the peer has confirmed, or
	// zero if it has confirmed none since it last went down or the connection broke.
	// So the peer has received a ping from this node at or after this time.
	ProvenAt time.Time
	// RTT is the round-trip time, or -1 if it is unknown.
	RTT time.Duration
}
