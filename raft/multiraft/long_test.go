//go:build long

package multiraft

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestLongSeeds(t *testing.T)                          { TestSeeds(t) }
func TestLongStaleReadsStayWithinTheirBound(t *testing.T) { TestStaleReadsStayWithinTheirBound(t) }

// TestLongABulkWritingGroupDoesNotStarveOthers runs a group that writes without pause beside a group that writes
// little. They share connections, workers and disks. The small writes may wait for the data in flight, but must not
// starve. The test measures their wait in bytes that the other group writes meanwhile, which does not depend on the
// machine's speed.
func TestLongABulkWritingGroupDoesNotStarveOthers(t *testing.T) {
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
	var waitedBytes []int64
	for len(waitedBytes) < 20 || written.Load()-before < enoughBytes {
		if time.Since(began) > wait.Deadline {
			t.Errorf("the groups made only %d small writes and %d bytes of large ones", len(waitedBytes), written.Load()-before)
			break
		}
		start, writtenAtStart := time.Now(), written.Load()
		c.mustPropose(light, "y")
		longest = max(longest, time.Since(start))
		waitedBytes = append(waitedBytes, written.Load()-writtenAtStart)
	}
	rate := float64(written.Load()-before) / time.Since(began).Seconds()
	stop()
	writing.Wait()
	// A small write can wait for the large writes in flight twice: on its way to the followers, and on the way back.
	// The limit applies to the median, because an election on a busy machine can delay a single write for longer.
	const waitedBytesMax = 2 * inFlightMax * size
	slices.Sort(waitedBytes)
	median := waitedBytes[len(waitedBytes)/2]
	t.Logf("beside bulk writes of %.1f MB/s, small writes took up to %v, and their median wait was %d bytes", rate/1e6, longest, median)
	if median > waitedBytesMax {
		t.Errorf("the median small write waited for %d bytes of large ones, want at most %d", median, waitedBytesMax)
	}
}

// The property tests below run again with more cases, because only the Makefile's quick targets limit their number.

func TestLongCommandsComeBackAsTheyWent(t *testing.T) { TestCommandsComeBackAsTheyWent(t) }
func TestLongNoCutGoesBehindWhatIsDurableOrPinned(t *testing.T) {
	TestNoCutGoesBehindWhatIsDurableOrPinned(t)
}
func TestLongNoCoreWaitsForEver(t *testing.T) { TestNoCoreWaitsForEver(t) }
