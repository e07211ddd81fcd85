package virtual

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
)

// elasticCluster is a cluster in three zones whose planner manages the number of groups. It has data, and a client that
// checks its own writes.
type elasticCluster struct {
	*nodetest.Cluster
	t      *testing.T
	values map[string][]byte
	stop   func()
}

func newElasticCluster(t *testing.T, c *nodetest.Cluster, shards, keys, valueBytes int) *elasticCluster {
	e := &elasticCluster{Cluster: c, t: t, values: make(map[string][]byte)}
	c.Adjust = func(_ int, o *node.Options) { o.Cores = 2 }
	for range 3 {
		e.addNode()
	}
	c.Bootstrap(3, cluster.Shape{Shards: shards})
	c.SetSetting("groups", "auto")
	kv := c.Client(0, 1, 2)
	e.fill(kv, keys, valueBytes)
	e.runClient(callInterval, func(ctx context.Context, i int) error {
		key, value := fmt.Sprint("counter", i%100), fmt.Sprint(i)
		_, putErr := kv.Put(ctx, key, []byte(value))
		item, getErr := kv.Get(ctx, key)
		if putErr != nil || getErr != nil || string(item.Value) != value {
			return fmt.Errorf("%s was set to %s (%v), and is %q (%v)", key, value, putErr, item.Value, getErr)
		}
		return nil
	})
	return e
}

// fill writes keys with random values, which checkValues reads.
func (e *elasticCluster) fill(kv *client.Client, keys, valueBytes int) {
	random := rand.NewChaCha8([32]byte{})
	for i := range keys {
		key, value := fmt.Sprint("key", i), make([]byte, valueBytes)
		random.Read(value)
		e.values[key] = value
		if _, err := kv.Put(e.t.Context(), key, value); err != nil {
			e.t.Fatal(err)
		}
	}
}

// runClient repeats a call until checkValues begins. The first error fails the test.
func (e *elasticCluster) runClient(interval time.Duration, call func(ctx context.Context, i int) error) {
	ctx, cancel := context.WithCancel(e.t.Context())
	var caller sync.WaitGroup
	e.stop = func() { cancel(); caller.Wait() }
	e.t.Cleanup(e.stop)
	caller.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			if err := call(ctx, i); err != nil && ctx.Err() == nil {
				e.t.Error(err)
				return
			}
			time.Sleep(interval)
		}
	})
}

func (e *elasticCluster) addNode() int {
	i := e.AddNode()
	e.Nodes[i].Zone = string("abc"[i%3])
	return i
}

func (e *elasticCluster) growTo(nodes int) {
	for len(e.Nodes) < nodes {
		e.Start(e.addNode())
	}
}

func (e *elasticCluster) changeCluster(r *flotillav1.ChangeClusterRequest) *flotillav1.ChangeClusterResponse {
	e.t.Helper()
	response, err := e.ClusterClient(0).ChangeCluster(e.t.Context(), r)
	if err != nil {
		e.t.Fatalf("%v: %v", r, err)
	}
	return response
}

// drainTo drains nodes until only the given number is left.
func (e *elasticCluster) drainTo(nodes int) {
	for i := nodes; i < len(e.Nodes); i++ {
		e.changeCluster(&flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_DrainNode{DrainNode: e.ID(i)}})
	}
}

// awaitEven waits until there are the given number of groups, and every live node stores and leads within 15 % of the
// mean number of shards.
func (e *elasticCluster) awaitEven(groups, replicas int) {
	e.t.Helper()
	wait.Within(e.t, 10*time.Minute, func() error {
		time.Sleep(time.Second) // poll slowly, because a status call costs more CPU than a virtual second
		s := e.Status()
		if len(s.Groups) != groups+1 {
			return fmt.Errorf("there are %d groups", len(s.Groups)-1)
		}
		shardsStored, shardsLed := make(map[uint64]float64), make(map[uint64]float64)
		for _, g := range s.Groups {
			shardsLed[g.LeaderNode] += float64(g.Shards)
			for _, r := range g.Replicas {
				shardsStored[r.NodeId] += float64(g.Shards) / float64(replicas)
			}
		}
		liveNodes := slices.DeleteFunc(s.Nodes, func(n *flotillav1.NodeStatus) bool { return n.Node.State != "up" })
		mean := float64(s.ShardsTotal) / float64(len(liveNodes))
		for _, n := range liveNodes {
			if id := n.Node.Id; math.Abs(shardsStored[id]/mean-1) > 0.15 || math.Abs(shardsLed[id]/mean-1) > 0.15 {
				return fmt.Errorf("node %d stores %.2f and leads %.2f of the mean", id, shardsStored[id]/mean, shardsLed[id]/mean)
			}
		}
		return e.CheckSettled()
	})
}

