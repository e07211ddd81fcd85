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
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// settled returns nil if the cluster matches the Init request: the groups exist and have all shards, and the config
// group has its replicas.
func (f *fakeCluster) settled(nodes, groups, shards, voters int) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	born, total := 0, 0
	for id, g := range f.groups {
		if id == raft.ConfigGroup {
			if len(g.membership.Voters) != voters || len(g.membership.Learners) != 0 {
				return fmt.Errorf("config group: %d voters %d learners", len(g.membership.Voters), len(g.membership.Learners))
			}
			continue
		}
		if g.shards != nil {
			born++
			total += len(g.shards)
		}
		if g.births > 1 {
			f.t.Errorf("group %d was born %d times", id, g.births)
		}
	}
	if born != groups || total != shards {
		return fmt.Errorf("%d groups born with %d shards", born, total)
	}
	for _, n := range f.nodes {
		if !n.alive {
			continue
		}
		m := n.ctrl.Maps().Current()
		if m == nil || len(m.Nodes) != nodes || m.Config != 1 {
			return fmt.Errorf("%s has no such map", n.reg.Name)
		}
		for _, a := range m.Shards {
			if a.Group < 2 || a.Generation != 1 {
				return fmt.Errorf("%s: a shard is %+v", n.reg.Name, a)
			}
		}
		if n.machine != nil && slices.ContainsFunc(n.machine.State().Groups, func(g topology.Group) bool { return !g.Born && g.ID != raft.ConfigGroup }) {
			return fmt.Errorf("%s has not recorded that all groups are born", n.reg.Name)
		}
		g, _ := m.Group(raft.ConfigGroup)
		if len(g.Members) != voters || slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Learner }) {
			return fmt.Errorf("%s sees config members %v", n.reg.Name, g.Members)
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
		t.Fatalf("init: %v", err)
	}
	return answer
}

