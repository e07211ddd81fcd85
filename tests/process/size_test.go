//go:build process && long

package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestManyKeys loads keys of 256 bytes into flotilla dev (1,000,000 with -soak). It restarts the process after kill -9
// and after SIGTERM, and all keys must survive. It logs how long each restart takes.
func TestManyKeys(t *testing.T) {
	r := rows{count: soakOrShort(1_000_000, 100_000), seed: 1}
	d := processes.BootstrapDev(t, 3, cluster.Shape{})
	begin := time.Now()
	r.load(t, d.RESP(0))
	t.Logf("%d keys of %d bytes loaded at %.0f a second", r.count, rowBytes, float64(r.count)/time.Since(begin).Seconds())
	for _, shutdown := range []struct {
		name string
		stop func()
	}{
		{"kill -9 right after the load", func() { d.Kill(0) }},
		{"SIGTERM", func() { d.Stop(0) }},
	} {
		shutdown.stop()
		begin := time.Now()
		d.Start(0)
		d.WaitReady(0)
		t.Logf("ready again %v after %s", time.Since(begin).Round(time.Millisecond), shutdown.name)
		// A node that is ready must have replayed its log.
		for i := range 3 {
			if lag := d.Metric(i, "flotilla_apply_lag_entries"); lag > 10 {
				t.Errorf("after %s node %d is ready with %.0f entries still to apply", shutdown.name, i+1, lag)
			}
		}
		if n, err := d.Redis(1).DBSize(t.Context()).Result(); err != nil || n != int64(r.count) {
			t.Errorf("after %s DBSIZE is %d, %v; want %d", shutdown.name, n, err, r.count)
		}
		r.check(t, d.RESP(2))
	}
}

// TestManyGroups runs thousands of groups (10,000 with -soak) on three nodes in one process. All must elect a leader,
// go to sleep and wake up. The time to start and the CPU usage while idle depend on the machine, so the test only
// reports them.
func TestManyGroups(t *testing.T) {
	groups := soakOrShort(10_000, 2_000)
	d := processes.NewDev(t, 3, cluster.Shape{Shards: 16384, Groups: groups})
	begin := time.Now()
	d.StartAll()
	d.WaitReady(0)
	t.Logf("ready after %v", time.Since(begin).Round(time.Millisecond))
	wait.NoError(t, func() error {
		withLeader := 0
		for _, g := range d.Status().Groups {
			if g.Id != 1 && g.LeaderNode != 0 && len(g.Replicas) == 3 {
				withLeader++
			}
		}
		if withLeader != groups {
			return fmt.Errorf("%d of %d groups have a leader", withLeader, groups)
		}
		return nil
	})
	wait.NoError(t, func() error {
		for i := range 3 {
			if awakeGroups := d.Metric(i, "flotilla_groups_awake"); awakeGroups > 0 {
				return fmt.Errorf("%.0f groups of node %d are awake", awakeGroups, i+1)
			}
		}
		return nil
	})
	// With 10,000 groups, leaders still move during the first periods.
	const period = 10 * time.Second
	for range soakOrShort(6, 1) {
		cpuBefore := cpuOf(t, d.Process(0))
		<-time.After(period)
		share := (cpuOf(t, d.Process(0)) - cpuBefore).Seconds() / period.Seconds()
		t.Logf("idle: %.1f %% of a core, %d MB resident", 100*share, rssOf(t, d.Process(0))>>20)
	}
	// Sleeping groups must wake up for a request.
	client := d.Redis(1)
	for i := range 1000 {
		ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
		err := client.Set(ctx, rowKey(i), "v", 0).Err()
		cancel()
		if err != nil {
			t.Fatalf("SET %s: %v", rowKey(i), err)
		}
	}
}

// cpuOf returns the CPU time that a process has used.
func cpuOf(t testing.TB, p *processes.Process) time.Duration {
	t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.Cmd.Process.Pid))
	if errors.Is(err, os.ErrNotExist) {
		t.Skip("SKIPPED: no /proc here")
	}
	if err != nil {
		t.Fatal(err)
	}
	// Fields 14 and 15 are utime and stime, in ticks of 10 ms. Field 2 is a name in parentheses and may contain
	// spaces, so count from its end.
	fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
	var ticks int64
	for _, field := range fields[11:13] {
		n, err := strconv.ParseInt(field, 10, 64)
		if err != nil {
			t.Fatalf("/proc/PID/stat: %v", err)
		}
		ticks += n
	}
	return time.Duration(ticks) * 10 * time.Millisecond
}

// rssOf returns the resident memory of a process in bytes.
func rssOf(t testing.TB, p *processes.Process) int64 {
	t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Cmd.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		var kb int64
		if _, err := fmt.Sscanf(line, "VmRSS: %d kB", &kb); err == nil {
			return kb << 10
		}
	}
	t.Fatal("/proc/PID/status has no VmRSS")
	return 0
}
