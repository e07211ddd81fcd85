package multiraft

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// cluster runs a few hosts in this process, with the real stores and the real transport.
type cluster struct {
	t testing.TB
	// id is unique to this cluster. Another test may reuse a stopped node's port, and its nodes must then refuse ours.
	id string
	// tune, if set, changes the options of each host.
	tune func(*Options)
	// nodes holds node i at index i-1.
	nodes []*clusterNode
}

type clusterNode struct {
	id   raft.NodeID
	fs   vfs.FS
	dir  string
	addr string
	// boot counts the starts of the node.
	boot   uint64
	log    *logstore.Store
	states *statestore.Store
	tr     *transport.Transport
	server *grpc.Server
	host   *Host

	// mu guards the fields below.
	mu       sync.Mutex
	machines map[raft.GroupID]*lockedTally
	// beforeApply is passed to each new state machine as its tally.beforeApply.
	beforeApply func()
}

// lockedTally is a tally (the tests' counting state machine) that the test can read while entries are applied.
type lockedTally struct {
	mu sync.Mutex
	tally
}

func (m *lockedTally) Apply(b *statestore.Batch, e Applied, results []any) error {
	if m.beforeApply != nil {
		m.beforeApply()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.tally.Apply(b, e, results)
}

func (m *lockedTally) Finish(b *statestore.Batch) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tally.Finish(b)
}

func (m *lockedTally) Restored(r *statestore.Replica) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.tally.Restored(r)
}

func (m *lockedTally) read() (count, hash uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.count, m.hash
}

func newCluster(t testing.TB, n int, tune func(*Options)) *cluster {
	return newClusterOn(t, n, tune, func(int) (vfs.FS, string) { return vfs.NewMem(), "" })
}

// newClusterOn returns a cluster whose stores are in the file system and directory that the function disk returns for
// each node.
func newClusterOn(t testing.TB, n int, tune func(*Options), disk func(i int) (vfs.FS, string)) *cluster {
	c := &cluster{t: t, id: rand.Text(), tune: tune}
	for i := range n {
		fs, dir := disk(i)
		c.nodes = append(c.nodes, &clusterNode{id: raft.NodeID(i + 1), fs: fs, dir: dir})
	}
	for i := range n {
		c.start(i + 1)
	}
	t.Cleanup(func() {
		for i := range c.nodes {
			if host := c.nodes[i].host; host != nil && t.Failed() {
				for _, s := range host.Statuses() {
					t.Logf("node %d: %+v", i+1, s)
				}
			}
			c.stop(i + 1)
		}
	})
	return c
}

func (c *cluster) node(id int) *clusterNode { return c.nodes[id-1] }

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// start starts a node on a new port, with its recorded replicas.
func (c *cluster) start(id int) {
	c.t.Helper()
	n := c.node(id)
	logger := slog.New(slog.NewTextHandler(io.Discard, nil))
	fatal := func(err error) { c.t.Errorf("node %d: %v", id, err) }
	var (
		err  error
		host atomic.Pointer[Host]
	)
	n.log, err = logstore.Open(logstore.Options{Dir: n.fs.PathJoin(n.dir, "log"), FS: n.fs, OnFatal: fatal, Logger: logger})
	c.must(err)
	n.states, err = statestore.Open(statestore.Options{Dir: n.fs.PathJoin(n.dir, "state"), FS: n.fs, OnFatal: fatal, Logger: logger, OnFlushed: func() {
		// Only the test's goroutine may use n.host.
		if host := host.Load(); host != nil {
			host.Flushed()
		}
	}})
	c.must(err)
	n.tr, err = transport.New(transport.Options{Logger: logger, Dial: loopback.Dialer(c.t)})
	c.must(err)
	n.mu.Lock()
	n.machines = map[raft.GroupID]*lockedTally{}
	n.mu.Unlock()
	opts := Options{Self: n.id, Log: n.log, States: n.states, Transport: n.tr, Logger: logger, OnFatal: fatal}
	if c.tune != nil {
		c.tune(&opts)
	}
	n.host, err = Open(opts)
	c.must(err)
	host.Store(n.host)

	listener := loopback.Listen(c.t, loopback.AnyPort)
	n.addr = listener.Addr().String()
	n.server = grpc.NewServer(transport.ServerOptions()...)
	n.tr.Register(n.server)
	go n.server.Serve(listener)
	n.boot++
	c.must(n.tr.Start(transport.Identity{ClusterID: c.id, Self: n.id, Boot: n.boot}, n.host))
	for _, record := range n.host.Recorded() {
		c.startOn(id, ReplicaSpec{Group: record.ID.Group, Replica: record.ID.Replica, Preferred: preferredOf(record.First, record.ID.Group)})
	}
	for _, other := range c.nodes {
		if other.host != nil && other != n {
			c.must(n.tr.SetAddr(other.id, other.addr))
			c.must(other.tr.SetAddr(n.id, n.addr))
		}
	}
}

