package virtual

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
)

// The files anyhistory_*.go draw a cluster, and a history of orders and failures. They check four properties:
//
//   - The cluster comes to rest. Its goals are reached, or the status warns of an obstacle that is really there. Once the
//     obstacles are gone, the goals are reached.
//   - The log refuses no operation of the planner as invalid.
//   - No group has fewer good copies than the failures explain, and no acknowledged write is lost.
//   - An order that is taken back costs little more than undoing what was done.
//
// A seed determines the draws, but not the scheduling of goroutines. So a failure may need several runs to recur.

func TestOrdersInAnyHistory(t *testing.T) {
	t.Parallel()
	runHistory(t, 1, historySize{replicas: 3, nodesMax: 6, events: 12})
}

type historySize struct {
	// replicas is the number with which the cluster begins. Orders may change it.
	replicas int
	// nodesMax limits the nodes that join during the events.
	nodesMax int
	events   int
}

func runHistory(t *testing.T, seed uint64, size historySize) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		h := newAnyHistory(t, c, seed, size)
		for range size.events {
			h.drawEvent()
			h.pass(pickOne(h.random, 0, 0, 100*time.Millisecond, time.Second, 2*time.Second, 5*time.Second, 15*time.Second))
		}
		h.endEvents()
		if h.random.IntN(2) == 0 {
			h.obstruct()
		}
		h.awaitRest()
		if h.removeObstacles() {
			h.awaitRest()
		}
		h.checkTakingBack()
		h.checkValues()
	})
}

// anyHistory is a cluster, and what the test has done to it.
type anyHistory struct {
	*elasticCluster
	random  *rand.Rand
	size    historySize
	beganAt time.Time
	// zones are drawn from for each new node. A zone that is listed twice gets more nodes.
	zones []string
	// machines has an entry for each of Cluster.Nodes.
	machines []*drawnMachine
	// wipedNodes has the IDs of the nodes whose disks are lost.
	wipedNodes map[uint64]bool
	given      []drawnOrder
	// latest is the newest shard map that a node has shown, and has been so since changedAt.
	latest    *v1.ShardMap
	changedAt time.Time
	copies    copyWatch
}

// drawnMachine is the surroundings of a node.
type drawnMachine struct {
	cores int
	disk  *drawnDisk
	// changedAt is when the node last started or stopped.
	changedAt time.Time
	// restartAt is zero if the node runs, or is lost for good.
	restartAt time.Time
}

// drawnDisk reports a size of its own. The test's data is too small to count, so only another program can fill it.
type drawnDisk struct {
	vfs.FS
	totalBytes uint64
	isFull     atomic.Bool
}

func (d *drawnDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	free := d.totalBytes * 9 / 10
	if d.isFull.Load() {
		free = 256 << 20 // half of the reserve
	}
	return vfs.DiskUsage{AvailBytes: free, TotalBytes: d.totalBytes, UsedBytes: d.totalBytes - free}, nil
}

// hostWithDisk gives a node a disk together with its network.
type hostWithDisk struct {
	gossip.Network
	disk vfs.FS
}

func (h hostWithDisk) Disk() vfs.FS { return h.disk }

// refusalWatch reports each operation that a node logs as refused because it is invalid.
type refusalWatch struct {
	slog.Handler
	report func(error)
}

func (w refusalWatch) Handle(ctx context.Context, r slog.Record) error {
	for a := range r.Attrs {
		if err, ok := a.Value.Any().(error); ok && errors.As(err, new(*ctrltest.InvalidError)) {
			w.report(fmt.Errorf("%s: %w", r.Message, err))
		}
	}
	return w.Handler.Handle(ctx, r)
}

func (w refusalWatch) WithAttrs(attrs []slog.Attr) slog.Handler {
	return refusalWatch{w.Handler.WithAttrs(attrs), w.report}
}

