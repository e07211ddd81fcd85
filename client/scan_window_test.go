package client

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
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
		"a group is far from now on": {3, 333, far, 59},
	} {
		bubble.Test(t, func(t *testing.T) {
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
			w.observe(2, near, 0)
			for range slowPagesMax {
				w.observe(2, x.roundTrip, 0)
			}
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

func TestAScanAsksBusyNodesForOnePageAtATime(t *testing.T) {
	for millicores, want := range map[uint32]int{0: fakeShards, 1: 1} {
		loopback.Virtual(t, func(t *testing.T) {
			f, c, _ := newFilledCluster(t, 0)
			unanswered := make(map[uint64]bool)
			f.withLock(func() {
				f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
					if q.Ops[0].GetScan().Start != nil {
						unanswered[q.Shard] = true
						return nil, true
					}
					first := &flotillav1.Result{Pairs: []*flotillav1.KeyValue{{Key: []byte("a")}, {Key: []byte("aa")}}, Next: []byte("b")}
					return &flotillav1.Response{Results: []*flotillav1.Result{first}, ScanMillicores: millicores}, false
				}
			})
			for range c.Scan(contextWithTimeout(t, 50*time.Millisecond)) {
			}
			f.withLock(func() {
				if len(unanswered) != want {
					t.Errorf("with %d millicores, %d second pages were in flight, want %d", millicores, len(unanswered), want)
				}
			})
		})
	}
}
