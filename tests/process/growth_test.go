//go:build process && long

package process

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// rebalanceDeadline is a generous deadline for a cluster to move all its data.
const rebalanceDeadline = 20 * time.Minute

// bootstrapInZones creates a cluster of three nodes in three zones. It runs flotilla init without a number of groups, so
// the planner manages the groups.
func bootstrapInZones(t *testing.T, prepare func(*processes.Cluster), flags ...string) *processes.Cluster {
	c := processes.New(t, 0)
	addInZones(c, 3)
	if prepare != nil {
		prepare(c)
	}
	c.StartAll()
	c.MustRun(append([]string{"init", "--wait"}, flags...)...)
	c.Settle()
	return c
}

// addInZones adds nodes across three zones until the cluster has the given number.
func addInZones(c *processes.Cluster, nodes int) {
	for len(c.Nodes) < nodes {
		i := c.AddNode()
		c.Nodes[i].Zone = string("abc"[i%3])
	}
}

// pretendOwnMachines makes the planner count one whole core for each node, by giving each an address of its own. Nodes that
// share a busy machine are all hot, and the bytes that they lead then stop counting; see "Data size" in
// docs/internals/coordinator.md. Call it after adding nodes, and before they start.
func pretendOwnMachines(c *processes.Cluster) {
	// Other systems have only one loopback address by default.
	if runtime.GOOS != "linux" {
		return
	}
	for i, n := range c.Nodes {
		n.Host = fmt.Sprint("127.0.0.", i+1)
	}
	c.Adjust = func(_ int, line []string) []string { return append(line, "--cores", "1") }
}

// imbalance returns the largest relative deviation of any live node from the mean. It does so for the bytes that a node
// stores, and for the bytes in the groups that it leads. It counts the bytes of the keys, not the stores' estimates.
func imbalance(s *flotillav1.ClusterStatus) (storedDeviation, ledDeviation float64) {
	groupBytes, totalBytes := make(map[uint64]float64), 0.0
	for _, shard := range s.Shards {
		groupBytes[shard.Group] += float64(shard.Bytes)
		totalBytes += float64(shard.Bytes)
	}
	storedBytes, ledBytes := make(map[uint64]float64), make(map[uint64]float64)
	for _, g := range s.Groups {
		ledBytes[g.LeaderNode] += groupBytes[g.Id]
		for _, r := range g.Replicas {
			storedBytes[r.NodeId] += groupBytes[g.Id] / float64(s.Replicas)
		}
	}
	liveNodes := slices.DeleteFunc(slices.Clone(s.Nodes), func(n *flotillav1.NodeStatus) bool { return n.Node.State != "up" })
	for _, n := range liveNodes {
		mean := totalBytes / float64(len(liveNodes))
		storedDeviation, ledDeviation = max(storedDeviation, math.Abs(storedBytes[n.Node.Id]/mean-1)), max(ledDeviation, math.Abs(ledBytes[n.Node.Id]/mean-1))
	}
	return storedDeviation, ledDeviation
}

// quiescence detects when the planner has finished, by watching the revision of the shard map.
type quiescence struct {
	revision uint64
	// since is when revision was first seen.
	since time.Time
}

// check returns nil once the shard map has been stable for longer than the planner's delay before it balances.
func (s *quiescence) check(t *testing.T, c *processes.Cluster) error {
	pause(t.Context(), 2*time.Second)
	if m := c.Map(); m.Revision != s.revision {
		s.revision, s.since = m.Revision, time.Now()
	}
	if time.Since(s.since) < 35*time.Second {
		return errors.New("the map is still changing")
	}
	return c.CheckSettled()
}

// waitBalanced waits until the planner has finished, and both results of imbalance are at most 15 %.
func waitBalanced(t *testing.T, c *processes.Cluster, change string) {
	t.Helper()
	began := time.Now()
	var planner quiescence
	wait.Within(t, rebalanceDeadline, func() error {
		if err := planner.check(t, c); err != nil {
			return err
		}
		s, err := c.ClusterClient(0).GetStatus(t.Context(), &flotillav1.GetStatusRequest{Shards: true})
		if err != nil {
			return err
		}
		storedDeviation, ledDeviation := imbalance(s)
		text := fmt.Sprintf("%d groups; stored bytes within %.0f %% of the mean, led bytes within %.0f %%", len(s.Groups)-1, 100*storedDeviation, 100*ledDeviation)
		if !(storedDeviation <= 0.15 && ledDeviation <= 0.15) {
			return errors.New(text)
		}
		t.Logf("%s: at rest after %v with %s", change, planner.since.Sub(began).Round(time.Second), text)
		return nil
	})
}

// checkedLoad is a light load whose results are checked. Each worker increments a key of its own, and reads it.
type checkedLoad struct {
	requests, failures atomic.Int64
	firstFailure       atomic.Pointer[error]
}