func pickOne[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// pickSome returns between one and limit of the choices, unless there are none.
func pickSome[T any](random *rand.Rand, limit int, choices []T) []T {
	choices = slices.Clone(choices)
	random.Shuffle(len(choices), func(i, j int) { choices[i], choices[j] = choices[j], choices[i] })
	return choices[:min(len(choices), 1+random.IntN(limit))]
}

func newAnyHistory(t *testing.T, c *nodetest.Cluster, seed uint64, size historySize) *anyHistory {
	random := rand.New(rand.NewPCG(seed, 0))
	h := &anyHistory{
		elasticCluster: &elasticCluster{Cluster: c, t: t, values: make(map[string][]byte)},
		random:         random, size: size, beganAt: time.Now(), wipedNodes: make(map[uint64]bool),
		zones: pickOne(random, []string{""}, []string{"a", "b"}, []string{"a", "b", "c"}, []string{"a", "a", "b", "b", "c"},
			[]string{"a", "a", "a", "b", "c", "d"}),
	}
	var refused sync.Once
	reportRefusal := func(err error) { refused.Do(func() { t.Errorf("an operation was invalid: %v", err) }) }
	c.Adjust = func(i int, o *node.Options) {
		o.Cores, o.Network = h.machines[i].cores, hostWithDisk{o.Network, h.machines[i].disk}
		o.Logger = slog.New(refusalWatch{o.Logger.Handler(), reportRefusal})
	}
	for range max(3, size.replicas+random.IntN(3)) {
		h.addMachine()
	}
	shape := cluster.Shape{Shards: pickOne(random, 8, 16, 32), Groups: 1 + random.IntN(5), Replicas: size.replicas}
	h.logf("init with %+v", shape)
	c.Bootstrap(len(c.Nodes), shape)
	h.latest, h.copies.replicas = c.Map(), size.replicas
	for _, s := range [][2]string{{"groups", pickOne(random, "auto", "auto", "fixed")}, {"replace-after", pickOne(random, "5s", "10s")},
		{"copy-rate", pickOne(random, "64KiB", "256KiB", "default")}} {
		h.give(settingOrder(s[0], s[1], s[1]))
	}
	h.startCheckedClient()
	t.Cleanup(h.logEventsIfFailed)
	return h
}

// startCheckedClient writes a new key in each call, because a write that has failed may still take effect. Calls may
// fail during the failures, but must return no wrong value.
func (h *anyHistory) startCheckedClient() {
	const keys, valueBytes = 256, 4 << 10
	kv := h.Client(h.RunningNodes()...)
	h.fill(kv, keys, valueBytes)
	h.runClient(5*callInterval, func(ctx context.Context, i int) error {
		ctx, cancel := context.WithTimeout(ctx, recoveryMax)
		defer cancel()
		key := fmt.Sprint("key", keys+i)
		if _, err := kv.Put(ctx, key, []byte(key)); err == nil {
			h.values[key] = []byte(key)
		}
		key = fmt.Sprint("key", rand.IntN(keys+i+1))
		want, isKnown := h.values[key]
		item, err := kv.Get(ctx, key)
		if isKnown && err == nil && !bytes.Equal(item.Value, want) {
			return fmt.Errorf("%s has a wrong value of %d bytes", key, len(item.Value))
		}
		return nil
	})
}

// addMachine adds a node that is not started yet.
func (h *anyHistory) addMachine() int {
	i := h.AddNode()
	m := &drawnMachine{cores: pickOne(h.random, 1, 2, 2, 4), disk: &drawnDisk{FS: vfs.Default, totalBytes: pickOne[uint64](h.random, 10, 20, 20, 80) << 30}}
	h.Nodes[i].Zone = pickOne(h.random, h.zones...)
	h.machines = append(h.machines, m)
	h.logf("%s is new, with zone %q, %d cores and %d GiB", h.Nodes[i].Name, h.Nodes[i].Zone, m.cores, m.disk.totalBytes>>30)
	return i
}

func (h *anyHistory) start(i int) {
	h.logf("%s starts", h.Nodes[i].Name)
	h.machines[i].changedAt, h.machines[i].restartAt = time.Now(), time.Time{}
	h.Start(i)
}

// pass lets time pass. Meanwhile it restarts the nodes that are due, and watches the copies.
func (h *anyHistory) pass(d time.Duration) {
	for end := time.Now().Add(d); ; time.Sleep(min(time.Second, time.Until(end))) {
		for i, m := range h.machines {
			if !m.restartAt.IsZero() && !time.Now().Before(m.restartAt) {
				h.start(i)
			}
		}
		h.readMap()
		if h.t.Failed() {
			h.t.FailNow()
		}
		if !time.Now().Before(end) {
			return
		}
	}
}

// readMap asks each node for its own map, which needs no majority.
func (h *anyHistory) readMap() {
	before := h.latest
	for _, i := range h.RunningNodes() {
		ctx, cancel := context.WithTimeout(h.t.Context(), callInterval)
		m, err := h.ClusterClient(i).GetMap(ctx, &v1.GetMapRequest{AnyHash: true})
		cancel()
		if err == nil && m.Revision > h.latest.Revision {
			h.latest, h.changedAt = m, time.Now()
		}
	}
	h.watchCopies(before, h.latest)
}

// machineOf returns the index of the machine that has the data of a node, or -1.
func (h *anyHistory) machineOf(id uint64) int {
	if n := h.nodeOf(id); n != nil && !h.wipedNodes[id] {
		return slices.Index(h.Servers(), n.Addr)
	}
	return -1
}

// nodeOf returns nil if the node is removed.
func (h *anyHistory) nodeOf(id uint64) *v1.Node {
	for _, n := range h.latest.Nodes {
		if n.Id == id && n.State != "removed" {
			return n
		}
	}
	return nil
}

func (h *anyHistory) runs(id uint64) bool {
	i := h.machineOf(id)
	return i >= 0 && h.IsRunning(i)
}

// nodesWhere returns the IDs of the registered nodes that meet a condition.
func (h *anyHistory) nodesWhere(condition func(*v1.Node) bool) (ids []uint64) {
	for _, n := range h.latest.Nodes {
		if n.State != "removed" && condition(n) {
			ids = append(ids, n.Id)
		}
	}
	return ids
}

func (h *anyHistory) runningIDs() []uint64 {
	return h.nodesWhere(func(n *v1.Node) bool { return h.runs(n.Id) })
}

func (h *anyHistory) logf(format string, args ...any) {
	h.t.Helper()
	h.t.Logf("%s %6.1fs  %s", time.Now().UTC().Format(time.TimeOnly), time.Since(h.beganAt).Seconds(), fmt.Sprintf(format, args...))
}

func (h *anyHistory) logEventsIfFailed() {
	if !h.t.Failed() {
		return
	}
	h.logf("the nodes are %v, and the groups %v", h.latest.Nodes, h.latest.Groups)
	ctx, cancel := context.WithTimeout(context.Background(), recoveryMax)
	defer cancel()
	for _, i := range h.RunningNodes() {
		if response, err := h.ClusterClient(i).ListEvents(ctx, &v1.ListEventsRequest{Limit: 200}); err == nil {
			for _, e := range response.Events {
				h.t.Logf("%s %-18s %-10s %s", e.Time, e.Kind, e.Subject, e.Reason)
			}
			return
		}
	}
}
