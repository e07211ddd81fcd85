//go:build process && long

package process

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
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

// restWithin is a generous deadline for a cluster to move all its data.
const restWithin = 20 * time.Minute

// foundInZones makes a cluster of three nodes in three zones with a plain flotilla init, so it owns its groups.
func foundInZones(t *testing.T, prepare func(*processes.Cluster), flags ...string) *processes.Cluster {
	c := processes.New(t, 0)
	addInZones(c, 3)
	if prepare != nil {
		prepare(c)
	}
	c.StartAll()
	c.Must(append([]string{"init", "--wait"}, flags...)...)
	c.Settle()
	return c
}

// addInZones adds nodes until there are so many.
func addInZones(c *processes.Cluster, nodes int) {
	for len(c.Nodes) < nodes {
		i := c.Add()
		c.Nodes[i].Zone = string("abc"[i%3])
	}
}

// unevenness returns how far the nodes that are up differ from their mean at most, in stored and in led bytes.
// It counts the bytes of the keys, not the stores' estimates.
func unevenness(s *flotillav1.ClusterStatus) (stored, led float64) {
	groups, all := make(map[uint64]float64), 0.0
	for _, shard := range s.Shards {
		groups[shard.Group] += float64(shard.Bytes)
		all += float64(shard.Bytes)
	}
	stores, leads := make(map[uint64]float64), make(map[uint64]float64)
	for _, g := range s.Groups {
		leads[g.LeaderNode] += groups[g.Id]
		for _, r := range g.Replicas {
			stores[r.NodeId] += groups[g.Id] / float64(s.Replicas)
		}
	}
	up := slices.DeleteFunc(slices.Clone(s.Nodes), func(n *flotillav1.NodeStatus) bool { return n.Node.State != "up" })
	for _, n := range up {
		mean := all / float64(len(up))
		stored, led = max(stored, math.Abs(stores[n.Node.Id]/mean-1)), max(led, math.Abs(leads[n.Node.Id]/mean-1))
	}
	return stored, led
}

// stillness finds out whether the planner is done.
type stillness struct {
	revision uint64
	since    time.Time // when the map got it
}

// check returns nil if the map has not changed for longer than the planner waits before it balances.
func (s *stillness) check(t *testing.T, c *processes.Cluster) error {
	pause(t.Context(), 2*time.Second)
	if m := c.Map(); m.Revision != s.revision {
		s.revision, s.since = m.Revision, time.Now()
	}
	if time.Since(s.since) < 35*time.Second {
		return errors.New("the map is still changing")
	}
	return c.Unsettled()
}

// awaitRest waits until the planner is done, and the nodes store and lead the same within 15 %.
func awaitRest(t *testing.T, c *processes.Cluster, after string) {
	t.Helper()
	began := time.Now()
	var still stillness
	wait.Within(t, restWithin, func() error {
		if err := still.check(t, c); err != nil {
			return err
		}
		s, err := c.Operator(0).GetStatus(t.Context(), &flotillav1.GetStatusRequest{Shards: true})
		if err != nil {
			return err
		}
		stored, led := unevenness(s)
		text := fmt.Sprintf("%d groups; stored bytes within %.0f %% of the mean, led bytes within %.0f %%", len(s.Groups)-1, 100*stored, 100*led)
		if !(stored <= 0.15 && led <= 0.15) {
			return errors.New(text)
		}
		t.Logf("%s: at rest after %v with %s", after, still.since.Sub(began).Round(time.Second), text)
		return nil
	})
}

// checkedLoad is a light load whose results are checked. Each worker increments a key of its own, and reads it.
type checkedLoad struct {
	requests, failures atomic.Int64
	firstFailure       atomic.Pointer[error]
}

func countAt(t *testing.T, c *processes.Cluster) *checkedLoad {
	ctx, stop := context.WithCancel(t.Context())
	var workers sync.WaitGroup
	t.Cleanup(func() { stop(); workers.Wait() })
	l, kv := new(checkedLoad), c.Client(0, 1, 2)
	for w := range 8 {
		workers.Go(func() {
			least, most := make(map[string]int64), make(map[string]int64)
			for i := 0; pause(ctx, 100*time.Millisecond); i++ {
				key := fmt.Sprint("counter:", w, ":", i%50)
				most[key]++
				if _, err := kv.Incr(ctx, key, 1); l.count(ctx, err) {
					least[key]++
				}
				item, err := kv.Get(ctx, key)
				if n, _ := strconv.ParseInt(string(item.Value), 10, 64); l.count(ctx, err) && (n < least[key] || n > most[key]) {
					t.Errorf("%s is %d after %d to %d increments", key, n, least[key], most[key])
					return
				}
			}
		})
	}
	return l
}

