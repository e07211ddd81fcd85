// Package backoff computes exponential retry delays. It has no clock and no random source, so pure code can use it.
package backoff

import (
	"cmp"
	"math"
	"time"
)

// Backoff is a delay that grows with each failure.
type Backoff struct {
	// First is the first delay, and Max is the longest one.
	First, Max time.Duration
	// Factor multiplies the delay after each failure. 0 means 2.
	Factor float64
}

// Delay returns the delay after the given number of earlier retries.
func (b Backoff) Delay(retries int) time.Duration {
	wait := float64(b.First) * math.Pow(cmp.Or(b.Factor, 2), float64(max(0, retries)))
	return time.Duration(min(wait, float64(b.Max)))
}

// Jittered is like Delay, but subtracts up to half at random, so that callers that failed together do not retry
// together.
func (b Backoff) Jittered(retries int, random uint64) time.Duration {
	half := b.Delay(retries) / 2
	return half + time.Duration(random%uint64(half+1))
}
