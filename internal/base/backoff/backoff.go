// Package backoff says how long to wait before something that has failed is tried again. It has no clock and no random
// source, so pure code can use it.
package backoff

import (
	"cmp"
	"math"
	"time"
)

// Backoff is a wait that grows with each failure.
type Backoff struct {
	First, Most time.Duration
	Factor      float64 // by which it grows; 0 means 2
}

// Wait returns the wait that follows so many earlier ones.
func (b Backoff) Wait(earlier int) time.Duration {
	wait := float64(b.First) * math.Pow(cmp.Or(b.Factor, 2), float64(max(0, earlier)))
	return time.Duration(min(wait, float64(b.Most)))
}

// Jittered is Wait with up to half taken off, so that those who failed together do not return together.
func (b Backoff) Jittered(earlier int, random uint64) time.Duration {
	half := b.Wait(earlier) / 2
	return half + time.Duration(random%uint64(half+1))
}
