package shardctrler

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// checkSettled returns nil if the cluster has the given numbers of nodes, data groups and shards, and the config group
// has the given number of voters. The map of every live node must agree.
func (f *fakeCluster) checkSettled(nodes, groups, shards, voters int) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	bornGroups, totalShards := 0, 0
	for id, g := range f.groups {
		if id == raft.ConfigGroup {
			if len(g.membership.Voters) != voters || len(g.membership.Learners) != 0 {
				return fmt.Errorf("the config group has %d voters and %d learners, which is not its final membership", len(g.membership.Voters), len(g.membership.Learners))
			}
			continue
		}
		if g.shards != nil {
			bornGroups++
			totalShards += len(g.shards)
		}
		if g.births > 1 {
			f.t.Errorf("group %d was born %d times, want once", id, g.births)
		}
	}
	if bornGroups != groups || totalShards != shards {
		return fmt.Errorf("only %d groups have received their first shards, %d in all", bornGroups, totalShards)
	}
	for _, n := range f.nodes {
		if !n.alive {
			continue
		}
		m := n.ctrl.Maps().Current()
		if m == nil || len(m.Nodes) != nodes || m.Config != 1 {
			return fmt.Errorf("%s has no map yet that lists all nodes and has config 1", n.reg.Name)
		}
		for _, a := range m.Shards {
			if a.Group < 2 || a.Generation != 1 {
				return fmt.Errorf("in the map of %s, a shard is assigned to %+v, want a data group and generation 1", n.reg.Name, a)
			}
		}
		if n.machine != nil && slices.ContainsFunc(n.machine.State().Groups, func(g topology.Group) bool { return !g.Born && g.ID != raft.ConfigGroup }) {
			return fmt.Errorf("%s has not recorded that all groups are born", n.reg.Name)
		}
		g, _ := m.Group(raft.ConfigGroup)
		if len(g.Members) != voters || slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Learner }) {
			return fmt.Errorf("in the map of %s, the config group has the members %v, which is not its final membership", n.reg.Name, g.Members)
		}
	}
	return nil
}

func initRequest(shards, replicas, groups uint32) *flotillav1.InitRequest {
	return &flotillav1.InitRequest{Shards: shards, Replicas: replicas, Groups: groups}
}

func mustInit(t *testing.T, n *fakeNode, r *flotillav1.InitRequest) *flotillav1.InitResponse {
	t.Helper()
	answer, err := n.controller().Init(context.Background(), r)
	if err != nil {
		t.Fatalf("Init failed: %v", err)
	}
	return answer
}

// waitSettled waits for at most limit until checkSettled succeeds. It returns how long that took.
func waitSettled(t *testing.T, f *fakeCluster, limit time.Duration, nodes, groups, shards, voters int) time.Duration {
	t.Helper()
	began := time.Now()
	if err := wait.Poll(limit, func() error { return f.checkSettled(nodes, groups, shards, voters) }); err != nil {
		t.Fatalf("the cluster has not reached the requested layout: %v\n%s", err, f.describe())
	}
	return time.Since(began)
}

// describe returns the state of the cluster for a failure message.
func (f *fakeCluster) describe() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	var b strings.Builder
	for id, g := range f.groups {
		fmt.Fprintf(&b, "group %d leader %d term %d %+v born %d\n", id, g.leader, g.term, g.membership, len(g.shards))
	}
	for _, n := range f.nodes {
		fmt.Fprintf(&b, "%s alive %v id %v waits %v\n", n.reg.Name, n.alive, n.identity.Node, n.ctrl.WaitingFor())
		if n.machine != nil && n.alive {
			s := n.machine.State()
			for _, o := range s.Operations {
				fmt.Fprintf(&b, "  pending %+v\n", o)
			}
			for _, e := range s.Events {
				fmt.Fprintf(&b, "  %d %s %s: %s\n", e.ID, e.Kind, e.Subject, e.Reason)
			}
		}
	}
	return b.String()
}

