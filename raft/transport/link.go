package transport

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// ping is one liveness message.
type ping struct {
	boot      uint64        // boot number of the sender
	seq       uint64        // counts the sender's pings to the receiver, from 1
	clock     int64         // the sender's clock, unix ms
	echoBoot  uint64        // boot number in the last ping from the receiver; 0: none has arrived
	echoSeq   uint64        // sequence number of that ping
	echoDelay time.Duration // time since that ping arrived
	rtt       time.Duration // round trip measured by the sender; -1: unknown
	leaving   bool          // the sender is about to stop
	diskFull  uint32        // how full the sender's disk is; see Transport.TellDiskFull
	finder    bool          // see Transport.TellFinder
	wish      pace          // how often the sender wants pings
	receiving bool          // bytes from the receiver have arrived since the sender's last ping
	watches   bool          // see Transport.WatchAll
	// silent is for a receiver that watches: peers that do not answer the sender; nil: none. It is a pointer because
	// Ping must stay comparable.
	silent *[]raft.NodeID
	roster *roster // from a sender that watches; nil: the same as before in this stream
}

// sentMax is how many of our last pings we remember, with the time at which each was sent. An echo
// of an older one says nothing about the round trip.
const sentMax = 64

// clockHold is how long a clock reading is preferred to later readings that show an earlier time:
// their pings may only have taken longer. After clockHold, we accept that the clock was set back.
// We accept it at once if it went back by more than clockLagMax, because pings that take
// so long are not read. Otherwise a clock that was wrong for a moment would count for seconds, and if a
// second node's clock was wrong a moment later, two wrong clocks would count at the same time.
const (
	clockHold   = 5 * time.Second
	clockLagMax = time.Second
)

// link is what this node knows about a peer's liveness. It is a pure state machine: pings and times
// go in, the state comes out. A peer is up while it keeps confirming that it gets what we send. It is
// silent if it was pinged and does not. Without pings it is neither.
type link struct {
	pacing
	self uint64 // our boot number

	seq   uint64             // of our last ping
	sent  [sentMax]time.Time // when ping i was sent, at i mod sentMax
	floor uint64             // echoes of pings up to this one are ignored

	boot     uint64 // the peer's boot number in its last ping; 0: never heard
	heardSeq uint64
	heardAt  time.Time
	provenAt time.Time // when our latest ping that the peer has confirmed was sent
	rtt      time.Duration
	clock    int64     // the peer's clock at clockAt, unix ms
	clockAt  time.Time // zero: unknown

	echoSeq     uint64    // the latest of our pings that the peer has confirmed
	confirmedAt time.Time // when the latest confirmation arrived; zero: none since the connection broke
	readAt      time.Time // when bytes last arrived over the peer's connection
	answeredAt  time.Time // when bytes last arrived over our connection, as in a handshake
	strain      strain    // of the confirmations

	watches      bool   // the peer watches all nodes
	leaving      bool   // the peer is about to stop
	finder       bool   // the peer's finder port is open
	diskFull     uint32 // how full the peer's disk is
	selfDiskFull uint32 // how full our disk is, for the next ping

	up     bool
	silent bool
	downs  uint64 // how often the peer went down; shows a down between two ups
	told   told
}

// told is the state that the handler was last told.
type told struct {
	up    bool
	downs uint64
}

func newLink(self uint64) link {
	return link{self: self, rtt: -1, pacing: pacing{wanted: paceQuick, theirs: paceNone, wish: paceQuick, pace: paceQuick}}
}

// next returns the ping to send now. clock is this node's clock, unix ms.
func (l *link) next(now time.Time, clock int64) ping {
	receiving := l.readAt.After(l.sent[l.seq%sentMax])
	l.seq++
	l.sent[l.seq%sentMax] = now
	p := ping{boot: l.self, seq: l.seq, clock: clock, rtt: l.rtt, diskFull: l.selfDiskFull, wish: l.wish, receiving: receiving}
	if l.boot != 0 {
		p.echoBoot, p.echoSeq, p.echoDelay = l.boot, l.heardSeq, now.Sub(l.heardAt)
	}
	return p
}

