package main

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestAnInterruptAbandonsAnEndlessSeed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		interrupt, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		abandoned := (&options{first: 1, workers: 2}).eachSeed(interrupt, func(seed uint64) {
			time.Sleep(stopGrace / 2)
			if seed == 2 {
				<-t.Context().Done()
			}
		})
		if !slices.Equal(abandoned, []uint64{2}) {
			t.Errorf("seeds %v were abandoned, want only seed 2", abandoned)
		}
	})
}