func TestBringUp(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a := f.add("a", "z1")
		f.add("b", "z2")
		f.add("c", "z3")
		answer := mustInit(t, a, initRequest(256 /* shards */, 3 /* replicas */, 4 /* groups */))
		if answer.Warning == "" || len(answer.ClusterId) != 36 {
			t.Errorf("Init returned %v, want a warning and a UUID as the cluster ID", answer)
		}
		took := waitSettled(t, f, 5*time.Second, 3 /* nodes */, 4 /* groups */, 256 /* shards */, 3 /* voters */)
		// The time includes two elections of 100 ms: one of the config group, and one of the other groups.
		if took > 600*time.Millisecond {
			t.Errorf("bring-up took %v, want at most 600 ms", took)
		}
		f.checkLeadersEven(t)
	})
}

// checkLeadersEven waits until all nodes lead about the same number of groups.
func (f *fakeCluster) checkLeadersEven(t *testing.T) {
	t.Helper()
	waitFor(t, "leaders within one of each other", 10*time.Second, func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		ledGroups := make(map[raft.NodeID]int)
		for _, n := range f.nodes {
			ledGroups[n.identity.Node] = 0
		}
		for id, g := range f.groups {
			if id != raft.ConfigGroup {
				ledGroups[g.leader]++
			}
		}
		least, most := 1<<30, 0
		for _, n := range ledGroups {
			least, most = min(least, n), max(most, n)
		}
		return most-least <= 1
	})
}

// As nodes join, the config group grows from one voter to three, and then to five. It never settles at four.
func TestBringUpGrowsToFive(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a := f.add("a", "z1")
		mustInit(t, a, initRequest(64 /* shards */, 1 /* replicas */, 2 /* groups */))
		waitSettled(t, f, 5*time.Second, 1 /* nodes */, 2 /* groups */, 64 /* shards */, 1 /* voters */)
		for i, name := range []string{"b", "c"} {
			f.add(name, fmt.Sprint("z", i))
		}
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 2 /* groups */, 64 /* shards */, 3 /* voters */)
		f.add("d", "z0")
		waitFor(t, "four nodes", time.Second, func() bool { return f.checkSettled(4, 2, 64, 3) == nil })
		time.Sleep(3 * time.Second)
		if err := f.checkSettled(4 /* nodes */, 2 /* groups */, 64 /* shards */, 3 /* voters */); err != nil {
			t.Fatalf("three seconds after a fourth node has joined: %v", err)
		}
		f.add("e", "z2")
		waitSettled(t, f, 5*time.Second, 5 /* nodes */, 2 /* groups */, 64 /* shards */, 5 /* voters */)
	})
}

// TestBringUpCrashingTheLeader crashes the config group's leader before or after each proposal of the bring-up, and
// again three proposals later.
func TestBringUpCrashingTheLeader(t *testing.T) {
	for crashAt := range 24 {
		for _, applied := range []bool{false, true} {
			t.Run(fmt.Sprintf("%d-%v", crashAt, applied), func(t *testing.T) {
				bubble.Test(t, func(t *testing.T) {
					f := newFakeCluster(t)
					f.shouldCrash = func(proposal int, isApplied bool) bool {
						return (proposal == crashAt || proposal == crashAt+3) && isApplied == applied
					}
					defer f.close()
					a := f.add("a", "z1")
					f.add("b", "z2")
					f.add("c", "z3")
					for began := time.Now(); ; {
						_, err := a.controller().Init(context.Background(), initRequest(32, 3, 4))
						if err == nil || status.Code(err) == codes.FailedPrecondition {
							break
						}
						if time.Since(began) > 30*time.Second {
							t.Fatalf("Init still fails after 30 s: %v", err)
						}
						time.Sleep(50 * time.Millisecond)
					}
					waitSettled(t, f, 30*time.Second, 3 /* nodes */, 4 /* groups */, 32 /* shards */, 3 /* voters */)
					f.checkHistory(t)
				})
			})
		}
	}
}

