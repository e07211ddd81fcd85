package routing

import "time"

// This file lets the router notice a dead node long before a request times out. The patience is how long the router waits
// for any message from a node. A node that owes a response or a connection, and sends nothing, passes three stages:
//
//	overdue  after its patience. It gets a probe, which a live node refuses at once.
//	silent   half a patience after the probe. The router looks for other leaders; see failover.go.
//	lost     lostAfter after the probe, but not before it is silent. Even the calls that need no leader leave it.
//
// The patience follows the node's recent response times, so a far or slow node is rarely overdue.

const (
	patienceMin = 100 * time.Millisecond
	patienceMax = time.Second
	// A raised patience shrinks by the elapsed time divided by patienceFade, that is, by 20 ms a second.
	patienceFade = 50
	// lostAfter is at least shardkv's abandonedAgeMin. From that age of a commit on, a former leader checks that its
	// callers still wait before it sends their messages.
	lostAfter = 400 * time.Millisecond
)

// silence measures for how long a node has kept the router waiting.
type silence struct {
	// since is when the wait began, or zero if none has begun since the last message.
	since time.Time
	// suspectedAt is when the router noticed that the node is overdue, or zero.
	suspectedAt time.Time
	// isBypassed is true if a call has left the node during this wait. Calls that have a choice then avoid the node.
	isBypassed bool

	// raisedPatience is the patience as of raisedAt.
	raisedPatience time.Duration
	raisedAt       time.Time
}

// begin starts a wait, unless one is in progress.
func (s *silence) begin(at time.Time) {
	if s.since.IsZero() {
		s.since = at
	}
}

// end records that the node has responded. The patience at most doubles, so that one outage does not delay the next
// failover.
func (s *silence) end(now time.Time) {
	if s.since.IsZero() {
		return
	}
	if wanted := 2 * now.Sub(s.since); wanted > patienceMin && wanted > s.patience() {
		s.raisedPatience = min(wanted, 2*s.patience(), patienceMax)
		s.raisedAt = now
	}
	s.reset()
}

// reset forgets the wait.
func (s *silence) reset() {
	s.since, s.suspectedAt, s.isBypassed = time.Time{}, time.Time{}, false
}

// patience returns how long the wait in progress may last before the node is overdue.
func (s *silence) patience() time.Duration {
	return max(s.raisedPatience-max(s.since.Sub(s.raisedAt), 0)/patienceFade, patienceMin)
}

func (s *silence) overdueAt() time.Time { return s.since.Add(s.patience()) }

func (s *silence) isOverdue(now time.Time) bool {
	return !s.since.IsZero() && !now.Before(s.overdueAt())
}

// suspect records that the node is overdue, and reports whether that is news. The later stages count from this call, so
// a pause of the router's own process does not make a node silent.
func (s *silence) suspect(now time.Time) (isNews bool) {
	if isNews = s.suspectedAt.IsZero(); isNews {
		s.suspectedAt = now
	}
	return isNews
}

func (s *silence) silentAt() time.Time { return s.suspectedAt.Add(s.patience() / 2) }

func (s *silence) lostAt() time.Time { return s.suspectedAt.Add(lostAfter) }
