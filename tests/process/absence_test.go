//go:build process && long

package process

import (
	"fmt"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestAwayUnderLoad kills a node with -9 and restarts it after a period of full load (60 s with -soak). The node must
// catch up from the log while the load continues. In the end, all replicas must be equal.
func TestAwayUnderLoad(t *testing.T) {
	absence, loadAfterReturn := soakOrShort(60*time.Second, 8*time.Second), soakOrShort(20*time.Second, 5*time.Second)
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	victim := c.BusiestNode()
	other := (victim + 1) % 3
	victimID := c.ID(victim)
	bench := c.StartCommand("bench", "--duration", (absence + loadAfterReturn).String(), "-o", "json",
		"--clients", "64", "--reads", "0", "--keys", "50000", "--value-size", "256", "--keep")
	waitApplied(t, c, 500)
	c.Kill(victim)
	<-time.After(absence)
	appliedElsewhere := c.Metric(other, "flotilla_entries_applied_total")

	restartedAt := time.Now()
	c.Start(victim)
	c.WaitReady(victim)
	readyTime := time.Since(restartedAt)
	// Under load, some entries are always in flight, so the status rarely shows a lag of zero. Accept a small lag.
	wait.NoError(t, func() error {
		if lag := lagOf(statusAt(t, c, other), victimID); lag < 0 || lag > 64 {
			return fmt.Errorf("the node that was away lags %d entries", lag)
		}
		return nil
	})
	catchUpTime := time.Since(restartedAt)
	result := waitBench(t, bench, absence+loadAfterReturn+wait.Deadline)
	if result.Failed > 0 {
		t.Errorf("%d of %d requests failed", result.Failed, result.Ops)
	}
	waitCaughtUp(t, c, victim)
	keys := checkReplicasEqual(t, c)
	if snapshots := c.Metric(victim, "flotilla_snapshots_installed_total"); snapshots != 0 {
		t.Errorf("the node installed %.0f snapshots, want it to catch up from the log", snapshots)
	}
	t.Logf("away for %s of load (%.0f entries applied elsewhere, %.0f writes/s): ready %s and caught up %s after its start; %d keys, equal on all nodes",
		absence, appliedElsewhere, result.OpsPerS, readyTime.Round(time.Millisecond), catchUpTime.Round(time.Millisecond), keys)
}

// TestAStoppedNodeCostsNoMemory suspends a node with its connections open, and writes a lot of data (1 GB with -soak).
// The other nodes must not buffer that data for it in memory. After it resumes, the node must catch up.
func TestAStoppedNodeCostsNoMemory(t *testing.T) {
	const (
		valueBytes = 8 << 10
		// Memtables, caches and uncollected garbage take about 430 MiB of memoryMax.
		memoryMax = 650 << 20
	)
	totalBytes := soakOrShort(float64(1<<30), float64(400<<20))
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	other := c.BusiestNode()
	// Suspend a node that leads fewer groups, because the test is about the memory of leaders.
	victim := (other + 1) % 3
	c.Process(victim).Signal(syscall.SIGSTOP)
	var ops int64
	for float64(ops*valueBytes) < totalBytes {
		bench := c.StartCommand("bench", "--server", c.GRPC(other), "--duration", "4s", "-o", "json",
			"--clients", "32", "--reads", "0", "--keys", "2000", "--value-size", strconv.Itoa(valueBytes))
		r := waitBench(t, bench, wait.Deadline)
		if r.Failed > 0 {
			t.Errorf("%d of %d requests failed", r.Failed, r.Ops)
		}
		ops += r.Ops
		for i := range c.Nodes {
			if i == victim {
				continue
			}
			if memory := c.Metric(i, "process_resident_memory_bytes"); memory > memoryMax {
				t.Fatalf("after %d MB a node takes %.0f MB", ops*valueBytes>>20, memory/(1<<20))
			}
		}
	}
	c.Process(victim).Signal(syscall.SIGCONT)
	waitCaughtUp(t, c, victim)
	t.Logf("%d MB were written; the others take %.0f MB", ops*valueBytes>>20, c.Metric(other, "process_resident_memory_bytes")/(1<<20))
}