// checkHistory checks that all operations finish, and that all replicas then have the same state with a single
// config.
func (f *fakeCluster) checkHistory(t *testing.T) {
	t.Helper()
	waitFor(t, "all operations finished", 10*time.Second, func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		for _, n := range f.nodes {
			if n.machine != nil && n.alive && len(n.machine.State().Operations) > 0 {
				return false
			}
		}
		return true
	})
	f.mu.Lock()
	defer f.mu.Unlock()
	var states []*topology.State
	for _, n := range f.nodes {
		if n.machine != nil && n.alive && n.isMember(f.groups[raft.ConfigGroup]) {
			n.catchUp()
			states = append(states, n.machine.State())
		}
	}
	for _, s := range states {
		if len(s.Configs) != 1 {
			t.Errorf("got %d configs, want 1", len(s.Configs))
		}
		if !reflect.DeepEqual(s, states[0]) {
			t.Errorf("the replicas of the config group have different states")
		}
	}
}

func TestInitIsRefused(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a, b := f.add("a", ""), f.add("b", "")
		ctx := context.Background()
		// The arguments of initRequest are the numbers of shards, replicas and groups.
		for _, invalid := range []*flotillav1.InitRequest{initRequest(100, 3, 4), initRequest(256, 0, 4), initRequest(256, 10, 4), initRequest(4, 3, 5), initRequest(0, 3, 1), initRequest(1<<20, 3, 1)} {
			if _, err := a.controller().Init(ctx, invalid); status.Code(err) != codes.InvalidArgument {
				t.Errorf("Init with the invalid request %v returned %v, want InvalidArgument", invalid, err)
			}
		}
		if _, err := a.controller().GetStatus(ctx, &flotillav1.GetStatusRequest{}); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "flotilla init") {
			t.Errorf("GetStatus before Init returned %v, want Unavailable with the advice to run flotilla init", err)
		}
		mustInit(t, a, initRequest(256 /* shards */, 3 /* replicas */, 4 /* groups */))
		for _, n := range []*fakeNode{a, b} {
			if _, err := n.controller().Init(ctx, initRequest(256, 3, 4)); status.Code(err) != codes.FailedPrecondition {
				t.Errorf("a second Init at %s returned %v, want FailedPrecondition", n.reg.Name, err)
			}
		}
		if got := a.machine.State(); len(got.Nodes) > 2 || got.Policy.Groups != 4 || len(got.Shards) != 256 {
			t.Errorf("a refused init changed the state: %+v", got.Policy)
		}
	})
}

func TestRegisterIsRefused(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a, b := f.add("a", ""), f.add("b", "")
		mustInit(t, a, initRequest(16 /* shards */, 3 /* replicas */, 2 /* groups */))
		waitFor(t, "b registered", time.Second, func() bool { _, ok := b.controller().Identity(); return ok })
		ctx := context.Background()
		_, err := b.controller().Register(ctx, &flotillav1.RegisterRequest{Protocol: protocol.Highest, RandomId: "other", Name: "a", Addr: "x:1"})
		if status.Code(err) != codes.AlreadyExists || !strings.Contains(err.Error(), "flotilla node remove a") {
			t.Errorf("a known name with another random id: %v", err)
		}
		response, err := b.controller().Register(ctx, &flotillav1.RegisterRequest{Protocol: protocol.Highest, RandomId: "random-b", Name: "b", Addr: "b:7000"})
		if err != nil || response.NodeId != 2 {
			t.Errorf("registering node b again returned %v, %v; want node ID 2", response, err)
		}
		_, err = b.controller().Register(ctx, &flotillav1.RegisterRequest{Protocol: protocol.Highest, RandomId: "random-b", Name: "b", Addr: "b:7000", ClusterId: "another"})
		if status.Code(err) != codes.FailedPrecondition {
			t.Errorf("registering a node of another cluster returned %v, want FailedPrecondition", err)
		}
		_, err = b.controller().Register(ctx, &flotillav1.RegisterRequest{Protocol: protocol.Highest, RandomId: "new", Name: "new", Addr: "b:7000", NodeId: 9})
		if status.Code(err) != codes.FailedPrecondition {
			t.Errorf("registering an unknown node ID returned %v, want FailedPrecondition", err)
		}
		next := protocol.OwnRange().Current + 1
		_, err = b.controller().Register(ctx, &flotillav1.RegisterRequest{RandomId: "new", Name: "new", Addr: "x:1", Protocol: next, OldestProtocol: next})
		if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "upgrade the cluster first") {
			t.Errorf("a build that is too new: %v", err)
		}
		if got := len(a.machine.State().Nodes); got != 2 {
			t.Errorf("got %d nodes, want 2", got)
		}
	})
}

