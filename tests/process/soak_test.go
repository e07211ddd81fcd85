//go:build process && long

package process

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestSoak enforces these limits.
const (
	// soakGrowthMax limits the relative growth of resident memory after the warm-up.
	soakGrowthMax = 0.20
	// soakLogBytesMax limits the size of a node's log on disk.
	soakLogBytesMax = 2 << 30
)

// soakMemory is the nodes' --memory. Their caches must be full after the warm-up, because a cache that is still filling
// looks like a leak. Yet the nodes must stay far below their limit, which would hide a leak.
const soakMemory = "1GiB"

// soakExpiryMax is the longest TTL that TestSoak gives a key.
const soakExpiryMax = time.Minute

// TestSoak (make run NAME=load/soak) puts three nodes under full load from the Go client and from Redis clients, for
// the duration of -soak. No request may fail, memory usage must stay flat after the warm-up, and the log on disk must
// stay bounded.
func TestSoak(t *testing.T) {
	if *soak == 0 {
		t.Skip("SKIPPED: make run NAME=load/soak runs it")
	}
	c := processes.New(t, 3)
	c.Adjust = func(_ int, line []string) []string { return append(line, "--memory", soakMemory) }
	c.Bootstrap(3, cluster.Shape{})
	duration, warmUp := *soak, *soak/5 // the first fifth is the warm-up
	bench := c.StartCommand("bench", "--duration", duration.String(), "-o", "json",
		"--clients", "64", "--reads", "50", "--keys", "100000", "--value-size", "256", "--keep")
	ctx, stop := context.WithTimeout(t.Context(), duration)
	defer stop()
	waitRedisLoad := startRedisLoad(ctx, t, c)

	monitor := newUsageMonitor(t, c)
	monitor.run(ctx, max(duration/60, time.Second), duration/10)

	ops := waitRedisLoad()
	result := waitBench(t, bench, wait.Deadline)
	t.Logf("Go client: %d operations, %.0f/s, p99 %d us, max %d us, %d failed; Redis clients: %d operations",
		result.Ops, result.OpsPerS, result.P99us, result.MaxUs, result.Failed, ops)
	if result.Failed > 0 {
		t.Errorf("%d requests of the Go client failed", result.Failed)
	}
	for i := range c.Nodes {
		monitor.check(i, warmUp, duration/10)
	}
	for i := range c.Nodes {
		waitCaughtUp(t, c, i)
	}
	// Wait until all TTLs have passed. checkReplicasEqual reads the nodes one after another, so a key that expired in
	// between would make them differ.
	time.Sleep(soakExpiryMax + time.Second)
	checkReplicasEqual(t, c)
}

// startRedisLoad runs Redis clients that write, read, increment, expire and delete keys at every node until ctx ends. The
// returned function waits for them and returns the number of completed commands. A failed command fails the test.
func startRedisLoad(ctx context.Context, t *testing.T, c *processes.Cluster) (finish func() int64) {
	const clients, pipelineLength, keys = 6, 64, 50_000
	var running sync.WaitGroup
	var ops atomic.Int64
	for i := range clients {
		conn := dialRaw(t, c.RESP(i%len(c.Nodes)))
		random := rand.New(rand.NewPCG(1, uint64(i)))
		running.Go(func() {
			for ctx.Err() == nil {
				err := conn.sendPipelined(pipelineLength, func(int) []string { return randomCommand(random, keys) }, func(_ int, reply string) error {
					if strings.HasPrefix(reply, "-") {
						return errors.New(reply)
					}
					ops.Add(1)
					return nil
				})
				if err != nil {
					t.Errorf("a Redis client at node %d: %v", i%len(c.Nodes)+1, err)
					return
				}
			}
		})
	}
	return func() int64 {
		running.Wait()
		return ops.Load()
	}
}

