//go:build long

package multiraft

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestLongSeeds(t *testing.T)                          { TestSeeds(t) }
func TestLongStaleReadsStayWithinTheirBound(t *testing.T) { TestStaleReadsStayWithinTheirBound(t) }

// TestLongAFatGroupHoldsNobodyUp runs a group that writes without pause beside a group that writes little. They share
// connections, workers and disks. The small writes may wait for some of the data in flight, but must not starve.
func TestLongAFatGroupHoldsNobodyUp(t *testing.T) {
	const bulk, light = 2, 5
	const size, inFlightMax, enoughBytes = 100_000, 100, 10_000_000
	c := newCluster(t, 3, nil)
	c.group(bulk, 1, 2, 3)
	c.group(light, 1, 2, 3)
	c.mustPropose(bulk, "x")
	c.mustPropose(light, "x")
	wait.For(c.t, "one node leads both", func() bool { return c.leader(bulk) == c.leader(light) })
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	command := make([]byte, size)
	slots := make(chan struct{}, inFlightMax)
	var written atomic.Int64
	var writing sync.WaitGroup
	writing.Go(func() {
		for ctx.Err() == nil {
			leader := c.leading(bulk)
			// On a busy machine the group may lose its leader.
			if leader == nil {
				time.Sleep(time.Millisecond)
				continue
			}
			slots <- struct{}{}
			writing.Add(1)
			leader.host.Propose(bulk, command, func(r Result) {
				if r.Err == nil {
					written.Add(int64(len(command)))
				}
				<-slots
				writing.Done()
			})
		}
	})
	wait.For(c.t, "the bulk group has written enough", func() bool { return written.Load() > enoughBytes })
	began, before := time.Now(), written.Load()
	var longest time.Duration
	// The loop ends only if both groups make progress.
	for small := 0; small < 20 || written.Load()-before < enoughBytes; small++ {
		start := time.Now()
		c.mustPropose(light, "y")
		longest = max(longest, time.Since(start))
	}
	rate := float64(written.Load()-before) / time.Since(began).Seconds()
	stop()
	writing.Wait()
	t.Logf("beside bulk writes of %.1f MB/s, the small writes took up to %v", rate/1e6, longest)
}

// The property tests below run again with more cases, because only the Makefile's quick targets limit their number.

func TestLongCommandsComeBackAsTheyWent(t *testing.T) { TestCommandsComeBackAsTheyWent(t) }
func TestLongNoCutGoesBehindWhatIsDurableOrPinned(t *testing.T) {
	TestNoCutGoesBehindWhatIsDurableOrPinned(t)
}
func TestLongNoCoreWaitsForEver(t *testing.T) { TestNoCoreWaitsForEver(t) }