// A refused node retries every second, but the refusal is logged only once. A node with this build's own range of
// levels is accepted.
func TestRefusalOfAnotherBuildIsLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	c := New(Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	defer c.Close()
	r := registrationToWire(Identity{}, topology.Registration{RandomID: "random", Name: "n", Addr: "n:7000"}, protocol.OwnRange())
	if err := c.checkProtocol(r); err != nil || r.Protocol != protocol.OwnRange().Current {
		t.Fatalf("a node of this build says %d: %v", r.Protocol, err)
	}
	r.Protocol, r.OldestProtocol = r.Protocol+1, r.Protocol+1
	for range 3 {
		if _, err := c.Register(t.Context(), r); status.Code(err) != codes.FailedPrecondition {
			t.Fatal(err)
		}
	}
	if got := strings.Count(log.String(), "node refused"); got != 1 {
		t.Errorf("the refusal was logged %d times, want once:\n%s", got, log.String())
	}
}

// All nodes stop and restart at new addresses. They find each other through gossip alone, and the map gets the new
// addresses.
func TestRestartElsewhere(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(16 /* shards */, 3 /* replicas */, 2 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 2 /* groups */, 16 /* shards */, 3 /* voters */)
		for _, n := range nodes {
			n.crash()
		}
		for _, n := range nodes {
			f.mu.Lock()
			delete(f.nodes, n.addr)
			n.addr = "moved-" + n.addr
			n.reg.Addr = n.addr
			f.nodes[n.addr] = n
			f.mu.Unlock()
			n.start()
		}
		waitFor(t, "new addresses in every map", 5*time.Second, func() bool {
			for _, n := range nodes {
				m := n.controller().Maps().Current()
				for _, entry := range m.Nodes {
					if !strings.HasPrefix(entry.Addr, "moved-") {
						return false
					}
				}
			}
			return true
		})
	})
}

// A node that starts while all others are down still knows the map.
func TestRestartRemembers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(16 /* shards */, 3 /* replicas */, 2 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 2 /* groups */, 16 /* shards */, 3 /* voters */)
		time.Sleep(2 * saveEvery)
		for _, n := range nodes {
			n.crash()
		}
		nodes[1].start()
		m := nodes[1].controller().Maps().Current()
		if m == nil || len(m.Nodes) != 3 || m.Config != 1 || m.Shards[0].Group == 0 {
			t.Fatalf("the map after the restart is %+v", m)
		}
	})
}

