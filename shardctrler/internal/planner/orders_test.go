package planner

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// newOrdersFleet returns a fleet with 64 shards in 8 groups.
func newOrdersFleet(t *testing.T, nodes int, zones string) *fleet {
	return newFleet(t, topology.Init{Shards: 64, Replicas: 3, Groups: 8}, 64*gb, machines(nodes, zones, 4, 200*gb))
}

func moveRange(first, last shardmap.ShardID, to raft.GroupID) (c topology.MoveShards) {
	for shard := first; shard <= last; shard++ {
		c.Shards = append(c.Shards, topology.Reassigned{Shard: shard, To: to})
	}
	return c
}

// mustRefuse checks that an order is refused with a text, and changes nothing.
func (f *fleet) mustRefuse(c topology.Command, text string) {
	f.t.Helper()
	before := f.state.Digest()
	if err := f.order(c); err == nil || !strings.Contains(err.Error(), text) || f.state.Digest() != before {
		f.t.Errorf("%+v: got %v, want a refusal with %q and no change", c, err, text)
	}
}

// mustOrderTwice checks that an order replays and is stored, and that repeating it changes nothing.
func (f *fleet) mustOrderTwice(c topology.Command) {
	f.t.Helper()
	f.mustOrder(c)
	if difference, err := Replay(&f.state.Decisions[len(f.state.Decisions)-1]); difference != "" || err != nil {
		f.t.Errorf("%+v replays differently: %s, %v", c, difference, err)
	}
	f.mustBeIdle(c)
}

// mustBeIdle checks that an order succeeds without effect.
func (f *fleet) mustBeIdle(c topology.Command) {
	f.t.Helper()
	digest, event := f.state.Digest(), f.state.LastEvent
	f.mustOrder(c)
	if f.state.Digest() != digest || f.state.LastEvent != event {
		f.t.Errorf("repeating %+v has changed the state", c)
	}
}

func (f *fleet) groupNodes(id raft.GroupID) []raft.NodeID {
	g, _ := f.state.Group(id)
	return nodesOf(g.Members)
}

// slowLearners keeps all learners from catching up.
func slowLearners(o *topology.Observed) {
	for _, g := range o.Groups {
		for i := range g.Members {
			if g.Members[i].Learner {
				g.Members[i].Lag = 10 * LearnerLagMax
			}
		}
	}
}

func (f *fleet) learnerCount() (n int) {
	for _, g := range f.state.Groups {
		for _, m := range g.Members {
			if m.Learner {
				n++
			}
		}
	}
	return n
}

func TestMoveShardsIsOneOrder(t *testing.T) {
	f := newOrdersFleet(t, 6, "abc")
	f.mustRefuse(moveRange(60, 64, 5), "there is no shard 64")
	f.mustRefuse(topology.MoveShards{Shards: []topology.Reassigned{{Shard: 0, To: 5}, {Shard: 1, To: 77}}}, "there is no group 77")
	f.mustRefuse(topology.MoveShards{Shards: []topology.Reassigned{{Shard: 0, To: 5}, {Shard: 0, To: 6}}}, "named twice")
	f.mustRefuse(topology.MoveShards{}, "names no shard")

	config, order := f.state.Config().Num, moveRange(0, 15, 5)
	f.mustOrderTwice(order)
	if f.state.Config().Num != config+1 {
		t.Errorf("the order has made %d configs, want one", f.state.Config().Num-config)
	}
	f.settle()
	f.mustBeIdle(order)
	f.mustBeIdle(topology.OrderMove{Shard: 3, To: 5})
	var ordered []shardmap.ShardID
	for _, r := range order.Shards {
		ordered = append(ordered, r.Shard)
	}
	if got := f.state.ShardsOf(5); !slices.Equal(got[:16], ordered) || !slices.Equal(f.state.Config().Pinned, ordered) {
		t.Errorf("group 5 has the shards %v, and %v are pinned; want 0-15", got, f.state.Config().Pinned)
	}
	f.mustOrderTwice(moveRange(1, 15, 0))
	f.mustOrderTwice(topology.OrderMove{Shard: 40, To: f.state.Shards[40].Group})
	if got := f.state.Config().Pinned; !slices.Equal(got, []shardmap.ShardID{0, 40}) {
		t.Errorf("the shards %v are pinned, want 0 and 40", got)
	}
}

