package transport

import "time"

// pace is how often two nodes ping each other. The values are part of the wire format.
type pace uint32

const (
	paceNone pace = iota + 1
	paceSlow
	paceQuick
)

const (
	// slowPingFactor is the time between two slow pings, as a multiple of PingInterval.
	slowPingFactor = 10
	// askDuration is how long one call of Transport.Ask keeps the pings going.
	askDuration = 2 * time.Second
	// peerRequestTTL is how long the pace that a peer has requested stays in
	// effect after its last ping, if that peer is not up. If the peer returns, its
	// pings renew the request.
	peerRequestTTL = 5 * time.Second
)

// pacing is the part of a link that selects the pace. Each node requests a pace, and the faster one applies.
type pacing struct {
	// slowEvery is the time between two pings at paceSlow.
	slowEvery time.Duration

	// configuredPace is the pace that the pingPolicy has set for this peer.
	configuredPace pace
	// askedUntil is the time until which Transport.Ask raises our request to paceQuick.
	askedUntil time.Time
	// peerRequestedPace is the pace that the peer requests.
	peerRequestedPace pace

	// requestedPace is the pace that our pings request.
	requestedPace pace
	pace          pace
	// paceChangedAt is when pace last changed, or zero if it never has.
	paceChangedAt time.Time
}

// updatePace recomputes the pace, and reports whether a ping should be sent at once.
func (l *link) updatePace(now time.Time) (changed bool) {
	if !l.up && now.Sub(l.heardAt) > peerRequestTTL {
		l.peerRequestedPace = paceNone
	}
	requestedPace := l.configuredPace
	// A peer that is not up gets quick pings, because slow ones would take seconds to show that it is back.
	isSlowAndDown := requestedPace == paceSlow && !l.up
	if now.Before(l.askedUntil) || isSlowAndDown {
		requestedPace = paceQuick
	}
	nextPace := max(requestedPace, l.peerRequestedPace)
	changed = requestedPace != l.requestedPace || nextPace != l.pace
	l.requestedPace = requestedPace
	if nextPace != l.pace {
		if l.pace == paceNone {
			// Echoes of pings from before the idle period must not count as confirmations.
			l.staleSeq = l.seq
		}
		l.pace = nextPace
		l.paceChangedAt = now
		if nextPace == paceNone {
			l.resetIdle()
		}
	}
	return changed
}

// resetIdle clears the state that becomes stale when the pings stop.
func (l *link) resetIdle() {
	l.confirmedAt = time.Time{}
	l.markDown()
	l.silent = false
	l.diskFull = 0
	l.isWatcher = false
	l.delays = delayEstimator{}
}

// allowance returns the extra time that a peer gets to confirm a ping at the
// current pace. If our ping arrives just after the peer has sent its own, the
// confirmation comes only with the peer's next ping, so it can take two
// intervals. At paceQuick, SuspectAfter already covers that.
func (l *link) allowance() time.Duration {
	if l.pace == paceSlow {
		return l.slowEvery * 5 / 2
	}
	return 0
}
