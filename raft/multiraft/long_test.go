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

// These wrappers run two tests again with more seeds. A test gets more seeds if its name begins with TestLong.
func TestLongSeeds(t *testing.T)                          { TestSeeds(t) }
func TestLongStaleReadsStayWithinTheirBound(t *testing.T) { TestStaleReadsStayWithinTheirBound(t) }

// TestLongABulkWritingGroupDoesNotStarveOthers runs a group that writes without pause beside a group that writes
// little. They share connections, workers and disks. The small writes may wait for the data in flight, but must not
// starve. The test measures their wait in bytes that the other group writes meanwhile, which does not depend on the
// machine's speed.
func TestLongABulkWritingGroupDoesNotStarveOthers(t *testing.T) {
	const bulkGroup, lightGroup = 2, 5
	const commandBytes, inFlightMax, enoughBytes = 100_000, 100, 10_000_000
	c := newCluster(t, 3, nil)
	c.group(bulkGroup, 1, 2, 3)
	c.group(lightGroup, 1, 2, 3)
	c.mustPropose(bulkGroup, "x")
	c.mustPropose(lightGroup, "x")
	wait.For(c.t, "one node leads both", func() bool { return c.leader(bulkGroup) == c.leader(lightGroup) })
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	command := make([]byte, commandBytes)
	slots := make(chan struct{}, inFlightMax)
	var writtenBytes atomic.Int64
	var writers sync.WaitGroup
	writers.Go(func() {
		for ctx.Err() == nil {
			leader := c.currentLeader(bulkGroup)
			// On a busy machine the group may lose its leader.
			if leader == nil {
				time.Sleep(time.Millisecond)
				continue
			}
			slots <- struct{}{}
			writers.Add(1)
			leader.host.Propose(bulkGroup, command, func(r Result) {
				if r.Err == nil {
					writtenBytes.Add(int64(len(command)))
				}
				<-slots
				writers.Done()
			})
		}
	})
	wait.For(c.t, "the bulk group has written enough", func() bool { return writtenBytes.Load() > enoughBytes })
	testStart, bytesBefore := time.Now(), writtenBytes.Load()
	var longestWait time.Duration
	var waitedBytes []int64
	for len(waitedBytes) < 20 || writtenBytes.Load()-bytesBefore < enoughBytes {
		if time.Since(testStart) > wait.Deadline {
			t.Errorf("the groups made only %d small writes and %d bytes of large ones", len(waitedBytes), writtenBytes.Load()-bytesBefore)
			break
		}
		start, writtenAtStart := time.Now(), writtenBytes.Load()
		c.mustPropose(lightGroup, "y")
		longestWait = max(longestWait, time.Since(start))
		waitedBytes = append(waitedBytes, writtenBytes.Load()-writtenAtStart)
	}
	rate := float64(writtenBytes.Load()-bytesBefore) / time.Since(testStart).Seconds()
	stop()
	writers.Wait()
	// A small write can wait for the large writes in flight twice: on its way to the followers, and on the way back.
	// The limit applies to the median, because an election on a busy machine can delay a single write for longer.
	const waitedBytesMax = 2 * inFlightMax * commandBytes
	slices.Sort(waitedBytes)
	median := waitedBytes[len(waitedBytes)/2]
	t.Logf("beside bulk writes of %.1f MB/s, small writes took up to %v, and their median wait was %d bytes", rate/1e6, longestWait, median)
	if median > waitedBytesMax {
		t.Errorf("the median small write waited for %d bytes of large ones, want at most %d", median, waitedBytesMax)
	}
}

// The property tests below run again here, with more cases. Only the Makefile's quick targets limit the number of cases.

func TestLongCommandEntriesRoundTrip(t *testing.T) { TestCommandEntriesRoundTrip(t) }
func TestLongNoCutGoesBehindWhatIsDurableOrPinned(t *testing.T) {
	TestNoCutGoesBehindWhatIsDurableOrPinned(t)
}
func TestLongNoCoreWaitsForEver(t *testing.T) { TestNoCoreWaitsForEver(t) }