// A node without a replica of the config group receives maps by stream, even after the node that it watched has
// crashed.
func TestWatchFollowsWithoutReplica(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a := f.add("a", "")
		f.add("b", "")
		f.add("c", "")
		mustInit(t, a, initRequest(16 /* shards */, 3 /* replicas */, 2 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 2 /* groups */, 16 /* shards */, 3 /* voters */)
		d := f.add("d", "")
		waitSettled(t, f, 5*time.Second, 4 /* nodes */, 2 /* groups */, 16 /* shards */, 3 /* voters */)
		if d.machine != nil {
			t.Fatal("d has a replica of the config group")
		}
		a.crash()
		waitFor(t, "node 1 down in d's map", 15*time.Second, func() bool {
			m := d.controller().Maps().Current()
			n, _ := m.Node(1)
			return n.State == shardmap.NodeDown
		})
		a.start()
		waitFor(t, "node 1 up in d's map", 5*time.Second, func() bool {
			n, _ := d.controller().Maps().Current().Node(1)
			return n.State == shardmap.NodeUp
		})
		// Node d forwards the calls that it cannot serve.
		ctx := context.Background()
		linearMap, err := d.controller().GetMap(ctx, &flotillav1.GetMapRequest{Linearizable: true})
		if err != nil || len(linearMap.Nodes) != 4 {
			t.Errorf("a linearizable GetMap at node d did not return four nodes; error: %v", err)
		}
		config, err := d.controller().GetConfig(ctx, &flotillav1.GetConfigRequest{})
		if err != nil || config.Num != 1 || len(config.Shards) != 16 || len(config.Groups) != 2 {
			t.Errorf("GetConfig at node d returned %v, %v; want config 1 with 16 shards and 2 groups", config, err)
		}
		if _, err := d.controller().GetConfig(ctx, &flotillav1.GetConfigRequest{Num: 2}); status.Code(err) != codes.NotFound {
			t.Errorf("GetConfig for config 2 returned %v, want NotFound", err)
		}
		events, err := d.controller().ListEvents(ctx, &flotillav1.ListEventsRequest{Limit: 3})
		if err != nil || len(events.Events) != 3 {
			t.Errorf("ListEvents at node d returned %v, %v; want 3 events", events, err)
		}
		for _, want := range []struct {
			key            raft.ReplicaKey
			removed, known bool
		}{
			{key: raft.ReplicaKey{Group: 2, Replica: 1}, removed: false, known: true},
			{key: raft.ReplicaKey{Group: 2, Replica: 9}, removed: false, known: false},
			{key: raft.ReplicaKey{Group: 99, Replica: 1}, removed: false, known: false},
		} {
			got, err := d.controller().ReplicaState(ctx, &flotillav1.ReplicaStateRequest{Group: uint64(want.key.Group), ReplicaId: uint64(want.key.Replica)})
			if err != nil || got.Removed != want.removed || got.Known != want.known {
				t.Errorf("ReplicaState of replica %v returned the wrong result: %v, %v", want.key, got, err)
			}
		}
	})
}

// ReplicaState reads the latest state, even on a node whose replica has not applied the removal yet.
func TestALaggingReplicaDoesNotSayWhatIsGone(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a := f.add("a", "")
		b := f.add("b", "")
		f.add("c", "")
		mustInit(t, a, initRequest(16 /* shards */, 3 /* replicas */, 2 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 2 /* groups */, 16 /* shards */, 3 /* voters */)
		f.mu.Lock()
		leader, other := a, b
		if f.groups[raft.ConfigGroup].leader == b.identity.Node {
			leader, other = b, a
		}
		other.isLagging = true
		f.mu.Unlock()
		g, _ := leader.machine.State().Group(2)
		remaining := slices.DeleteFunc(slices.Clone(g.Members), func(m shardmap.Member) bool { return m.Replica == 1 })
		if _, err := leader.controller().propose(t.Context(), topology.Observe{Group: 2, Epoch: g.Epoch + 1, Members: remaining}); err != nil {
			t.Fatal(err)
		}
		if removed, _ := other.machine.State().Removed(raft.ReplicaKey{Group: 2, Replica: 1}); removed {
			t.Fatal("the replica does not lag, so the test is ineffective")
		}
		got, err := other.controller().ReplicaState(t.Context(), &flotillav1.ReplicaStateRequest{Group: 2, ReplicaId: 1})
		if err != nil || !got.Removed || !got.Known {
			t.Errorf("ReplicaState of a removed replica returned %v, %v; want known and removed", got, err)
		}
		got, err = other.controller().ReplicaState(t.Context(), &flotillav1.ReplicaStateRequest{Group: 2, ReplicaId: uint64(g.LastReplica) + 1})
		if err != nil || got.Removed || got.Known {
			t.Errorf("a replica that nobody knows yet: %v, %v", got, err)
		}
	})
}