// count reports whether a request has succeeded.
func (l *checkedLoad) count(ctx context.Context, err error) bool {
	l.requests.Add(1)
	if err != nil && ctx.Err() == nil {
		l.failures.Add(1)
		l.firstFailure.CompareAndSwap(nil, &err)
	}
	return err == nil
}

// check looks at the requests since its last call.
func (l *checkedLoad) check(t *testing.T, during string, mayFail bool) {
	t.Helper()
	requests, failures, first := l.requests.Swap(0), l.failures.Swap(0), l.firstFailure.Swap(nil)
	t.Logf("%s: %d of %d requests failed", during, failures, requests)
	if first != nil && !mayFail {
		t.Errorf("the first: %v", *first)
	}
}

// TestFromThreeToManyNodes takes a cluster to 40 nodes and back, or to 6 without -soak.
func TestFromThreeToManyNodes(t *testing.T) {
	nodes, data := sized(40, 6), rows{count: sized(200_000, 20_000), seed: 1, starved: true}
	c := foundInZones(t, nil)
	data.load(t, c.RESP(0))
	load := countAt(t, c)
	step := func(name string, mayFail bool, do func()) {
		t.Helper()
		do()
		awaitRest(t, c, name)
		load.check(t, name, mayFail)
	}
	step(fmt.Sprint("3 to ", nodes, " nodes"), false, func() {
		addInZones(c, nodes)
		c.StartAll()
	})
	step("a zone lost and back", true, func() {
		for i := 2; i < nodes; i += 3 {
			c.Kill(i)
		}
		c.Settle()
		data.check(t, c.RESP(0))
		c.StartAll()
	})
	step("5 replicas", false, func() { c.Must("settings", "set", "replicas", "5", "--server", c.GRPC(0)) })
	step("3 replicas", false, func() { c.Must("settings", "set", "replicas", "3", "--server", c.GRPC(0)) })
	step("all killed and restarted", true, func() {
		c.KillAll()
		c.StartAll()
	})
	step(fmt.Sprint(nodes, " to 3 nodes"), false, func() {
		for _, n := range c.Nodes[3:] {
			c.Must("node", "drain", n.Name, "--server", c.GRPC(0))
		}
		for i := 3; i < nodes; i++ {
			if _, stderr, code := c.Begin("node", "drain", c.Nodes[i].Name, "--wait", "--server", c.GRPC(0)).Wait(restWithin); code != 0 {
				t.Fatal(stderr)
			}
			c.Stop(i)
			c.Must("node", "remove", c.Nodes[i].Name)
		}
	})
	data.check(t, c.RESP(1))
}

// TestSmallAndLargeDisks: three disks of 400 MB and three of 4 GB take 900 MB, and a drain to the small ones
// is refused.
func TestSmallAndLargeDisks(t *testing.T) {
	mountDisks := func(c *processes.Cluster, from int, bytes int64) {
		for _, n := range c.Nodes[from:] {
			n.DataDir = filepath.Join(memoryDisk(t, bytes), "data")
		}
	}
	c := foundInZones(t, func(c *processes.Cluster) { mountDisks(c, 0, 400e6) })
	addInZones(c, 6)
	mountDisks(c, 3, 4000e6)
	c.StartAll()
	wait.Within(t, restWithin, func() error {
		if groups := len(c.Map().Groups) - 1; groups < 6 {
			return fmt.Errorf("there are %d groups", groups)
		}
		return c.Unsettled()
	})
	kv, value := c.Client(), make([]byte, 100_000)
	for i := range 9_000 {
		fillRandom(value, i)
		if _, err := kv.Put(t.Context(), rowKey(i), value); err != nil {
			t.Fatalf("after %d MB: %v\n%s", i/10, err, c.Must("status"))
		}
	}
	t.Log(c.Must("node", "list"))
	wait.NoError(t, func() error { // when the sizes are reported
		if _, stderr, code := c.Run("node", "drain", "n4", "--dry-run"); code != 1 || !strings.Contains(stderr, "iB are missing") {
			return fmt.Errorf("the drain of a large node: exit %d: %s", code, stderr)
		}
		return nil
	})
	if _, stderr, code := c.Run("node", "drain", "n4"); code != 1 {
		t.Errorf("exit %d: %s", code, stderr)
	}
}
