package transport

import (
	"math"
	"time"
)

const (
	// One delay can raise the estimate to at most twice its value plus delayStep, and never above delayMax. So a single
	// pause or broken link hardly slows the next failover, while repeated delays raise the estimate quickly.
	delayStep = 100 * time.Millisecond
	delayMax  = 1500 * time.Millisecond
	// delayHalfLife is the time in which the estimate halves if there are no further delays.
	delayHalfLife = 5 * time.Second
	// delayFactor multiplies the estimate to give the extension of a timeout, because the next delay may be worse.
	delayFactor = 3
)

// delayEstimator tracks the recent delays of this process or of a peer's pings, as a peak that decays exponentially. It
// never reads a clock.
type delayEstimator struct {
	peak   time.Duration
	peakAt time.Time
	last   delay
}

// delay says when something was late, and by how much.
type delay struct {
	time     time.Time
	duration time.Duration
}

// record records a delay. It ignores one that is not positive.
func (s *delayEstimator) record(now time.Time, lateBy time.Duration) {
	if lateBy > 0 {
		s.last = delay{now, lateBy}
	}
	if current := s.estimate(now); lateBy > current {
		s.peak = min(lateBy, 2*current+delayStep, delayMax)
		s.peakAt = now
	}
}

func (s *delayEstimator) estimate(now time.Time) time.Duration {
	halvings := float64(max(0, now.Sub(s.peakAt))) / float64(delayHalfLife)
	if s.peak == 0 || halvings > 10 {
		return 0
	}
	return time.Duration(float64(s.peak) * math.Exp2(-halvings)).Truncate(time.Millisecond)
}

// lateness returns the amount by which timeouts should be extended.
func (s *delayEstimator) lateness(now time.Time) time.Duration { return delayFactor * s.estimate(now) }