// A member of the config group that has missed its own removal cannot tell whether it was removed or the group is
// idle. A request for a newer map must reveal that it is outdated.
func TestAReplicaThatHearsNothingIsNotBelieved(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(16 /* shards */, 3 /* replicas */, 2 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 2 /* groups */, 16 /* shards */, 3 /* voters */)
		f.mu.Lock()
		leaderIndex := slices.IndexFunc(nodes, func(n *fakeNode) bool { return n.identity.Node == f.groups[raft.ConfigGroup].leader })
		leader, other := nodes[leaderIndex], nodes[(leaderIndex+1)%3]
		other.isSevered = true
		f.mu.Unlock()
		g, _ := leader.machine.State().Group(2)
		if _, err := leader.controller().propose(t.Context(), topology.Observe{Group: 2, Epoch: g.Epoch + 1, Members: g.Members[:2]}); err != nil {
			t.Fatal(err)
		}
		newest, maps := leader.machine.Map().Revision, other.controller().Maps()
		time.Sleep(10 * time.Second)
		if _, fresh := other.controller().local(); !fresh || maps.Current().Revision >= newest {
			t.Fatal("the node has noticed that it is outdated, so the test is ineffective")
		}
		maps.Refresh(maps.Current().Revision)
		waitFor(t, "a newer map from another node", 5*time.Second, func() bool { return maps.Current().Revision >= newest })
		if _, fresh := other.controller().local(); fresh {
			t.Error("the outdated replica still counts as fresh")
		}
		f.mu.Lock()
		other.isSevered = false
		f.mu.Unlock()
		waitFor(t, "the local replica to count as fresh", 5*time.Second, func() bool { _, fresh := other.controller().local(); return fresh })
	})
}

// GetStatus describes the whole cluster. If a node is dead, it still responds in time, and shows that node's figures
// as unknown (-1).
func TestStatusAnswersAnyway(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(16 /* shards */, 3 /* replicas */, 4 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 4 /* groups */, 16 /* shards */, 3 /* voters */)
		f.checkLeadersEven(t)
		ctx := context.Background()
		s, err := nodes[2].controller().GetStatus(ctx, &flotillav1.GetStatusRequest{Shards: true})
		if err != nil || len(s.Nodes) != 3 || len(s.Groups) != 5 || len(s.Shards) != 16 || len(s.WaitingFor) != 0 {
			t.Fatalf("GetStatus returned %v, %v; want 3 nodes, 5 groups, 16 shards and nothing to wait for", s, err)
		}
		for _, shard := range s.Shards {
			if shard.Keys != 7 || shard.State != "owned" {
				t.Errorf("the status has the shard %v, want it owned, with 7 keys", shard)
			}
		}
		for _, g := range s.Groups {
			if g.LeaderNode == 0 || g.Term <= 0 || len(g.Replicas) != 3 {
				t.Errorf("the status has the group %v, want a leader, a term and 3 replicas", g)
			}
		}
		if len(s.TxnWaits) != 3 || s.TxnWaits[0].Group != 3 || s.TxnWaits[2].Group != 5 {
			t.Errorf("the status lists the waiting transactions %v, want one each for groups 3 to 5", s.TxnWaits)
		}
		nodes[1].crash()
		began := time.Now()
		s, err = nodes[2].controller().GetStatus(ctx, &flotillav1.GetStatusRequest{})
		if took := time.Since(began); err != nil || took > statusTimeout {
			t.Fatalf("status with a dead node: %v after %v", err, took)
		}
		if down := s.Nodes[nodes[1].identity.Node-1]; down.Leaders != -1 || down.Replicas != -1 || down.Node.State != "down" {
			t.Errorf("the status shows the dead node as %v, want it down, with unknown counts", down)
		}
		for _, g := range s.Groups {
			if g.LeaderNode == 0 && (g.Term != -1 || g.Replicas[0].MatchLag != -1) {
				t.Errorf("the status shows a group without a leader as %v, want an unknown term and lag", g)
			}
		}
	})
}

