package transport

import "time"

// pace is how often two nodes ping each other. The values are part of the wire format.
type pace uint32

const (
	// paceUnspecified is sent by earlier versions, which always need paceQuick.
	paceUnspecified pace = iota
	paceNone
	paceSlow
	paceQuick
)

const (
	// slowPings is the time between two slow pings, as a multiple of PingInterval.
	slowPings = 10
	// askDuration is how long one call of Transport.Ask keeps the pings going.
	askDuration = 2 * time.Second
	// peerRequestTTL applies to a peer that is not up. It is the time after that peer's last ping for which the pace
	// that it requested stays in effect. If the peer returns, its pings renew the request.
	peerRequestTTL = 5 * time.Second
)

// pacing is the part of a link that selects the pace. Each node requests a pace, and the faster one applies.
type pacing struct {
	// slowEvery is the time between two pings at paceSlow.
	slowEvery time.Duration

	// configured is the pace that the pingPolicy has set for this peer.
	configured pace
	// askedUntil is the time until which Transport.Ask raises our request to paceQuick.
	askedUntil time.Time
	// peerRequested is the pace that the peer requests.
	peerRequested pace
	// legacy is true if the peer's last ping had paceUnspecified.
	legacy bool

	// requested is the pace that our pings request.
	requested pace
	pace      pace
	// paceChangedAt is when pace last changed, or zero if it never has.
	paceChangedAt time.Time
}

// updatePace recomputes the pace, and reports whether a ping should be sent at once.
func (l *link) updatePace(now time.Time) (changed bool) {
	if !l.up && now.Sub(l.heardAt) > peerRequestTTL {
		l.peerRequested = paceNone
	}
	requested := l.configured
	// A peer that is not up gets quick pings, because slow ones would take seconds to show that it is back.
	if now.Before(l.askedUntil) || requested == paceSlow && !l.up {
		requested = paceQuick
	}
	next := max(requested, l.peerRequested)
	changed = requested != l.requested || next != l.pace
	l.requested = requested
	if next != l.pace {
		if l.pace == paceNone {
			// Echoes of pings from before the idle period must not count as confirmations.
			l.staleSeq = l.seq
		}
		l.pace = next
		l.paceChangedAt = now
		if next == paceNone {
			l.resetIdle()
		}
	}
	return changed
}

// resetIdle clears the state that becomes stale when the pings stop.
func (l *link) resetIdle() {
	l.confirmedAt = time.Time{}
	l.down()
	l.silent = false
	l.diskFull = 0
	l.watches = false
	l.delays = delayEstimator{}
}

// allowance returns the extra time that a peer gets to confirm a ping at the current pace. If the pings of the two
// nodes cross, a confirmation takes two intervals.
func (l *link) allowance() time.Duration {
	if l.pace == paceSlow {
		return l.slowEvery * 5 / 2
	}
	return 0
}
