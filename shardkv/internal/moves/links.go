package moves

import (
	"slices"
	"time"
)

const (
	// longRoundTrip is the round trip from which a link gets a credit. On a shorter one, it would not speed the copy up
	// enough to pay for the delay of clients.
	longRoundTrip = 5 * time.Millisecond
	// probeInterval is the shortest time between two measurements of the links.
	probeInterval = 50 * time.Millisecond
	// sourceSamples is how many round trips to the source count. Older ones may be those of another leader.
	sourceSamples = 8

	// A response should take responseRoundTrips, because the link is idle for one of them. But it must end well before
	// the request times out, and soon after a pause begins.
	responseRoundTrips = 8
	responseTimeMax    = time.Second
	// A chunk should take chunkRoundTrips in the log. So a client's write waits for about one more round trip.
	chunkRoundTrips = 2
)

// links knows the round trips from the target's leader to the source's leader, and to a majority of its own group. They
// are measured with empty messages, because the time of a page cannot tell a long link from a narrow one or a slow disk.
type links struct {
	// toSource has the latest round trips to the source.
	toSource []time.Duration
	// toMajority is the shortest round trip so far, or 0. Later ones include the queue that the window itself causes.
	toMajority time.Duration
	// probes counts the measurements in flight, and probeAt is the earliest time of the next ones.
	probes  int
	probeAt time.Time
}

// takeProbe reports whether it is time to measure both links. If so, it expects the results.
func (l *links) takeProbe(now time.Time) bool {
	if l.probes > 0 || now.Before(l.probeAt) {
		return false
	}
	l.probes = 2
	l.probeAt = now.Add(probeInterval)
	return true
}

// responseTime returns how long a response should take, or 0 unless the source is known to be far.
func (l *links) responseTime() time.Duration {
	if len(l.toSource) == 0 || slices.Min(l.toSource) < longRoundTrip {
		return 0
	}
	return min(responseRoundTrips*slices.Min(l.toSource), responseTimeMax)
}

// chunkTime returns how long a chunk should be in the log, or 0 unless the majority is known to be far.
func (l *links) chunkTime() time.Duration {
	if l.toMajority < longRoundTrip {
		return 0
	}
	return chunkRoundTrips * l.toMajority
}

func (l *links) isAnyLong() bool { return l.responseTime() > 0 || l.chunkTime() > 0 }

// OnSourceProbed handles the first result of Action.Probe. ok is true if the source's leader has responded.
func (v *Importer) OnSourceProbed(took time.Duration, ok bool) {
	l := &v.links
	l.probes--
	if ok {
		l.toSource = append(l.toSource, took)
		l.toSource = l.toSource[max(0, len(l.toSource)-sourceSamples):]
	}
}

// OnMajorityProbed handles the second result of Action.Probe. ok is true if a majority has responded.
func (v *Importer) OnMajorityProbed(took time.Duration, ok bool) {
	l := &v.links
	l.probes--
	if ok && (l.toMajority == 0 || took < l.toMajority) {
		l.toMajority = max(took, 1)
	}
}