// A leader transfer that an operator has requested is not undone.
func TestTransferOnRequest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(16 /* shards */, 3 /* replicas */, 1 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 1 /* groups */, 16 /* shards */, 3 /* voters */)
		ctx := context.Background()
		transferTo := func(to uint64) *flotillav1.ExecuteRequest {
			return &flotillav1.ExecuteRequest{Group: 2, Operation: &flotillav1.ExecuteRequest_TransferLeader{TransferLeader: &flotillav1.TransferLeader{ToNode: to}}}
		}
		if _, err := nodes[1].controller().Execute(ctx, transferTo(9)); status.Code(err) != codes.InvalidArgument {
			t.Errorf("to a node that has no replica: %v", err)
		}
		if answer, err := nodes[1].controller().Execute(ctx, transferTo(3)); err != nil || !answer.Accepted {
			t.Fatalf("the request for a transfer returned %v, %v; want it accepted", answer, err)
		}
		leads := func() bool { f.mu.Lock(); defer f.mu.Unlock(); return f.groups[2].leader == 3 }
		waitFor(t, "node 3 leads group 2", 10*time.Second, leads)
		time.Sleep(time.Minute)
		if !leads() {
			t.Error("the leader went elsewhere")
		}
	})
}

// A stopping node does not get back the leaderships that it has handed over, even if it led the config group.
func TestStoppingNodeGetsNoLeadershipBack(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(16 /* shards */, 3 /* replicas */, 3 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 3 /* groups */, 16 /* shards */, 3 /* voters */)
		f.checkLeadersEven(t)
		time.Sleep(10 * time.Second)
		nodes[0].controller().BeginStop()
		f.mu.Lock()
		for _, g := range f.groups {
			if g.leader == 1 {
				g.leader, g.term = 2, g.term+1
			}
		}
		f.mu.Unlock()
		f.notifyAll()
		for range 200 {
			time.Sleep(100 * time.Millisecond)
			f.mu.Lock()
			for id, g := range f.groups {
				if g.leader == 1 {
					t.Errorf("the stopping node has got the leadership of group %d back", id)
				}
			}
			f.mu.Unlock()
		}
	})
}

func TestExecuteRefuses(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a := f.add("a", "")
		mustInit(t, a, initRequest(16 /* shards */, 1 /* replicas */, 1 /* groups */))
		waitSettled(t, f, 5*time.Second, 1 /* nodes */, 1 /* groups */, 16 /* shards */, 1 /* voters */)
		ctx := context.Background()
		transfer := &flotillav1.ExecuteRequest_TransferLeader{TransferLeader: &flotillav1.TransferLeader{ToNode: 1}}
		if _, err := a.controller().Execute(ctx, &flotillav1.ExecuteRequest{ClusterId: "another", OperationId: 1, Group: 2, Operation: transfer}); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("an operation for another cluster returned %v, want FailedPrecondition", err)
		}
		if _, err := a.controller().Execute(ctx, &flotillav1.ExecuteRequest{OperationId: 1, Group: 2, Operation: transfer}); status.Code(err) != codes.InvalidArgument {
			t.Errorf("an operation without a cluster ID returned %v, want InvalidArgument", err)
		}
		if answer, err := a.controller().Execute(ctx, &flotillav1.ExecuteRequest{ClusterId: a.identity.ClusterID, OperationId: 1, Group: 77, Operation: transfer}); err != nil || answer.Accepted {
			t.Errorf("an operation on an unknown group returned %v, %v; want it not accepted", answer, err)
		}
		stale := &flotillav1.ExecuteRequest_ChangeMembership{ChangeMembership: &flotillav1.ChangeMembership{Members: []*flotillav1.GroupMember{{ReplicaId: 1, NodeId: 1}, {ReplicaId: 2, NodeId: 2}}}}
		if answer, err := a.controller().Execute(ctx, &flotillav1.ExecuteRequest{ClusterId: a.identity.ClusterID, OperationId: 1, Group: 2, Epoch: 0, Operation: stale}); err != nil || answer.Accepted {
			t.Errorf("a membership change for an outdated epoch returned %v, %v; want it not accepted", answer, err)
		}
		alreadyApplied := &flotillav1.ExecuteRequest_ChangeMembership{ChangeMembership: &flotillav1.ChangeMembership{Members: []*flotillav1.GroupMember{{ReplicaId: 1, NodeId: 1}}}}
		if answer, err := a.controller().Execute(ctx, &flotillav1.ExecuteRequest{ClusterId: a.identity.ClusterID, OperationId: 1, Group: 2, Epoch: 0, Operation: alreadyApplied}); err != nil || !answer.Accepted {
			t.Errorf("a membership change that was already made returned %v, %v; want it accepted", answer, err)
		}
	})
}

