package backoff

import (
	"math"
	"testing"
	"time"
)

func TestWaitsGrowToTheirLimit(t *testing.T) {
	b := Backoff{First: 10, Max: 1000}
	for retries, want := range map[int]time.Duration{-1: 10, 0: 10, 1: 20, 6: 640, 7: 1000, 64: 1000,
		math.MaxInt: 1000} {
		if got := b.Delay(retries); got != want {
			t.Errorf("after %d waits: %d, want %d", retries, got, want)
		}
	}
	if got := (Backoff{First: 100, Max: 1000, Factor: 1.5}).Delay(2); got != 225 {
		t.Errorf("the third delay with a factor of 1.5: got %d, want 225", got)
	}
}

func TestJitterTakesOffUpToHalf(t *testing.T) {
	for random, want := range map[uint64]time.Duration{0: 10, 10: 20, 11: 10} {
		if got := (Backoff{First: 10, Max: 1000}).Jittered(1 /* retries */, random); got != want {
			t.Errorf("with the random number %d: got %d, want %d", random, got, want)
		}
	}
}
