package moves

import (
	"slices"
	"time"
)

const (
	// longRoundTrip is the round-trip time from which a move keeps more bytes in flight on a link (a credit). On a faster
	// link, the gain would not be worth the delay for clients.
	longRoundTrip = 5 * time.Millisecond
	// probeInterval is the shortest time between two measurements of the links.
	probeInterval = 50 * time.Millisecond
	// sourceSamples is how many round trips to the source count. Older ones may be those of another leader.
	sourceSamples = 8
	// samplesMin is how many round trips must all be long. A single one may have waited for a busy node.
	samplesMin = 4
	// majorityIdleMax is the time without a measurement after which the earlier ones are dropped. The group may have
	// other members by then.
	majorityIdleMax = time.Minute

	// A response should take responseRoundTrips, because the link is idle for one of them. But it must end well before
	// the request times out, and soon after a pause begins.
	responseRoundTrips = 8
	responseTimeMax    = time.Second
	// A chunk should take chunkRoundTrips in the log. So a client's write waits for about one more round trip.
	chunkRoundTrips = 2
)

// links holds the round-trip times from the leader of a move's target group to the source's leader, and to a majority of its
// own group. They decide the size of the source's responses, and how many log entries with data (chunks) are in flight.
// Empty messages measure them, because the time of a transfer cannot tell a long link from a narrow one or a slow disk.
type links struct {
	// toSource has the latest round trips to the source.
	toSource []time.Duration
	// toMajority is shared by the imports of the group. It is nil if the importer belongs to no Importers.
	toMajority *majorityLink
	// probes counts the measurements in flight, and probeAt is the earliest time of the next ones.
	probes  int
	probeAt time.Time
}

// majorityLink describes the round trips from a leader to a majority of its group.
type majorityLink struct {
	// shortest is the only one that counts. The others include the queue that the windows themselves cause.
	shortest   time.Duration
	samples    int
	measuredAt time.Time
}

func (m *majorityLink) add(now time.Time, took time.Duration) {
	if m.samples == 0 || now.Sub(m.measuredAt) > majorityIdleMax {
		*m = majorityLink{shortest: took}
	}
	m.shortest = min(m.shortest, took)
	m.samples++
	m.measuredAt = now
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
	if len(l.toSource) < samplesMin || slices.Min(l.toSource) < longRoundTrip {
		return 0
	}
	return min(responseRoundTrips*slices.Min(l.toSource), responseTimeMax)
}

// chunkTime returns how long a chunk should be in the log, or 0 unless the majority is known to be far.
func (l *links) chunkTime() time.Duration {
	if m := l.toMajority; m == nil || m.samples < samplesMin || m.shortest < longRoundTrip {
		return 0
	}
	return chunkRoundTrips * l.toMajority.shortest
}

func (l *links) isAnyLong() bool { return l.responseTime() > 0 || l.chunkTime() > 0 }

// OnSourceProbed handles the echo that Action.Probe asks for. ok is true if the source's leader has responded.
func (v *Importer) OnSourceProbed(took time.Duration, ok bool) {
	l := &v.links
	l.probes--
	if ok {
		l.toSource = append(l.toSource, took)
		l.toSource = l.toSource[max(0, len(l.toSource)-sourceSamples):]
	}
}

// OnMajorityProbed handles the read index that Action.Probe asks for. ok is true if a majority has responded.
func (v *Importer) OnMajorityProbed(now time.Time, took time.Duration, ok bool) {
	l := &v.links
	l.probes--
	if ok && l.toMajority != nil {
		l.toMajority.add(now, took)
	}
}
