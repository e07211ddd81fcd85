package transport

import (
	"math"
	"time"
)

// Limits of strain.
const (
	// strainStep is the most that a single delay adds. So one pause or one broken link hardly slows the
	// next failover, and delays that keep coming double the strain each time.
	strainStep = 100 * time.Millisecond
	strainMax  = 1500 * time.Millisecond
	// strainHalfLife is the time in which the strain halves if nothing is late.
	strainHalfLife = 5 * time.Second
	// strainFactor is how much longer than the recent delays a node waits, because the next may be worse.
	strainFactor = 3
)

// strain remembers by how much something was late recently: this process, or a peer's pings. It is pure.
type strain struct {
	peak time.Duration
	at   time.Time
	last delay
}

// delay says when something was late, and by how much.
type delay struct {
	at time.Time
	by time.Duration
}

// note records a delay. It ignores one that is not positive.
func (s *strain) note(now time.Time, late time.Duration) {
	if late > 0 {
		s.last = delay{now, late}
	}
	if level := s.level(now); late > level {
		s.peak, s.at = min(late, 2*level+strainStep, strainMax), now
	}
}

func (s *strain) level(now time.Time) time.Duration {
	halvings := float64(max(0, now.Sub(s.at))) / float64(strainHalfLife)
	if s.peak == 0 || halvings > 10 {
		return 0
	}
	return time.Duration(float64(s.peak) * math.Exp2(-halvings)).Truncate(time.Millisecond)
}

// lateness is what to add to a time limit.
func (s *strain) lateness(now time.Time) time.Duration { return strainFactor * s.level(now) }