func waitSettled(t *testing.T, f *fakeCluster, limit time.Duration, nodes, groups, shards, voters int) time.Duration {
	t.Helper()
	began := time.Now()
	if err := wait.Poll(limit, func() error { return f.settled(nodes, groups, shards, voters) }); err != nil {
		t.Fatalf("not settled %v\n%s", err, f.describe())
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
		answer := mustInit(t, a, initRequest(256, 3, 4))
		if answer.Warning == "" || len(answer.ClusterId) != 36 {
			t.Errorf("init answered %v", answer)
		}
		took := waitSettled(t, f, 5*time.Second, 3, 4, 256, 3)
		// The time includes two elections of 100 ms: one of the config group, and one of the other groups.
		if took > 600*time.Millisecond {
			t.Errorf("bring-up took %v", took)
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

func TestBringUpGrowsToFive(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a := f.add("a", "z1")
		mustInit(t, a, initRequest(64, 1, 2))
		waitSettled(t, f, 5*time.Second, 1, 2, 64, 1)
		for i, name := range []string{"b", "c"} {
			f.add(name, fmt.Sprint("z", i))
		}
		waitSettled(t, f, 5*time.Second, 3, 2, 64, 3)
		f.add("d", "z0")
		waitFor(t, "four nodes", time.Second, func() bool { return f.settled(4, 2, 64, 3) == nil })
		time.Sleep(3 * time.Second)
		if err := f.settled(4, 2, 64, 3); err != nil {
			t.Fatalf("four nodes: %v", err)
		}
		f.add("e", "z2")
		waitSettled(t, f, 5*time.Second, 5, 2, 64, 5)
	})
}

// TestBringUpCrashingTheLeader crashes the config group's leader before or after each proposal of the bring-up, and
// again three proposals later.
func TestBringUpCrashingTheLeader(t *testing.T) {
	for number := range 24 {
		for _, applied := range []bool{false, true} {
			t.Run(fmt.Sprintf("%d-%v", number, applied), func(t *testing.T) {
				bubble.Test(t, func(t *testing.T) {
					f := newFakeCluster(t)
					f.crash = func(proposal int, after bool) bool {
						return (proposal == number || proposal == number+3) && after == applied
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
							t.Fatalf("init: %v", err)
						}
						time.Sleep(50 * time.Millisecond)
					}
					waitSettled(t, f, 30*time.Second, 3, 4, 32, 3)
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
			t.Errorf("replicas differ")
		}
	}
}

func TestInitIsRefused(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a, b := f.add("a", ""), f.add("b", "")
		ctx := context.Background()
		for _, invalid := range []*flotillav1.InitRequest{initRequest(100, 3, 4), initRequest(256, 0, 4), initRequest(256, 10, 4), initRequest(4, 3, 5), initRequest(0, 3, 1), initRequest(1<<20, 3, 1)} {
			if _, err := a.controller().Init(ctx, invalid); status.Code(err) != codes.InvalidArgument {
				t.Errorf("%v: %v", invalid, err)
			}
		}
		if _, err := a.controller().GetStatus(ctx, &flotillav1.GetStatusRequest{}); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "flotilla init") {
			t.Errorf("status before init: %v", err)
		}
		mustInit(t, a, initRequest(256, 3, 4))
		for _, n := range []*fakeNode{a, b} {
			if _, err := n.controller().Init(ctx, initRequest(256, 3, 4)); status.Code(err) != codes.FailedPrecondition {
				t.Errorf("a second init at %s: %v", n.reg.Name, err)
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
		mustInit(t, a, initRequest(16, 3, 2))
		waitFor(t, "b registered", time.Second, func() bool { _, ok := b.controller().Identity(); return ok })
		ctx := context.Background()
		_, err := b.controller().Register(ctx, &flotillav1.RegisterRequest{Protocol: protocol.Highest, RandomId: "other", Name: "a", Addr: "x:1"})
		if status.Code(err) != codes.AlreadyExists || !strings.Contains(err.Error(), "flotilla node remove a") {
			t.Errorf("a known name with another random id: %v", err)
		}
		again, err := b.controller().Register(ctx, &flotillav1.RegisterRequest{Protocol: protocol.Highest, RandomId: "random-b", Name: "b", Addr: "b:7000"})
		if err != nil || again.NodeId != 2 {
			t.Errorf("register again: %v %v", again, err)
		}
		_, err = b.controller().Register(ctx, &flotillav1.RegisterRequest{Protocol: protocol.Highest, RandomId: "random-b", Name: "b", Addr: "b:7000", ClusterId: "another"})
		if status.Code(err) != codes.FailedPrecondition {
			t.Errorf("another cluster: %v", err)
		}
		_, err = b.controller().Register(ctx, &flotillav1.RegisterRequest{Protocol: protocol.Highest, RandomId: "new", Name: "new", Addr: "b:7000", NodeId: 9})
		if status.Code(err) != codes.FailedPrecondition {
			t.Errorf("an unknown node id: %v", err)
		}
		next := protocol.Ours().Current + 1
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
	r := registrationToWire(Identity{}, topology.Registration{RandomID: "random", Name: "n", Addr: "n:7000"}, protocol.Ours())
	if err := c.checkProtocol(r); err != nil || r.Protocol != protocol.Ours().Current {
		t.Fatalf("a node of this build says %d: %v", r.Protocol, err)
	}
	r.Protocol, r.OldestProtocol = r.Protocol+1, r.Protocol+1
	for range 3 {
		if _, err := c.Register(t.Context(), r); status.Code(err) != codes.FailedPrecondition {
			t.Fatal(err)
		}
	}
	if got := strings.Count(log.String(), "node refused"); got != 1 {
		t.Errorf("logged %d times:\n%s", got, log.String())
	}
}

// All nodes stop and restart at new addresses. They find each other through gossip alone, and the map gets the new
// addresses.
func TestRestartElsewhere(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(16, 3, 2))
		waitSettled(t, f, 5*time.Second, 3, 2, 16, 3)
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
		mustInit(t, nodes[0], initRequest(16, 3, 2))
		waitSettled(t, f, 5*time.Second, 3, 2, 16, 3)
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
		mustInit(t, a, initRequest(16, 3, 2))
		waitSettled(t, f, 5*time.Second, 3, 2, 16, 3)
		d := f.add("d", "")
		waitSettled(t, f, 5*time.Second, 4, 2, 16, 3)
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
			t.Errorf("linearizable map at d: %v", err)
		}
		config, err := d.controller().GetConfig(ctx, &flotillav1.GetConfigRequest{})
		if err != nil || config.Num != 1 || len(config.Shards) != 16 || len(config.Groups) != 2 {
			t.Errorf("config at d: %v %v", config, err)
		}
		if _, err := d.controller().GetConfig(ctx, &flotillav1.GetConfigRequest{Num: 2}); status.Code(err) != codes.NotFound {
			t.Errorf("config 2: %v", err)
		}
		events, err := d.controller().ListEvents(ctx, &flotillav1.ListEventsRequest{Limit: 3})
		if err != nil || len(events.Events) != 3 {
			t.Errorf("events at d: %v %v", events, err)
		}
		for _, want := range []struct {
			key            raft.ReplicaKey
			removed, known bool
		}{{raft.ReplicaKey{Group: 2, Replica: 1}, false, true}, {raft.ReplicaKey{Group: 2, Replica: 9}, false, false}, {raft.ReplicaKey{Group: 99, Replica: 1}, false, false}} {
			got, err := d.controller().ReplicaState(ctx, &flotillav1.ReplicaStateRequest{Group: uint64(want.key.Group), ReplicaId: uint64(want.key.Replica)})
			if err != nil || got.Removed != want.removed || got.Known != want.known {
				t.Errorf("%v: %v %v", want.key, got, err)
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
		mustInit(t, a, initRequest(16, 3, 2))
		waitSettled(t, f, 5*time.Second, 3, 2, 16, 3)
		f.mu.Lock()
		leader, other := a, b
		if f.groups[raft.ConfigGroup].leader == b.identity.Node {
			leader, other = b, a
		}
		other.lags = true
		f.mu.Unlock()
		g, _ := leader.machine.State().Group(2)
		kept := slices.DeleteFunc(slices.Clone(g.Members), func(m shardmap.Member) bool { return m.Replica == 1 })
		if _, err := leader.controller().propose(t.Context(), topology.Observe{Group: 2, Epoch: g.Epoch + 1, Members: kept}); err != nil {
			t.Fatal(err)
		}
		if removed, _ := other.machine.State().Removed(raft.ReplicaKey{Group: 2, Replica: 1}); removed {
			t.Fatal("the replica does not lag, so the test is ineffective")
		}
		got, err := other.controller().ReplicaState(t.Context(), &flotillav1.ReplicaStateRequest{Group: 2, ReplicaId: 1})
		if err != nil || !got.Removed || !got.Known {
			t.Errorf("a replica that was removed: %v, %v", got, err)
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
		mustInit(t, nodes[0], initRequest(16, 3, 2))
		waitSettled(t, f, 5*time.Second, 3, 2, 16, 3)
		f.mu.Lock()
		leaderIndex := slices.IndexFunc(nodes, func(n *fakeNode) bool { return n.identity.Node == f.groups[raft.ConfigGroup].leader })
		leader, other := nodes[leaderIndex], nodes[(leaderIndex+1)%3]
		other.severed = true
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
		other.severed = false
		f.mu.Unlock()
		waitFor(t, "the local replica to count as fresh", 5*time.Second, func() bool { _, fresh := other.controller().local(); return fresh })
	})
}

func TestStatusAnswersAnyway(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(16, 3, 4))
		waitSettled(t, f, 5*time.Second, 3, 4, 16, 3)
		f.checkLeadersEven(t)
		ctx := context.Background()
		s, err := nodes[2].controller().GetStatus(ctx, &flotillav1.GetStatusRequest{Shards: true})
		if err != nil || len(s.Nodes) != 3 || len(s.Groups) != 5 || len(s.Shards) != 16 || len(s.WaitingFor) != 0 {
			t.Fatalf("status: %v %v", s, err)
		}
		for _, shard := range s.Shards {
			if shard.Keys != 7 || shard.State != "owned" {
				t.Errorf("shard %v", shard)
			}
		}
		for _, g := range s.Groups {
			if g.LeaderNode == 0 || g.Term <= 0 || len(g.Replicas) != 3 {
				t.Errorf("group %v", g)
			}
		}
		if len(s.TxnWaits) != 3 || s.TxnWaits[0].Group != 3 || s.TxnWaits[2].Group != 5 {
			t.Errorf("transactions that wait: %v", s.TxnWaits)
		}
		nodes[1].crash()
		began := time.Now()
		s, err = nodes[2].controller().GetStatus(ctx, &flotillav1.GetStatusRequest{})
		if took := time.Since(began); err != nil || took > statusTimeout {
			t.Fatalf("status with a dead node: %v after %v", err, took)
		}
		if down := s.Nodes[nodes[1].identity.Node-1]; down.Leaders != -1 || down.Replicas != -1 || down.Node.State != "down" {
			t.Errorf("the dead node: %v", down)
		}
		for _, g := range s.Groups {
			if g.LeaderNode == 0 && (g.Term != -1 || g.Replicas[0].MatchLag != -1) {
				t.Errorf("a group without a leader: %v", g)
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
		mustInit(t, nodes[0], initRequest(16, 3, 1))
		waitSettled(t, f, 5*time.Second, 3, 1, 16, 3)
		ctx := context.Background()
		transferTo := func(to uint64) *flotillav1.ExecuteRequest {
			return &flotillav1.ExecuteRequest{Group: 2, Operation: &flotillav1.ExecuteRequest_TransferLeader{TransferLeader: &flotillav1.TransferLeader{ToNode: to}}}
		}
		if _, err := nodes[1].controller().Execute(ctx, transferTo(9)); status.Code(err) != codes.InvalidArgument {
			t.Errorf("to a node that has no replica: %v", err)
		}
		if answer, err := nodes[1].controller().Execute(ctx, transferTo(3)); err != nil || !answer.Accepted {
			t.Fatalf("transfer request: %v %v", answer, err)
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
		mustInit(t, nodes[0], initRequest(16, 3, 3))
		waitSettled(t, f, 5*time.Second, 3, 3, 16, 3)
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
		f.changed()
		for range 200 {
			time.Sleep(100 * time.Millisecond)
			f.mu.Lock()
			for id, g := range f.groups {
				if g.leader == 1 {
					t.Errorf("group %d was handed back", id)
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
		mustInit(t, a, initRequest(16, 1, 1))
		waitSettled(t, f, 5*time.Second, 1, 1, 16, 1)
		ctx := context.Background()
		transfer := &flotillav1.ExecuteRequest_TransferLeader{TransferLeader: &flotillav1.TransferLeader{ToNode: 1}}
		if _, err := a.controller().Execute(ctx, &flotillav1.ExecuteRequest{ClusterId: "another", OperationId: 1, Group: 2, Operation: transfer}); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("another cluster: %v", err)
		}
		if _, err := a.controller().Execute(ctx, &flotillav1.ExecuteRequest{OperationId: 1, Group: 2, Operation: transfer}); status.Code(err) != codes.InvalidArgument {
			t.Errorf("no cluster: %v", err)
		}
		if answer, err := a.controller().Execute(ctx, &flotillav1.ExecuteRequest{ClusterId: a.identity.ClusterID, OperationId: 1, Group: 77, Operation: transfer}); err != nil || answer.Accepted {
			t.Errorf("no such group: %v %v", answer, err)
		}
		stale := &flotillav1.ExecuteRequest_ChangeMembership{ChangeMembership: &flotillav1.ChangeMembership{Members: []*flotillav1.GroupMember{{ReplicaId: 1, NodeId: 1}, {ReplicaId: 2, NodeId: 2}}}}
		if answer, err := a.controller().Execute(ctx, &flotillav1.ExecuteRequest{ClusterId: a.identity.ClusterID, OperationId: 1, Group: 2, Epoch: 0, Operation: stale}); err != nil || answer.Accepted {
			t.Errorf("an outdated epoch: %v %v", answer, err)
		}
		applied := &flotillav1.ExecuteRequest_ChangeMembership{ChangeMembership: &flotillav1.ChangeMembership{Members: []*flotillav1.GroupMember{{ReplicaId: 1, NodeId: 1}}}}
		if answer, err := a.controller().Execute(ctx, &flotillav1.ExecuteRequest{ClusterId: a.identity.ClusterID, OperationId: 1, Group: 2, Epoch: 0, Operation: applied}); err != nil || !answer.Accepted {
			t.Errorf("a change that was made: %v %v", answer, err)
		}
	})
}

// A call that takes the leader longer than forwardTimeout still succeeds within the caller's deadline.
func TestForwardingIsPatient(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(16, 3, 1))
		waitSettled(t, f, 5*time.Second, 3, 1, 16, 3)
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
			t.Errorf("%q, %v", answer, err)
		}
	})
}

// A forwarded call fails in bounded time if there is no leader.
func TestForwardingIsBounded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a, b := f.add("a", ""), f.add("b", "")
		mustInit(t, a, initRequest(16, 1, 1))
		waitSettled(t, f, 5*time.Second, 2, 1, 16, 1)
		a.crash()
		began := time.Now()
		_, err := b.controller().GetConfig(context.Background(), &flotillav1.GetConfigRequest{})
		if took := time.Since(began); status.Code(err) != codes.Unavailable || took > callTimeout+time.Second {
			t.Errorf("%v after %v", err, took)
		}
		ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
		defer cancel()
		if _, err := b.controller().GetConfig(ctx, &flotillav1.GetConfigRequest{}); err == nil || errors.Is(err, context.Canceled) {
			t.Errorf("with a deadline: %v", err)
		}
	})
}

// A node of another cluster that has taken over the address of one of our nodes must refuse our calls. Otherwise it
// would report our replicas as removed.
func TestANodeOfAnotherClusterRefusesOurCalls(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a, b := f.add("a", "z1"), f.add("b", "z1")
		mustInit(t, a, initRequest(16, 1, 1))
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