// heard handles a ping of the peer. It returns true if the boot number is new. The earlier process,
// if there was one, is then down.
func (l *link) heard(now time.Time, p ping, suspectAfter time.Duration) (newBoot bool) {
	if p.boot != l.boot {
		newBoot = true
		l.down() // what the earlier process has confirmed says nothing about this one
		l.boot, l.heardSeq = p.boot, 0
		l.rtt, l.clockAt = -1, time.Time{}
		l.echoSeq, l.confirmedAt, l.strain = 0, time.Time{}, strain{}
	}
	if p.seq <= l.heardSeq {
		return newBoot // a late ping: our echoes must not go backwards
	}
	l.heardSeq, l.heardAt, l.leaving, l.diskFull, l.finder = p.seq, now, p.leaving, p.diskFull, p.finder
	l.theirs, l.old, l.watches = p.wish, p.wish == paceUntold, p.watches
	if l.old {
		l.theirs = paceQuick
	}
	confirms, late := l.echoed(now, p)
	if l.pace != paceNone && (confirms || p.receiving && l.up) {
		l.confirm(now, suspectAfter)
	}
	if !late || l.clockAt.IsZero() {
		l.readClock(now, p.clock)
	}
	return newBoot
}

// echoed handles the echo in a ping. It reports whether that confirms a further ping of ours, and whether
// the round trip was too long for reading the peer's clock.
func (l *link) echoed(now time.Time, p ping) (confirms, late bool) {
	if p.echoBoot != l.self || p.echoSeq <= l.floor || p.echoSeq > l.seq {
		return false, false
	}
	confirms = p.echoSeq > l.echoSeq
	l.echoSeq = max(l.echoSeq, p.echoSeq)
	if l.seq-p.echoSeq >= sentMax {
		return confirms, true
	}
	sent := l.sent[p.echoSeq%sentMax]
	if sent.After(l.provenAt) {
		l.provenAt = sent
	}
	if rtt := now.Sub(sent) - p.echoDelay; rtt >= 0 && p.echoDelay >= 0 {
		l.rtt = rtt
	}
	return confirms, l.rtt > clockLagMax
}

// confirm records that the peer gets what we send. If it was quiet for long before, it is slow, and gets
// more time from now on. After a much longer time it was not slow but away.
func (l *link) confirm(now time.Time, suspectAfter time.Duration) {
	gap := now.Sub(l.confirmedAt)
	if l.pace == paceQuick && l.confirmedAt.After(l.pacedAt) && gap < hangUpAfter*l.quietMax(now, suspectAfter) {
		l.strain.note(now, gap-suspectAfter*3/5)
	}
	l.confirmedAt, l.up, l.silent = now, true, false
}

// quietMax is how long the peer may be quiet now.
func (l *link) quietMax(now time.Time, suspectAfter time.Duration) time.Duration {
	return suspectAfter + l.strain.lateness(now)
}

// readClock keeps the reading with the least delay: a delay can only make the peer's clock look
// slow. See clockHold.
func (l *link) readClock(now time.Time, clock int64) {
	ahead := clock - l.clockNow(now)
	if l.clockAt.IsZero() || now.Sub(l.clockAt) > clockHold || ahead >= 0 || ahead < -clockLagMax.Milliseconds() {
		l.clock, l.clockAt = clock, now
	}
}

// clockNow estimates the peer's clock now.
func (l *link) clockNow(now time.Time) int64 { return l.clock + now.Sub(l.clockAt).Milliseconds() }

// hasTwin reports whether a process of the peer with another boot number is up. A process that is
// about to stop does not count.
func (l *link) hasTwin(boot uint64, now time.Time, suspectAfter time.Duration) bool {
	return l.boot != boot && l.up && !l.leaving && l.fresh(now, suspectAfter)
}

func (l *link) fresh(now time.Time, within time.Duration) bool {
	return now.Sub(l.heardAt) < within && now.Sub(l.provenAt) < within
}

// flows reports whether confirmations keep coming, however long each takes, or whether the data is
// arriving that holds them up. Bytes do not count if the last ping has shown that the peer is deaf.
//
// These signs count from their arrival, not from the time of our ping. So they last a fifth less, and a
// death shows as early as with fresh alone.
func (l *link) flows(now time.Time, within time.Duration) bool {
	within -= within / 5
	return now.Sub(l.confirmedAt) < within || now.Sub(l.readAt) < within && l.heardAt.Sub(l.confirmedAt) < within/2
}