// Each shard fits, but all together do not.
func TestMoveShardsChecksTheRoomOfAll(t *testing.T) {
	f := newFleet(t, topology.Init{Shards: 64, Replicas: 3, Groups: 8}, 64*gb, machines(6, "abc", 4, 60*gb))
	f.mustRefuse(moveRange(0, 63, 5), "no room for these shards")
	f.mustOrder(moveRange(0, 7, 5))
}

// A shard reaches the group of the latest order, however its earlier move ends.
func TestALaterOrderOverrulesAMove(t *testing.T) {
	for _, end := range []topology.MoveState{topology.MoveCancelled, topology.MoveDone, topology.MoveFailed} {
		for _, wasPinned := range []bool{false, true} {
			f := newOrdersFleet(t, 6, "abc")
			shard := f.state.ShardsOf(2)[0]
			if wasPinned {
				f.mustOrder(moveRange(shard, shard, 2))
			}
			f.mustOrder(moveRange(shard, shard, 3))
			if err := f.apply(topology.Commit{Operations: Plan(f.state, f.observe())}); err != nil {
				t.Fatal(err)
			}
			f.mustOrderTwice(moveRange(shard, shard, 4))
			m, _ := f.state.MoveOfShard(shard)
			if !m.Cancel || m.To != 3 {
				t.Fatalf("the first move is %+v, want it cancelled", m)
			}
			f.mustOrder(topology.ReportMove{Move: m.ID, State: end, Bytes: -1})
			f.settle()
			if got := f.state.Shards[shard].Group; got != 4 {
				t.Errorf("after the first move was %v, the shard is in group %d, want 4", end, got)
			}
		}
	}
}

func TestDrainNodesIsOneOrder(t *testing.T) {
	f := newOrdersFleet(t, 6, "a")
	f.mustRefuse(topology.DrainNodes{Nodes: []raft.NodeID{1, 2, 3, 4}}, "2 nodes are up, and a group needs 3")
	f.mustRefuse(topology.DrainNodes{Nodes: []raft.NodeID{1, 9}}, "there is no node 9")
	f.mustOrderTwice(topology.DrainNodes{Nodes: []raft.NodeID{5, 6}})
	f.settle()
	if left := topology.ReplicasAt(f.state, 5) + topology.ReplicasAt(f.state, 6); left > 0 {
		t.Errorf("%d replicas are left on the drained nodes", left)
	}
	f.mustOrderTwice(topology.DrainNodes{Nodes: []raft.NodeID{4, 5, 6}, Back: true})

	tight := newFleet(t, topology.Init{Shards: 64, Replicas: 3, Groups: 8}, 64*gb, machines(6, "a", 4, 50*gb))
	tight.mustRefuse(topology.DrainNodes{Nodes: []raft.NodeID{4, 5, 6}}, "no room for the replicas of these nodes")
}