// preferredOf returns a group's preferred leader, so that leaders are spread over the nodes.
func preferredOf(m raft.Membership, g raft.GroupID) raft.NodeID {
	if len(m.Voters) == 0 {
		return 0
	}
	return m.Voters[int(g)%len(m.Voters)].Node
}

func (c *cluster) startOn(id int, spec ReplicaSpec) {
	c.t.Helper()
	n := c.node(id)
	spec.NewStateMachine = func(*statestore.Replica) StateMachine {
		m := &lockedTally{}
		n.mu.Lock()
		defer n.mu.Unlock()
		m.beforeApply = n.beforeApply
		n.machines[spec.Group] = m
		return m
	}
	c.must(n.host.Start(spec))
}

// group starts group g on the given nodes, with replica i on node i.
func (c *cluster) group(g raft.GroupID, nodes ...int) {
	c.t.Helper()
	m := raft.Membership{Epoch: 1}
	for _, id := range nodes {
		m.Voters = append(m.Voters, raft.Member{Replica: raft.ReplicaID(id), Node: raft.NodeID(id)})
	}
	for _, id := range nodes {
		c.startOn(id, ReplicaSpec{Group: g, Replica: raft.ReplicaID(id), First: m, Preferred: preferredOf(m, g)})
	}
}

// stop stops a node without transferring its leaderships.
func (c *cluster) stop(id int) {
	n := c.node(id)
	if n.host == nil {
		return
	}
	n.server.Stop()
	n.tr.Close()
	n.host.Close()
	n.host = nil
	if err := errors.Join(n.states.Close(), n.log.Close()); err != nil {
		c.t.Errorf("node %d: %v", id, err)
	}
}

// leader waits until a running node considers itself the group's leader, and returns that node.
func (c *cluster) leader(g raft.GroupID) *clusterNode {
	c.t.Helper()
	var leader *clusterNode
	wait.For(c.t, fmt.Sprintf("group %d has a leader", g), func() bool {
		leader = c.currentLeader(g)
		return leader != nil
	})
	return leader
}

// currentLeader returns the running node that considers itself the group's leader, or nil.
func (c *cluster) currentLeader(g raft.GroupID) *clusterNode {
	for _, n := range c.nodes {
		if n.host != nil {
			if m, _, ok := n.host.Leader(g); ok && m.Node == n.id {
				return n
			}
		}
	}
	return nil
}

func (n *clusterNode) propose(g raft.GroupID, command string) Result {
	answer := make(chan Result, 1)
	n.host.Propose(g, []byte(command), func(r Result) { answer <- r })
	return <-answer
}

func (c *cluster) mustPropose(g raft.GroupID, command string) Result {
	c.t.Helper()
	var res Result
	wait.For(c.t, "a proposal succeeds", func() bool {
		res = c.leader(g).propose(g, command)
		return res.Err == nil
	})
	return res
}

// mustRead waits until n has applied all committed entries. It retries while the replica knows no leader. That happens
// just after the first election, and while the preferred node takes over.
func (c *cluster) mustRead(n *clusterNode, g raft.GroupID) {
	c.t.Helper()
	wait.For(c.t, fmt.Sprintf("node %d reads", n.id), func() bool {
		answer := make(chan error, 1)
		n.host.ReadIndex(g, ReadOptions{Follower: true}, func(_ raft.Index, err error) { answer <- err })
		err := <-answer
		if errors.Is(err, ErrNotLeader) {
			return false
		}
		c.must(err)
		return true
	})
}