func startCheckedLoad(t *testing.T, c *processes.Cluster) *checkedLoad {
	ctx, stop := context.WithCancel(t.Context())
	var workers sync.WaitGroup
	t.Cleanup(func() { stop(); workers.Wait() })
	l, kv := new(checkedLoad), c.Client(0, 1, 2)
	for w := range 8 {
		workers.Go(func() {
			acked, attempted := make(map[string]int64), make(map[string]int64)
			for i := 0; pause(ctx, 100*time.Millisecond); i++ {
				key := fmt.Sprint("counter:", w, ":", i%50)
				attempted[key]++
				if _, err := kv.Incr(ctx, key, 1); l.record(ctx, err) {
					acked[key]++
				}
				item, err := kv.Get(ctx, key)
				if n, _ := strconv.ParseInt(string(item.Value), 10, 64); l.record(ctx, err) && (n < acked[key] || n > attempted[key]) {
					t.Errorf("%s is %d after %d to %d increments", key, n, acked[key], attempted[key])
					return
				}
			}
		})
	}
	return l
}

// record records the result of a request, and reports whether it succeeded.
func (l *checkedLoad) record(ctx context.Context, err error) bool {
	l.requests.Add(1)
	if err != nil && ctx.Err() == nil {
		l.failures.Add(1)
		l.firstFailure.CompareAndSwap(nil, &err)
	}
	return err == nil
}

// check logs the requests since its last call. Unless mayFail is set, it fails the test if any of them failed.
func (l *checkedLoad) check(t *testing.T, phase string, mayFail bool) {
	t.Helper()
	requests, failures, firstErr := l.requests.Swap(0), l.failures.Swap(0), l.firstFailure.Swap(nil)
	t.Logf("%s: %d of %d requests failed", phase, failures, requests)
	if firstErr != nil && !mayFail {
		t.Errorf("first failed request: %v", *firstErr)
	}
}

// TestFromThreeToManyNodes grows a cluster to 40 nodes (6 without -soak) and shrinks it again.
func TestFromThreeToManyNodes(t *testing.T) {
	nodes, data := soakOrShort(40, 6), rows{count: soakOrShort(200_000, 20_000), seed: 1, isStarved: true}
	c := bootstrapInZones(t, pretendOwnMachines)
	data.load(t, c.RESP(0))
	load := startCheckedLoad(t, c)
	step := func(name string, mayFail bool, action func()) {
		t.Helper()
		action()
		waitBalanced(t, c, name)
		load.check(t, name, mayFail)
	}
	step(fmt.Sprint("3 to ", nodes, " nodes"), false /* mayFail */, func() {
		addInZones(c, nodes)
		pretendOwnMachines(c)
		c.StartAll()
	})
	step("a zone lost and back", true /* mayFail */, func() {
		for i := 2; i < nodes; i += 3 {
			c.Kill(i)
		}
		c.Settle()
		data.check(t, c.RESP(0))
		c.StartAll()
	})
	step("5 replicas", false /* mayFail */, func() { c.MustRun("settings", "set", "replicas", "5", "--server", c.GRPC(0)) })
	step("3 replicas", false /* mayFail */, func() { c.MustRun("settings", "set", "replicas", "3", "--server", c.GRPC(0)) })
	step("all killed and restarted", true /* mayFail */, func() {
		c.KillAll()
		c.StartAll()
	})
	step(fmt.Sprint(nodes, " to 3 nodes"), false /* mayFail */, func() {
		for _, n := range c.Nodes[3:] {
			c.MustRun("node", "drain", n.Name, "--server", c.GRPC(0))
		}
		for i := 3; i < nodes; i++ {
			if _, stderr, code := c.StartCommand("node", "drain", c.Nodes[i].Name, "--wait", "--server", c.GRPC(0)).Wait(rebalanceDeadline); code != 0 {
				t.Fatal(stderr)
			}
			c.Stop(i)
			c.MustRun("node", "remove", c.Nodes[i].Name)
		}
	})
	data.check(t, c.RESP(1))
}

// TestSmallAndLargeDisks checks that three disks of 400 MB and three of 4 GB can hold 900 MB of data. It also checks
// that a drain is refused if the data would not fit on the small disks.
func TestSmallAndLargeDisks(t *testing.T) {
	mountDisks := func(c *processes.Cluster, firstNode int, bytes int64) {
		for _, n := range c.Nodes[firstNode:] {
			n.DataDir = filepath.Join(memoryDisk(t, bytes), "data")
		}
	}
	c := bootstrapInZones(t, func(c *processes.Cluster) { mountDisks(c, 0 /* firstNode */, 400e6) })
	addInZones(c, 6)
	mountDisks(c, 3 /* firstNode */, 4000e6)
	c.StartAll()
	wait.Within(t, rebalanceDeadline, func() error {
		if groups := len(c.Map().Groups) - 1; groups < 6 {
			return fmt.Errorf("there are %d groups", groups)
		}
		return c.CheckSettled()
	})
	kv, value := c.Client(), make([]byte, 100_000)
	for i := range 9_000 {
		fillRandom(value, i)
		if _, err := kv.Put(t.Context(), rowKey(i), value); err != nil {
			t.Fatalf("after %d MB: %v\n%s", i/10, err, c.MustRun("status"))
		}
	}
	t.Log(c.MustRun("node", "list"))
	// The drain is refused only after the nodes have reported their sizes.
	wait.NoError(t, func() error {
		if _, stderr, code := c.Run("node", "drain", "n4", "--dry-run"); code != 1 || !strings.Contains(stderr, "iB are missing") {
			return fmt.Errorf("the drain of a large node: exit %d: %s", code, stderr)
		}
		return nil
	})
	if _, stderr, code := c.Run("node", "drain", "n4"); code != 1 {
		t.Errorf("the drain of a large node: exit %d, want a refusal: %s", code, stderr)
	}
}