func TestTheEndOfADrainEndsItsCopies(t *testing.T) {
	for _, back := range []topology.Command{topology.DrainNode{Node: 6, Back: true}, topology.DrainNodes{Nodes: []raft.NodeID{6}, Back: true}} {
		f := newOrdersFleet(t, 6, "a")
		// The new node is so empty that a learner on it would be welcome to replace any voter.
		f.mustOrder(topology.Set{Name: topology.SettingBalancing})
		f.join(machine{"a", 4, 200 * gb})
		before := f.state
		f.distort = slowLearners
		f.mustOrder(topology.DrainNode{Node: 6})
		observed := f.plannerInput()
		latePlan := topology.CommitPlan(f.state, observed, Plan(f.state, observed))
		f.mustOrder(back)
		f.mustOrder(latePlan)
		if f.learnerCount() > 0 {
			t.Fatal("a plan from before the end of the drain has added learners")
		}

		f.mustOrder(topology.DrainNode{Node: 6})
		f.settle()
		if f.learnerCount() == 0 {
			t.Fatal("the drain copies nothing")
		}
		f.mustOrder(back)
		f.distort = func(*topology.Observed) {}
		f.settle()
		for _, g := range before.Groups {
			if got := f.groupNodes(g.ID); !slices.Equal(got, nodesOf(g.Members)) {
				t.Errorf("group %d is on the nodes %v, want %v", g.ID, got, nodesOf(g.Members))
			}
		}
	}
}

func TestTheEndOfOneDrainKeepsTheCopiesOfAnother(t *testing.T) {
	f := newOrdersFleet(t, 7, "a")
	f.mustOrder(topology.Set{Name: topology.SettingBalancing})
	both := f.groupNodes(2)[:2]
	f.distort = slowLearners
	f.mustOrder(topology.DrainNodes{Nodes: both})
	f.settle()
	if got := f.groupNodes(2); len(got) != 5 {
		t.Fatalf("group 2 is on the nodes %v, want two learners", got)
	}
	f.mustOrder(topology.DrainNodes{Nodes: both[:1], Back: true})
	f.settle()
	if got := f.groupNodes(2); len(got) != 4 {
		t.Errorf("group 2 is on the nodes %v, want one learner", got)
	}
	f.distort = func(*topology.Observed) {}
	f.settle()
	if got := f.groupNodes(2); !slices.Contains(got, both[0]) || slices.Contains(got, both[1]) {
		t.Errorf("group 2 is on the nodes %v, want %d and not %d", got, both[0], both[1])
	}
}

// Release 0.8.0 removes groups during a drain, and a leader of this release may inherit that.
func TestTheEndOfADrainKeepsItsGroups(t *testing.T) {
	f := newFleet(t, topology.Init{Shards: 256, Replicas: 3, Groups: 4, AutoGroups: true}, 64*gb, machines(6, "a", 4, 200*gb))
	before := f.state
	f.mustOrder(topology.DrainNode{Node: 6})
	p := newPlanner(f.state, f.observe())
	p.removeGroups(p.groupsToRemove(1), "five nodes need fewer groups")
	f.mustOrder(topology.Commit{Operations: p.operations})
	f.mustOrder(topology.Commit{Operations: slices.DeleteFunc(Plan(f.state, f.observe()), func(o topology.Operation) bool {
		_, onGroup := o.Group()
		return onGroup
	})})
	if len(f.state.MovingShards()) == 0 {
		t.Fatal("the drain moves no shards")
	}
	f.mustOrderTwice(topology.DrainNode{Node: 6, Back: true})
	f.settle()
	if f.copiedBytes > 0 || !slices.Equal(f.state.ServingGroups(), before.ServingGroups()) {
		t.Errorf("%d bytes were copied, and the groups are %v; want none, and %v", f.copiedBytes, f.state.ServingGroups(), before.ServingGroups())
	}
}

// replicaOrder returns an order for a group, whose target is in the same zone as its source or in another one.
func (f *fleet) replicaOrder(id raft.GroupID, sameZone bool) topology.MoveReplica {
	nodes := f.groupNodes(id)
	from, _ := f.state.Node(nodes[0])
	i := slices.IndexFunc(f.state.Nodes, func(n topology.Node) bool { return !slices.Contains(nodes, n.ID) && (n.Zone == from.Zone) == sameZone })
	return topology.MoveReplica{Group: id, From: from.ID, To: f.state.Nodes[i].ID}
}