// randomCommand returns a random command of the kind that caches and counters use.
func randomCommand(random *rand.Rand, keys int) []string {
	n := random.IntN(keys)
	key, value := fmt.Sprint("soak:", n), "v"+strings.Repeat(fmt.Sprintf("%08x", random.Uint32()), 32)
	switch random.IntN(10) {
	case 0, 1, 2:
		return []string{"SET", key, value}
	case 3:
		return []string{"SET", key, value, "PX", fmt.Sprint(1000 + random.IntN(20_000))}
	case 4:
		return []string{"INCR", fmt.Sprint("count:", n)}
	case 5:
		return []string{"DEL", key}
	case 6:
		return []string{"EXPIRE", fmt.Sprint("count:", n), fmt.Sprint(int(soakExpiryMax.Seconds()))}
	default:
		return []string{"GET", key}
	}
}

// usageMonitor samples the memory and disk usage of a cluster's nodes.
type usageMonitor struct {
	t       *testing.T
	c       *processes.Cluster
	start   time.Time
	samples []sample
}

// sample holds the usage of each node at one time.
type sample struct {
	elapsed time.Duration
	// These sizes are in bytes, and indexed by node.
	rss, log, state []int64
}

func newUsageMonitor(t *testing.T, c *processes.Cluster) *usageMonitor {
	return &usageMonitor{t: t, c: c, start: time.Now()}
}

// run takes a sample at each interval until ctx ends. It logs one row per printEvery.
func (w *usageMonitor) run(ctx context.Context, interval, printEvery time.Duration) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	w.t.Log("          MB resident: nodes 1 to 3    MB of log on disk      MB of data on disk")
	printedAt := time.Duration(0)
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		s := w.takeSample()
		w.samples = append(w.samples, s)
		if s.elapsed-printedAt >= printEvery-interval/2 {
			printedAt = s.elapsed
			w.t.Logf("%8s  %s  %s  %s", s.elapsed.Round(time.Second), megabytes(s.rss), megabytes(s.log), megabytes(s.state))
		}
	}
}

func megabytes(bytes []int64) string {
	var text strings.Builder
	for _, b := range bytes {
		fmt.Fprintf(&text, "%7d", b>>20)
	}
	return text.String()
}

func (w *usageMonitor) takeSample() sample {
	s := sample{elapsed: time.Since(w.start)}
	for i, node := range processesOf(w.c) {
		s.rss = append(s.rss, rssOf(w.t, node))
		s.log = append(s.log, diskUse(w.t, filepath.Join(w.c.Nodes[i].DataDir, "log")))
		s.state = append(s.state, diskUse(w.t, filepath.Join(w.c.Nodes[i].DataDir, "state")))
	}
	return s
}

// check compares a node's mean memory usage in the interval after the warm-up with that in the last interval. It also
// checks the peak size of the log.
func (w *usageMonitor) check(node int, warmUp, interval time.Duration) {
	w.t.Helper()
	end := w.samples[len(w.samples)-1].elapsed
	before := w.mean(node, warmUp, warmUp+interval)
	after := w.mean(node, end-interval, end)
	growth := float64(after)/float64(before) - 1
	logMax := int64(0)
	for _, s := range w.samples {
		logMax = max(logMax, s.log[node])
	}
	w.t.Logf("node %d: %d MB resident when warm, %d MB at the end (%+.1f %%); log at most %d MB", node+1, before>>20, after>>20, 100*growth, logMax>>20)
	if growth > soakGrowthMax {
		w.t.Errorf("the memory of node %d grew by %.0f %%, at most %.0f %% are allowed", node+1, 100*growth, 100*soakGrowthMax)
	}
	if logMax > soakLogBytesMax {
		w.t.Errorf("the log of node %d had %d MB, at most %d are allowed", node+1, logMax>>20, soakLogBytesMax>>20)
	}
}

// mean returns a node's mean resident memory between two times.
func (w *usageMonitor) mean(node int, from, to time.Duration) int64 {
	w.t.Helper()
	sum, n := int64(0), int64(0)
	for _, s := range w.samples {
		if s.elapsed >= from && s.elapsed <= to {
			sum += s.rss[node]
			n++
		}
	}
	if n == 0 {
		w.t.Fatalf("no samples between %s and %s", from, to)
	}
	return sum / n
}

// diskUse returns the total size of the files under dir. It ignores files that are deleted during the walk.
func diskUse(t *testing.T, dir string) (bytes int64) {
	t.Helper()
	err := filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil || entry.IsDir() {
			return err
		}
		info, err := entry.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		bytes += info.Size()
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return bytes
}
