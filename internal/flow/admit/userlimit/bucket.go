package userlimit

import (
	"math"
	"time"
)

// bucket is a token bucket. A token stands for one command. The zero value is full.
type bucket struct {
	// missing is the number of tokens that the bucket lacks to be full. It exceeds the capacity while there is a debt.
	missing    float64
	refilledAt time.Time
}

// refill adds the tokens for the time since the last call.
func (b *bucket) refill(now time.Time, rate int) {
	b.missing = max(b.missing-now.Sub(b.refilledAt).Seconds()*float64(rate), 0)
	b.refilledAt = now
}

// delay returns how long it takes until the bucket has the tokens for a cost, or is full.
func (b *bucket) delay(cost, capacity, rate int) time.Duration {
	lacking := b.missing - float64(max(capacity-cost, 0))
	return time.Duration(math.Ceil(min(max(lacking, 0)/float64(rate), time.Hour.Seconds()) * float64(time.Second)))
}

// take removes tokens, even if that leaves a debt.
func (b *bucket) take(tokens int) { b.missing += float64(tokens) }

// takeUpTo is like take, but forgives what would make the bucket lack more than missingMax tokens. It returns
// how many it has taken.
func (b *bucket) takeUpTo(tokens, missingMax int) (taken int) {
	taken = max(min(tokens, int(float64(missingMax)-b.missing)), 0)
	b.take(taken)
	return taken
}

func (b *bucket) giveBack(tokens int) { b.missing = max(b.missing-float64(tokens), 0) }