func TestAMovedReplicaStays(t *testing.T) {
	f := newOrdersFleet(t, 6, "a")
	// Node 6 gets a replica of every group, which balancing would never allow.
	var orders []topology.MoveReplica
	for _, g := range f.state.Groups {
		order := topology.MoveReplica{Group: g.ID, From: f.groupNodes(g.ID)[0], To: 6}
		if g.HasMember(6) {
			order.From = subtractNodes([]raft.NodeID{1, 2, 3, 4, 5}, f.groupNodes(g.ID))[0]
		}
		orders = append(orders, order)
		f.mustOrderTwice(order)
	}
	f.settle()
	for _, order := range orders {
		if got := f.groupNodes(order.Group); !slices.Contains(got, 6) || slices.Contains(got, order.From) {
			t.Errorf("after %+v, the group is on the nodes %v", order, got)
		}
		f.mustBeIdle(order)
	}
	for _, order := range orders {
		f.mustOrderTwice(topology.UnpinReplicas{Group: order.Group})
	}
	f.settle()
	if n := topology.ReplicasAt(f.state, 6); n > 6 {
		t.Errorf("node 6 still has %d replicas without the pins", n)
	}
}

func TestMoveReplicaRefusals(t *testing.T) {
	f := newOrdersFleet(t, 9, "abc")
	order, nodes := f.replicaOrder(2, true), f.groupNodes(2)
	f.mustRefuse(f.replicaOrder(2, false), "spread over fewer zones")
	f.mustRefuse(topology.MoveReplica{Group: 77, From: 1, To: 2}, "there is no group 77")
	f.mustRefuse(topology.MoveReplica{Group: 2, From: nodes[0], To: 77}, "there is no node 77")
	f.mustRefuse(topology.MoveReplica{Group: 2, From: nodes[0], To: nodes[1]}, "already")
	f.mustRefuse(topology.MoveReplica{Group: 2, From: f.replicaOrder(2, false).To, To: order.To}, "has no voting replica")
	f.observed.Nodes[order.To-1].Disk.Free = gb
	f.mustRefuse(order, "no room for a replica")
}

func TestAnUndoneReplicaOrderReplacesNobody(t *testing.T) {
	for _, undo := range []func(topology.MoveReplica) topology.Command{
		func(c topology.MoveReplica) topology.Command { return topology.UnpinReplicas{Group: c.Group} },
		func(c topology.MoveReplica) topology.Command { return topology.DrainNode{Node: c.To} },
		func(topology.MoveReplica) topology.Command { return topology.CancelAllMoves{} },
	} {
		f := newOrdersFleet(t, 6, "a")
		f.mustOrder(topology.Set{Name: topology.SettingBalancing})
		f.join(machine{"a", 4, 200 * gb})
		before := f.groupNodes(2)
		order := topology.MoveReplica{Group: 2, From: before[0], To: 7}
		f.distort = slowLearners
		f.mustOrder(order)
		f.settle()
		if !slices.Contains(f.groupNodes(2), 7) {
			t.Fatal("the order copies nothing while balancing is off")
		}
		f.mustOrder(undo(order))
		f.distort = func(*topology.Observed) {}
		f.settle()
		if got := f.groupNodes(2); !slices.Equal(got, before) || f.state.Placement(2).Pins != nil {
			t.Errorf("after %+v, the group is on the nodes %v with the pins %v; want %v and none", undo(order), got, f.state.Placement(2).Pins, before)
		}
	}
}

func TestAReversedReplicaOrderEndsTheMove(t *testing.T) {
	f := newOrdersFleet(t, 6, "a")
	order, before := f.replicaOrder(2, true), f.groupNodes(2)
	f.distort = slowLearners
	f.mustOrder(order)
	f.settle()
	f.mustOrderTwice(topology.MoveReplica{Group: 2, From: order.To, To: order.From})
	f.distort = func(*topology.Observed) {}
	f.settle()
	want := []topology.ReplicaPin{{Node: order.From, From: order.To}}
	if got, pins := f.groupNodes(2), f.state.Placement(2).Pins; !slices.Equal(got, before) || !slices.Equal(pins, want) {
		t.Errorf("the group is on the nodes %v with the pins %+v; want %v and %+v", got, pins, before, want)
	}
}