func (e *elasticCluster) checkValues() {
	e.t.Helper()
	e.stop()
	kv := e.Client(e.RunningNodes()...)
	for key, want := range e.values {
		if item, err := kv.Get(e.t.Context(), key); err != nil || string(item.Value) != string(want) {
			e.t.Fatalf("a read of %s returned a wrong value of %d bytes (error %v)", key, len(item.Value), err)
		}
	}
}

// TestJoiningNodesGetGroups checks that new nodes get groups without an operator's order, and that no request fails.
// It also checks the forecast of a dry run.
func TestJoiningNodesGetGroups(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		e := newElasticCluster(t, c, 64 /* shards */, 200 /* keys */, 5_000 /* valueBytes */)
		wait.For(t, "the status has the sizes", func() bool { return c.Status().Nodes[0].StoredBytes >= 200*5_000 })
		forecast := e.changeCluster(&flotillav1.ChangeClusterRequest{DryRun: true, AddNodes: []string{"a", "b", "c"}}).Foresight
		if n := forecast.Nodes; len(n) != 6 || forecast.CopiedBytes < 3*n[5].BytesAfter || 3*n[5].BytesAfter < n[0].BytesBefore {
			t.Errorf("%d bytes would be copied, and the nodes would store %v; want six nodes with similar shares", forecast.CopiedBytes, n)
		}
		e.growTo(6)
		e.awaitEven(6 /* groups */, 3 /* replicas */)
		e.checkValues()
		if response := e.changeCluster(&flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_AddGroups{AddGroups: 1}}); !response.GroupsFixed {
			t.Errorf("a request to add a group returned %v, want GroupsFixed", response)
		}
	})
}

// TestSettingsAtAnyNode changes settings through any node. They must survive a restart of all nodes, and an invalid
// value must get an error that says why.
func TestSettingsAtAnyNode(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Nodes[c.AddNode()].Zone = "east"
		c.Bootstrap(3, cluster.Shape{Groups: 2})
		set := func(node int, name, value string) error {
			_, err := flotillav1.NewSettingsClient(c.Conn(node)).SetSetting(t.Context(), &flotillav1.SetSettingRequest{Name: name, Value: value})
			return err
		}
		// Each case has the name of a setting, a value, and a part of the expected error.
		for i, invalid := range [][3]string{
			{"shards", "16", "the settings are replicas, groups"}, {"replicas", "three", "want an odd number"}, {"replicas", "5", "add nodes first"},
			{"groups", "8", "want auto or fixed"}, {"copy-rate", "0", "want a size"}, {"replace-after", "-1h", "want 1s to"},
			{"balancing", "", "want on or off"}, {"leader-zone", "west", "no node is in zone"},
			{"copy-min-rate", "0", "want a size"}, {"copy-min-rate", "1KiB", "want 64KiB to"}, {"copy-min-rate", "2TiB", "want 64KiB to"},
		} {
			if err := set(i%3, invalid[0], invalid[1]); err == nil || !strings.Contains(err.Error(), invalid[2]) {
				t.Errorf("setting %s to %q returned %v, want an error with %q", invalid[0], invalid[1], err, invalid[2])
			}
		}
		wait.For(t, "the status advises more groups", func() bool {
			s, err := c.StatusAt(2)
			return err == nil && len(s.Advice) == 1 && strings.Contains(s.Advice[0], "settings set groups auto")
		})
		for i, s := range [][2]string{
			{"copy-rate", "1.5 mib/s"}, {"replace-after", "90m"}, {"balancing", "OFF"}, {"leader-zone", "east"},
			{"copy-min-rate", "OFF"}, {"copy-min-rate", "20MiB/s"},
		} {
			if err := set(i%3, s[0], s[1]); err != nil {
				t.Fatal(err)
			}
		}
		ledInEast := func(replicas int) bool {
			return !slices.ContainsFunc(c.Status().Groups[1:], func(g *flotillav1.GroupStatus) bool {
				return len(g.Replicas) != replicas || g.LeaderNode != c.ID(0)
			})
		}
		wait.For(t, "the groups are led in zone east", func() bool { return ledInEast(3) })
		c.SetSetting("replicas", "1")
		wait.For(t, "the groups have one replica, in zone east", func() bool { return ledInEast(1) })
		for i := range 3 {
			c.Kill(i)
		}
		for i := range 3 {
			c.Start(i)
		}
		c.Settle()
		response, err := flotillav1.NewSettingsClient(c.Conn(1)).GetSettings(t.Context(), new(flotillav1.GetSettingsRequest))
		var values []string
		for _, s := range response.GetSettings() {
			values = append(values, s.Value)
		}
		if got, want := strings.Join(values, " "), "1 fixed 1536KiB 20MiB 1h30m0s off east off mymaster 7d none gxKE"; got != want || err != nil {
			t.Errorf("the settings are %q, want %q: %v", got, want, err)
		}
	})
}