func (c *cluster) waitForAgreement(g raft.GroupID, count uint64) {
	c.t.Helper()
	wait.For(c.t, fmt.Sprintf("the replicas of group %d agree on %d commands", g, count), func() bool {
		var hashes []uint64
		for _, n := range c.nodes {
			n.mu.Lock()
			m := n.machines[g]
			n.mu.Unlock()
			if n.host == nil || m == nil {
				continue
			}
			got, hash := m.read()
			if got != count {
				return false
			}
			hashes = append(hashes, hash)
		}
		for _, h := range hashes {
			if h != hashes[0] {
				c.t.Fatalf("group %d: the replicas have applied different commands; their hashes are %x", g, hashes)
			}
		}
		return true
	})
}

func TestOverTheRealStoresAndTransport(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.group(2, 1, 2, 3)
		c.group(3, 1, 2, 3)
		for i := range 20 {
			if res := c.mustPropose(2, fmt.Sprintf("k=%d", i)); res.Value != uint64(i+1) {
				t.Fatalf("command %d returned %+v, want the number of commands so far", i, res)
			}
		}
		for _, n := range c.nodes {
			c.mustRead(n, 2)
			if v, _, _ := n.states.Replica(raft.ReplicaKey{Group: 2, Replica: raft.ReplicaID(n.id)}).Get([]byte("kk")); string(v) != "19" {
				t.Fatalf("node %d reads %q, want 19", n.id, v)
			}
		}

		leader := int(c.leader(2).id)
		c.stop(leader)
		if res := c.mustPropose(2, "x"); res.Value != uint64(21) {
			t.Fatalf("the first command after the leader stopped returned %+v, want the value 21", res)
		}
		c.start(leader)
		c.mustPropose(3, "y")
		c.waitForAgreement(2, 21)
	})
}

// A follower that is down until the log is compacted catches up with a snapshot.
func TestASnapshotOverTheRealStoresAndTransport(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newCluster(t, 3, func(o *Options) {
			o.Limits.LogKeepBytes = 1
			o.Timing.TrimEvery = 50 * time.Millisecond
		})
		c.group(2, 1, 2, 3)
		c.mustPropose(2, "first")
		stoppedNode := int(c.leader(2).id)%3 + 1
		c.stop(stoppedNode)
		// Write more entries than a leader sends without an acknowledgement. Otherwise the messages still queued in the
		// transport could catch the node up when it returns.
		for range 100 {
			c.mustPropose(2, "z")
		}
		wait.For(c.t, "the log is compacted past the entries that the stopped node lacks", func() bool {
			n := c.leader(2)
			state, err := n.log.Load(raft.ReplicaKey{Group: 2, Replica: raft.ReplicaID(n.id)})
			return err == nil && state.First > 100
		})
		c.start(stoppedNode)
		c.waitForAgreement(2, 101)
		wait.For(c.t, "the node has installed a snapshot", func() bool { return c.node(stoppedNode).host.Stats().SnapshotsInstalled > 0 })
	})
}

func TestDrainMovesAllLeaders(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		const groups = 20
		for g := raft.GroupID(2); g < 2+groups; g++ {
			c.group(g, 1, 2, 3)
		}
		for g := raft.GroupID(2); g < 2+groups; g++ {
			c.leader(g)
		}
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if err := c.node(1).host.Drain(ctx); err != nil {
			t.Fatal(err)
		}
		if n := c.node(1).host.Stats().Leaders; n != 0 {
			t.Errorf("%d groups are still led by node 1 after Drain", n)
		}
		c.stop(1)
		for g := raft.GroupID(2); g < 2+groups; g++ {
			c.mustPropose(g, "on")
		}
	})
}

// makeStallable lets the test block state machines. It must be called before the groups start. Once the returned
// function is called with a node, that node's state machines block until the channel gate is closed.
func (c *cluster) makeStallable(gate <-chan struct{}) (stall func(*clusterNode)) {
	var stalled atomic.Pointer[clusterNode]
	for _, n := range c.nodes {
		n.beforeApply = func() {
			if stalled.Load() == n {
				<-gate
			}
		}
	}
	return stalled.Store
}