func TestAReplicaThatIsLeavingCannotBePinned(t *testing.T) {
	f := newOrdersFleet(t, 6, "a")
	order := f.replicaOrder(2, true)
	g, _ := f.state.Group(2)
	staying := slices.DeleteFunc(slices.Clone(g.Members), func(m shardmap.Member) bool { return m.Node == order.From })
	f.apply(topology.Commit{Operations: []topology.Operation{{Body: topology.ChangeMembership{Group: 2, Epoch: g.Epoch, Members: staying}}}})
	f.mustRefuse(topology.MoveReplica{Group: 2, From: order.To, To: order.From}, "just giving up its replica")
}

// An order whose target is down delays no repair, and is carried out when the target is back.
func TestAReplicaOrderWaitsForItsTarget(t *testing.T) {
	f := newOrdersFleet(t, 9, "a")
	order, lost := f.replicaOrder(2, true), f.groupNodes(2)[2]
	f.mustOrder(order)
	f.silence(topology.DownAfter, func(n topology.Node) bool { return n.ID == order.To })
	f.silence(24*time.Hour, func(n topology.Node) bool { return n.ID == lost })
	f.settle()
	if got := f.groupNodes(2); slices.Contains(got, lost) || !slices.Contains(got, order.From) || len(got) != 3 {
		t.Fatalf("the group is on the nodes %v, want three with %d and without %d", got, order.From, lost)
	}
	f.silence(0, func(n topology.Node) bool { return n.ID == order.To })
	f.settle()
	if got := f.groupNodes(2); !slices.Contains(got, order.To) || slices.Contains(got, order.From) {
		t.Errorf("after %+v, the group is on the nodes %v", order, got)
	}
}

// groupsOutside returns the data groups that have no replica in a zone.
func (f *fleet) groupsOutside(zone string) (groups []raft.GroupID) {
	for _, g := range f.state.DataGroups() {
		if !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return f.state.Nodes[m.Node-1].Zone == zone }) {
			groups = append(groups, g.ID)
		}
	}
	return groups
}

func (f *fleet) mustWarn(text string) {
	f.t.Helper()
	f.settle()
	if got := strings.Join(f.notes.Warnings, "\n"); !strings.Contains(got, "no replica in the leader-zone") || !strings.Contains(got, text) {
		f.t.Errorf("got the warnings %q, want one about the leader-zone with %q", got, text)
	}
}

func TestEachGroupHasAReplicaInTheLeaderZone(t *testing.T) {
	f := newOrdersFleet(t, 8, "abcd")
	lacking := len(f.groupsOutside("d"))
	f.mustOrder(topology.Set{Name: topology.SettingBalancing})
	f.mustOrder(topology.Set{Name: topology.SettingLeaderZone, Text: "d"})
	f.mustWarn("balancing is off")
	f.mustOrder(topology.Set{Name: topology.SettingBalancing, Number: 1})
	check := func(when string) {
		t.Helper()
		f.settle()
		f.checkZones(when)
		for _, g := range f.state.DataGroups() {
			if zone := f.state.Nodes[g.Preferred-1].Zone; zone != "d" || len(f.notes.Warnings) > 0 {
				t.Fatalf("%s: group %d is led in zone %s, with the warnings %q", when, g.ID, zone, f.notes.Warnings)
			}
		}
	}
	check("after the setting")
	if copies := int(f.copiedBytes / (8 * gb)); copies > 2*lacking {
		t.Errorf("%d replicas were copied for %d groups", copies, lacking)
	}
	f.join(machines(6, "abe", 4, 200*gb)...)
	check("after growth elsewhere")
	add, _ := AddGroupsCommand(f.state, f.observe(), 8, 0)
	f.mustOrder(add)
	if groups := f.groupsOutside("d"); len(groups) > 0 {
		t.Errorf("the new groups %v have no replica in the zone", groups)
	}
	f.mustOrder(topology.DrainNode{Node: 4})
	check("after a drain in the zone")
	f.mustRefuse(topology.MoveReplica{Group: 2, From: 8, To: f.nodeInUnusedZone(2)}, "only replica of group 2 in the leader-zone")
	f.mustOrder(topology.DrainNode{Node: 8})
	f.mustWarn("no node of that zone")
}

