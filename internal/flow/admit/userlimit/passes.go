package userlimit

import "time"

const (
	// passesMin is how many requests pass the waiting ones at once, even at a low rate. Many transactions or locks may
	// have been delayed.
	passesMin = 64
	// advanceCost limits TryTakeAhead to half of the rate, so that the waiting requests keep the other half.
	advanceCost = 2
	// A connection has sparesMax spare commands, which is enough for the handshake of any library. It gets one more
	// each second, for its pings.
	sparesMax       = 16
	sparesPerSecond = 1
)

// TryTakeForLaterStep lets a step of a transaction that holds locks skip the queue for its user's rate limit, a token
// bucket. A Seat is one connection of that user. The step may overdraw the bucket, but only by a second's worth of commands,
// and the rest is free. At most the charged commands may be given back.
//
// The node cannot tell whether the transaction has really begun at another node. But if it has, its first step has
// passed the rate there. So ok is false if there are more steps than all nodes together would have let through.
func (s *Seat) TryTakeForLaterStep(commands int) (charged int, ok bool) {
	t := &s.user.turns
	rate := t.lock()
	defer t.mu.Unlock()
	if rate == 0 {
		return 0, true
	}
	clusterRate := rate * max(int(s.user.limiter.nodes.Load()), 1)
	t.laterSteps.refill(time.Now(), clusterRate)
	if t.laterSteps.delay(1, max(clusterRate, passesMin), clusterRate) > 0 {
		return 0, false
	}
	t.laterSteps.take(1)
	return t.bucket.takeUpTo(commands, rate), true
}

// TryTakeAhead lets a request that keeps or releases a lock, and cannot wait, skip the queue. It is charged in full, so the
// queued requests wait longer. It also works for a connection beyond its user's limit of connections.
func (s *Seat) TryTakeAhead(commands int) bool {
	t := &s.user.turns
	rate := t.lock()
	defer t.mu.Unlock()
	if rate == 0 {
		return true
	}
	t.advances.refill(time.Now(), rate)
	if t.advances.delay(commands*advanceCost, max(rate, passesMin*advanceCost), rate) > 0 {
		return false
	}
	t.advances.take(commands * advanceCost)
	t.bucket.take(commands)
	return true
}

// TryTakeSpare reports whether a cheap command may run at once although the rate is used up. Libraries give up a
// connection whose handshake is slow, and then begin again.
//
// The command is not charged. Otherwise clients that time out and reconnect could use up the whole rate.
func (s *Seat) TryTakeSpare() bool {
	t := &s.user.turns
	t.mu.Lock()
	defer t.mu.Unlock()
	s.spares.refill(time.Now(), sparesPerSecond)
	if s.spares.delay(1, sparesMax, sparesPerSecond) > 0 {
		return false
	}
	s.spares.take(1)
	return true
}