// If the leader's state machine is stuck, heartbeats continue. The leader accepts a bounded number of proposals, and
// refuses the rest at once.
func TestAStalledApplyAtTheLeader(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newCluster(t, 3, func(o *Options) { o.Limits.GroupBytes = 200_000 })
		gate := make(chan struct{})
		openGate := sync.OnceFunc(func() { close(gate) })
		t.Cleanup(openGate)
		stall := c.makeStallable(gate)
		c.group(2, 1, 2, 3)
		leader := c.leader(2)
		stall(leader)
		_, term, _ := leader.host.Leader(2)
		var answeredCount, busyCount atomic.Int64
		command := make([]byte, 1000)
		for range 1000 {
			leader.host.Propose(2, command, func(r Result) {
				switch {
				case r.Err == nil:
					answeredCount.Add(1)
				case errors.Is(r.Err, ErrBusy):
					busyCount.Add(1)
				default:
					t.Errorf("a proposal returned %+v, want success or ErrBusy", r)
				}
			})
		}
		if b := busyCount.Load(); b < 800 {
			t.Errorf("only %d of 1000 proposals were refused, although the limit admits fewer than 200", b)
		}
		turns := leader.host.Stats().Turns
		wait.For(c.t, "some heartbeats pass", func() bool { return leader.host.Stats().Turns > turns+40 })
		if _, termAfter, _ := leader.host.Leader(2); termAfter != term {
			t.Errorf("the term went from %d to %d while the leader's state machine was blocked", term, termAfter)
		}
		if n := answeredCount.Load(); n != 0 {
			t.Errorf("%d proposals were answered although nothing was applied", n)
		}
		openGate()
		wait.For(c.t, "all are answered", func() bool { return answeredCount.Load()+busyCount.Load() == 1000 })
		c.waitForAgreement(2, uint64(answeredCount.Load()))
	})
}

// A follower whose applier is stuck keeps its backlog in the log, not in memory,
// and does not delay the group.
func TestAStalledApplyAtAFollower(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newCluster(t, 3, func(o *Options) { o.Limits.UnappliedBytes = 50_000 })
		gate := make(chan struct{})
		openGate := sync.OnceFunc(func() { close(gate) })
		t.Cleanup(openGate)
		stall := c.makeStallable(gate)
		c.group(2, 1, 2, 3)
		follower := c.node(int(c.leader(2).id)%3 + 1)
		stall(follower)
		command := string(make([]byte, 10_000))
		for range 100 {
			c.mustPropose(2, command)
		}
		wait.For(c.t, "the follower has it all in its log", func() bool {
			s, _ := follower.host.Status(2)
			return s.Commit > 100
		})
		r, _ := follower.host.find(2)
		r.apply.mu.Lock()
		queuedBytes := entriesBytes(r.apply.entries)
		r.apply.mu.Unlock()
		if queuedBytes > 50_000+11_000 {
			t.Errorf("%d bytes are queued in memory for a blocked state machine", queuedBytes)
		}
		openGate()
		c.waitForAgreement(2, 100)
	})
}

// Starting, electing and sleeping must not need a goroutine per group, and sleeping groups must cause no turns.
func TestManyGroupsStartElectAndSleep(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		groups := raft.GroupID(200)
		c := newCluster(t, 3, func(o *Options) { o.Timing.SleepAfter = 200 * time.Millisecond })
		goroutinesBefore := runtime.NumGoroutine()
		for g := raft.GroupID(2); g < 2+groups; g++ {
			c.group(g, 1, 2, 3)
		}
		allHaveLeaders := func() bool {
			leaders := 0
			for _, n := range c.nodes {
				leaders += n.host.Stats().Leaders
			}
			return leaders == int(groups)
		}
		allAsleep := func() bool {
			for _, n := range c.nodes {
				if n.host.Stats().Awake > 0 {
					return false
				}
			}
			return true
		}
		wait.For(c.t, "all have a leader", allHaveLeaders)
		wait.For(c.t, "all sleep", allAsleep)
		// There are 600 replicas, so a goroutine for each would exceed this bound.
		if n := runtime.NumGoroutine(); n > goroutinesBefore+100 {
			t.Errorf("there were %d goroutines before %d groups were started, and %d afterwards", goroutinesBefore, groups, n)
		}
		turns := c.node(1).host.stats.turns.Load()
		time.Sleep(300 * time.Millisecond)
		if n := c.node(1).host.stats.turns.Load() - turns; n > 10 {
			t.Errorf("%d turns in 300 ms while all sleep", n)
		}
		for id := 1; id <= 3; id++ {
			c.stop(id)
		}
		start := time.Now()
		for id := 1; id <= 3; id++ {
			c.start(id)
		}
		wait.For(c.t, "all have a leader after the restart of all", allHaveLeaders)
		if took := time.Since(start); took > 5*time.Second {
			t.Errorf("the elections after the restart took %v", took)
		}
		wait.For(c.t, "all sleep again", allAsleep)
	})
}
