package client

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestAScanKeepsToTheProcessorsThatNodesOffer(t *testing.T) {
	const near, far = 300 * time.Microsecond, 60 * time.Millisecond
	for name, x := range map[string]struct {
		nodes      int
		millicores uint32
		roundTrip  time.Duration
		want       int64
	}{
		"idle nodes":                 {3, 0, near, scanRequestsMax},
		"busy nodes on two cores":    {3, 333, near, 1},
		"busy nodes with eight each": {3, 4000, near, 12},
		"many busy nodes":            {200, 1000, near, scanRequestsMax},
		"a group in another zone":    {3, 333, far, 59},
	} {
		synctest.Test(t, func(t *testing.T) {
			w, proceed := scanWindow{nodeCount: x.nodes}, make(chan struct{})
			var running, done atomic.Int64
			for range 200 {
				w.start(func() {
					running.Add(1)
					<-proceed
					running.Add(-1)
					done.Add(1)
				})
			}
			w.observe(1, near, x.millicores)
			w.observe(1, time.Second, x.millicores) // One slow page says nothing about the network.
			w.observe(2, x.roundTrip, 0)
			for range scanRequestsMax {
				proceed <- struct{}{}
			}
			synctest.Wait()
			if got := running.Load(); got != x.want {
				t.Errorf("%s: %d requests are in flight, want %d", name, got, x.want)
			}
			close(proceed)
			if w.workers.Wait(); done.Load() != 200 {
				t.Errorf("%s: %d of 200 requests have run", name, done.Load())
			}
		})
	}
}
