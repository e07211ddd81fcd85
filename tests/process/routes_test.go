//go:build process && long

package process

import (
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// BenchmarkFollowedRoutes measures the share of a core that the busiest of three idle nodes uses, without clients and with
// a thousand that follow the routes. Each of those has a connection to each node. An iteration lasts as long as the
// interval of their keepalive pings.
func BenchmarkFollowedRoutes(b *testing.B) {
	const clients, period, percentMax = 1000, 10 * time.Second, 5
	c := processes.Bootstrap(b, 3, cluster.Shape{})
	busiestPercent := func(d time.Duration) (percent float64) {
		var before []time.Duration
		for i := range c.Nodes {
			before = append(before, cpuOf(b, c.Process(i)))
		}
		time.Sleep(d)
		for i := range c.Nodes {
			percent = max(percent, 100*(cpuOf(b, c.Process(i))-before[i]).Seconds()/d.Seconds())
		}
		return percent
	}
	alone := busiestPercent(period)

	var loops sync.WaitGroup
	b.Cleanup(loops.Wait)
	// Only a few clients start at a time, so that the nodes are not overloaded.
	starting := make(chan struct{}, 16)
	for range clients {
		starting <- struct{}{}
		kv, noteStart := c.Client(), sync.OnceFunc(func() { <-starting })
		loops.Go(func() {
			for _, err := range kv.Routes(b.Context()) {
				noteStart()
				if err != nil && b.Context().Err() == nil {
					b.Error(err)
				}
			}
		})
	}
	for range cap(starting) {
		starting <- struct{}{}
	}
	sum := 0.0
	for b.Loop() {
		sum += busiestPercent(period)
	}
	followed := sum / float64(b.N)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(alone, "%core-alone")
	b.ReportMetric(followed, "%core-followed")
	if followed >= percentMax {
		b.Errorf("with %d clients that follow the routes, a node uses %.1f %% of a core; want less than %d %%", clients, followed, percentMax)
	}
}