// awaited reports whether the pace has changed so recently that the peer cannot be expected to follow it
// yet. If a handshake is under way, the peer may have to connect too.
func (l *link) awaited(now time.Time, within time.Duration) bool {
	if !l.up && l.answeredAt.After(l.pacedAt) {
		within *= hangUpAfter
	}
	return now.Sub(l.pacedAt) < within
}

// expire marks the peer as silent if it has confirmed nothing for too long. It reports whether it was up.
func (l *link) expire(now time.Time, suspectAfter time.Duration) (down bool) {
	if l.silent || l.pace == paceNone {
		return false
	}
	within := l.quietMax(now, suspectAfter) + l.allowance()
	if l.up && (l.fresh(now, within) || l.flows(now, within)) || l.awaited(now, within) {
		return false
	}
	l.floor, l.silent = l.seq, true
	return l.down()
}

// broken marks the peer as silent, because its connection was refused or reset. Confirmations of earlier
// pings no longer count.
func (l *link) broken() (down bool) {
	l.floor, l.confirmedAt, l.silent = l.seq, time.Time{}, l.pace != paceNone
	return l.down()
}

func (l *link) down() (wasUp bool) {
	l.provenAt = time.Time{}
	if !l.up {
		return false
	}
	l.up = false
	l.downs++
	return true
}

// changes returns the changes to report to the handler: a down, an up, or a down followed by an up. A
// removed peer is down.
func (l *link) changes(removed bool) (down, up bool) {
	isUp := l.up && !removed
	down = l.told.up && (!isUp || l.told.downs != l.downs)
	up = isUp && (down || !l.told.up)
	l.told = told{up: isUp, downs: l.downs}
	return down, up
}

// Liveness is what a node knows about the liveness of one other node. It has the rules of the
// transport, for callers that carry the pings in another way. It is not safe for concurrent use.
type Liveness struct{ link link }

// Ping is one liveness message.
type Ping struct{ ping ping }

// NewLiveness returns the state before any ping has arrived. boot is this node's boot number.
func NewLiveness(boot uint64) *Liveness { return &Liveness{link: newLink(boot)} }

// Next returns the ping to send now. clock is this node's clock, unix ms.
func (l *Liveness) Next(now time.Time, clock int64) Ping { return Ping{l.link.next(now, clock)} }

// Heard handles a ping of the other node. News reports what it has changed.
func (l *Liveness) Heard(now time.Time, p Ping, suspectAfter time.Duration) {
	l.link.heard(now, p.ping, suspectAfter)
}

// Expire marks the node as down if it was not heard, or has not confirmed a ping, for too long.
func (l *Liveness) Expire(now time.Time, suspectAfter time.Duration) {
	l.link.expire(now, suspectAfter)
}

// Broken marks the node as down, because its connection was refused or reset.
func (l *Liveness) Broken() { l.link.broken() }

// News returns the changes since the last call: the node went down, or it came up with the boot
// number returned, or first the one and then the other.
func (l *Liveness) News() (down, up bool, boot uint64) {
	down, up = l.link.changes(false)
	return down, up, l.link.boot
}

// Lateness is how much longer than usual the node may be quiet, because it was late recently.
func (l *Liveness) Lateness(now time.Time) time.Duration { return l.link.strain.lateness(now) }

// Up reports whether the node is up: we hear it, and it confirms that it hears us.
func (l *Liveness) Up() bool { return l.link.up }

// Clock returns the node's clock now, unix ms; ok is false if the node is not up.
func (l *Liveness) Clock(now time.Time) (ms int64, ok bool) {
	return l.link.clockNow(now), l.link.up && !l.link.clockAt.IsZero()
}

// PeerLiveness is what this node knows about a peer's liveness.
type PeerLiveness struct {
	Node raft.NodeID
	Up   bool   // heard, and confirmed to hear us, within SuspectAfter
	Boot uint64 // boot number in its last ping; 0: never heard
	// HeardAt is when its last ping arrived; zero: never.
	HeardAt time.Time
	// ProvenAt is when our latest ping that the peer has confirmed was sent; zero: none since
	// the connection last broke. If the peer promises something when it hears a ping, that promise
	// is not older than ProvenAt.
	ProvenAt time.Time
	RTT      time.Duration // -1: unknown
}