// A call that takes the leader longer than forwardTimeout still succeeds within the caller's deadline.
func TestForwardingIsPatient(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(16 /* shards */, 3 /* replicas */, 1 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 1 /* groups */, 16 /* shards */, 3 /* voters */)
		ctx, cancel := context.WithTimeout(t.Context(), 12*time.Second)
		defer cancel()
		answer, err := forwardTo(ctx, nodes[1].controller(), func(context.Context) (string, error) { return "", errElsewhere },
			func(ctx context.Context, _ grpc.ClientConnInterface) (string, error) {
				select {
				case <-time.After(forwardTimeout + time.Second):
					return "done", nil
				case <-ctx.Done():
					return "", ctx.Err()
				}
			})
		if answer != "done" || err != nil {
			t.Errorf("the slow forwarded call returned %q, %v; want it to succeed", answer, err)
		}
	})
}

// A forwarded call fails in bounded time if there is no leader.
func TestForwardingIsBounded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a, b := f.add("a", ""), f.add("b", "")
		mustInit(t, a, initRequest(16 /* shards */, 1 /* replicas */, 1 /* groups */))
		waitSettled(t, f, 5*time.Second, 2 /* nodes */, 1 /* groups */, 16 /* shards */, 1 /* voters */)
		a.crash()
		began := time.Now()
		_, err := b.controller().GetConfig(context.Background(), &flotillav1.GetConfigRequest{})
		if took := time.Since(began); status.Code(err) != codes.Unavailable || took > callTimeout+time.Second {
			t.Errorf("GetConfig without a leader returned %v after %v, want Unavailable within callTimeout", err, took)
		}
		ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
		defer cancel()
		if _, err := b.controller().GetConfig(ctx, &flotillav1.GetConfigRequest{}); err == nil || errors.Is(err, context.Canceled) {
			t.Errorf("GetConfig without a leader and with a deadline returned %v, want an error other than Canceled", err)
		}
	})
}

// A node of another cluster may take over the address of one of our nodes. It must refuse our calls. Otherwise it
// would report our replicas as removed.
func TestANodeOfAnotherClusterRefusesOurCalls(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a, b := f.add("a", "z1"), f.add("b", "z1")
		mustInit(t, a, initRequest(16 /* shards */, 1 /* replicas */, 1 /* groups */))
		waitFor(t, "b to be registered", time.Minute, func() bool { _, known := b.controller().Identity(); return known })
		ask := func() error {
			conns := b.controller().Conns(1)
			if len(conns) == 0 {
				t.Fatal("node 1 has no address")
			}
			_, err := flotillav1.NewClusterClient(conns[0]).ReplicaState(t.Context(), &flotillav1.ReplicaStateRequest{Group: 1, ReplicaId: 7})
			return err
		}
		if err := ask(); err != nil {
			t.Fatalf("a call to a node of the same cluster: %v", err)
		}
		ctrl := a.controller()
		ctrl.mu.Lock()
		ctrl.id.ClusterID = "another"
		ctrl.mu.Unlock()
		if err := ask(); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "another") {
			t.Errorf("a call to a node of another cluster: got %v, want Unavailable", err)
		}
	})
}