func (f *fleet) nodeInUnusedZone(id raft.GroupID) raft.NodeID {
	i := slices.IndexFunc(f.state.Nodes, func(n topology.Node) bool { return slices.Contains(f.groupsOutside(n.Zone), id) })
	return f.state.Nodes[i].ID
}

func TestTheLeaderZoneYieldsToFullDisks(t *testing.T) {
	nodes := append(machines(6, "abc", 4, 400*gb), machine{"d", 4, 100 * gb})
	f := newFleet(t, topology.Init{Shards: 64, Replicas: 3, Groups: 8}, 64*gb, nodes)
	f.mustOrder(topology.Set{Name: topology.SettingLeaderZone, Text: "d"})
	f.settle()
	if groups := f.groupsOutside("d"); len(groups) > 0 {
		t.Fatalf("the groups %v have no replica in the zone", groups)
	}
	f.resize(96 * gb)
	f.mustWarn("too full")
	if stored := f.storedBytes()[7]; stored > 85*gb {
		t.Errorf("the node of the zone still stores %d GiB", stored/gb)
	}
}

func TestAClusterGrowsWhileItsLeaderZoneIsFull(t *testing.T) {
	nodes := append(machines(3, "abc", 4, 400*gb), machine{"d", 4, 10 * gb})
	f := newFleet(t, topology.Init{Shards: 256, Replicas: 3, Groups: 4, AutoGroups: true}, 128*gb, nodes)
	f.mustOrder(topology.Set{Name: topology.SettingLeaderZone, Text: "d"})
	f.join(machines(6, "abc", 4, 400*gb)...)
	f.mustWarn("too full")
	for _, g := range f.state.DataGroups() {
		if n := len(f.state.ShardsOf(g.ID)); n < 256/len(f.state.DataGroups())/2 {
			t.Errorf("group %d of %d has only %d shards", g.ID, len(f.state.DataGroups()), n)
		}
	}
}

func TestAnUndoneReplicaOrderLeavesTheEarlierPin(t *testing.T) {
	for name, undo := range map[string]func(topology.MoveReplica) topology.Command{
		"cancel all":       func(topology.MoveReplica) topology.Command { return topology.CancelAllMoves{} },
		"drain the target": func(c topology.MoveReplica) topology.Command { return topology.DrainNode{Node: c.To} },
		"swap": func(c topology.MoveReplica) topology.Command {
			return topology.MoveReplica{Group: c.Group, From: c.To, To: c.From}
		},
		"not undone": nil,
	} {
		f := newOrdersFleet(t, 6, "a")
		first := f.replicaOrder(2, true)
		f.mustOrder(first)
		f.settle()
		back := topology.MoveReplica{Group: 2, From: first.To, To: first.From}
		f.mustOrderTwice(back)
		want := []topology.ReplicaPin{{Node: back.To, From: back.From}}
		if undo != nil {
			f.mustOrder(undo(back))
			want = []topology.ReplicaPin{{Node: first.To, From: first.From}}
		}
		f.settle()
		if got := f.state.Placement(2).Pins; !slices.Equal(got, want) {
			t.Errorf("%s: the pins are %+v, want %+v", name, got, want)
		}
	}
}
