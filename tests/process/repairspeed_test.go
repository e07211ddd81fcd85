//go:build process && long

package process

import (
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	verifyMiB        = flag.Int("verify-mib", 0, "run TestVerifySpeed, with a group of this size")
	verifyValueBytes = flag.Int("verify-value-bytes", 1024, "the size of the values in TestVerifySpeed")
)

// coreShareMax is the fraction of a core that background checks may use on a node with 100 GiB, at the default rate.
const coreShareMax = 0.02

// TestVerifySpeed measures flotilla verify and both kinds of repair, with one large group on three nodes. A flipped bit
// is patched in place, and a wrong value with valid checksums needs a snapshot.
func TestVerifySpeed(t *testing.T) {
	if *verifyMiB == 0 {
		t.Skip("SKIPPED: make run NAME=verify-speed runs it")
	}
	const group = 2
	c := processes.New(t, 3)
	// With more memory, the caches would hold the whole group.
	c.Adjust = func(_ int, line []string) []string { return append(line, "--memory", "512MiB") }
	c.Bootstrap(3, cluster.Shape{Groups: 1})
	c.SetSetting("verify-every", "off")
	c.SetSetting("balancing", "off")
	count := *verifyMiB << 20 / (len(rowKey(0)) + *verifyValueBytes)
	value := func(row int) []byte { return bitrot.Value(rowKey(row), *verifyValueBytes) }
	replicaContent{count: count, key: rowKey, value: func(row int) string { return string(value(row)) }}.load(t, c)
	// A restart empties the caches. It also frees leftover memory, which could hide later growth.
	restart := func(i int, whileStopped func()) {
		c.Stop(i)
		whileStopped()
		c.Start(i)
		c.Settle()
		waitIdle(t, c)
	}
	mustVerify := func() {
		if stdout, stderr, code := c.StartCommand("verify").Wait(time.Hour); code != 0 {
			t.Fatalf("flotilla verify exits with %d, want 0: %s%s", code, stdout, stderr)
		}
	}
	for i := range c.Nodes {
		restart(i, func() {})
	}

	cpu := measureNodes(t, c, "verify", mustVerify)
	share := cpu.Seconds() * (100 << 10) / float64(*verifyMiB) / (7 * 24 * time.Hour).Seconds()
	t.Logf("100 GiB in 7 days cost the busiest node %.3f %% of a core", 100*share)
	if share > coreShareMax {
		t.Errorf("background checks cost too much CPU, want at most %v %%", 100*coreShareMax)
	}

	const foundMessage, repairedMessage, snapshotMessage = "replica is damaged", "damaged replica has been repaired", "snapshot installed"
	victim := (c.Leader(group) + 1) % 3
	restart(victim, func() { bitrot.Flip(t, c.Nodes[victim].DataDir, value(count/2)) })
	kv := c.Client()
	measureNodes(t, c, "a read of a flipped bit, and the patch", func() {
		wait.For(t, "a read meets the damage", func() bool {
			if item, err := kv.Get(t.Context(), rowKey(count/2), client.Follower()); string(item.Value) != string(value(count/2)) {
				t.Fatalf("the damaged row is %.20q, %v", item.Value, err)
			}
			return c.Process(victim).HasPrinted(foundMessage)
		})
		c.Process(victim).WaitLine(repairedMessage, time.Hour)
	})
	if c.Process(victim).HasPrinted(snapshotMessage) {
		t.Error("the repair of one flipped bit needed a snapshot")
	}

	restart(victim, func() {
		bitrot.Edit(t, c.Nodes[victim].DataDir, group, bitrot.Replacing(string(value(count/3)), "wrong"))
	})
	verification := c.StartCommand("verify")
	c.Process(victim).WaitLine(foundMessage, time.Hour)
	verification.Kill()
	measureNodes(t, c, "the snapshot for "+c.Nodes[victim].Name, func() { c.Process(victim).WaitLine(repairedMessage, time.Hour) })
	c.Process(victim).WaitLine(snapshotMessage, wait.Deadline)
	c.Settle()
	mustVerify()
}

// measureNodes logs how long action takes, and the CPU and memory that each node uses meanwhile. It returns the CPU
// time of the busiest node.
func measureNodes(t *testing.T, c *processes.Cluster, description string, action func()) (cpuMax time.Duration) {
	t.Helper()
	var cpuBefore []time.Duration
	var residentBefore []int64
	for _, p := range processesOf(c) {
		// This resets the peak of the resident memory; see proc(5).
		if err := os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", p.Cmd.Process.Pid), []byte("5"), 0); err != nil {
			t.Fatal(err)
		}
		cpuBefore = append(cpuBefore, cpuOf(t, p))
		residentBefore = append(residentBefore, rssOf(t, p))
	}
	began := time.Now()
	action()
	t.Logf("%s: %.2f s with %d MiB", description, time.Since(began).Seconds(), *verifyMiB)
	for i, p := range processesOf(c) {
		used := cpuOf(t, p) - cpuBefore[i]
		cpuMax = max(cpuMax, used)
		t.Logf("  %s: %.2f s of CPU; %d MiB resident before, %d MiB at the peak", p.Name, used.Seconds(), residentBefore[i]>>20, statusBytes(p, "VmHWM")>>20)
	}
	return cpuMax
}
