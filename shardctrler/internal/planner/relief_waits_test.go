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

// startEndlessMove begins the move of a shard between two groups. It runs until the test clears the field stuck.
func (f *busyFleet) startEndlessMove(from, to raft.GroupID) topology.Move {
	f.t.Helper()
	shard := f.state.ShardsOf(from)[0]
	f.stuck = append(f.stuck, shard)
	f.mustOrder(topology.OrderMove{Shard: shard, To: to})
	f.run(f.tick)
	m, _ := f.state.MoveOfShard(shard)
	if !m.Begun {
		f.t.Fatalf("the move has not begun: %+v", m)
	}
	return m
}

func (f *busyFleet) nodesOf(id raft.GroupID) []raft.NodeID {
	g, _ := f.state.Group(id)
	return nodesOf(g.Members)
}

// apartFrom returns the groups that have no replica on a node.
func (f *fleet) apartFrom(node raft.NodeID) (groups []raft.GroupID) {
	for _, g := range f.state.DataGroups() {
		if !g.HasMember(node) {
			groups = append(groups, g.ID)
		}
	}
	return groups
}

func (f *busyFleet) checkRelieved(id raft.GroupID) {
	f.t.Helper()
	if _, groups := f.demand(); groups[id] >= topology.StillNearLimit {
		x, _ := ExplainGroup(f.state, f.last, id)
		f.t.Fatalf("group %d is left with %.2f:\n%s", id, groups[id], strings.Join(x.Facts, "\n"))
	}
}

func TestAGroupIsRelievedBesideAnotherMove(t *testing.T) {
	f := newEightGroups(t, 3, 4 /* cores */, mb)
	f.startEndlessMove(2, 3)
	f.spread(f.reads, 4, 0.9)
	f.runAndCount(5*time.Minute, 2, 0)
	f.checkRelieved(4)
	if len(f.state.ShardsOf(2)) != 8 || len(f.state.ShardsOf(3)) != 8 {
		t.Error("a group whose move runs has got a shard")
	}
	if !f.state.Config().Noted {
		t.Error("the effect has not been measured")
	}
	relief := slices.IndexFunc(f.state.Decisions, func(d topology.Decision) bool {
		return len(d.Planned) > 0 && d.Planned[0].Body.Kind() == topology.Reassign{}.Kind()
	})
	x, err := ExplainDecision(f.state, f.state.Decisions[relief].ID)
	if err != nil || !strings.Contains(strings.Join(x.Facts, "\n"), "loads (") {
		t.Errorf("the decision is explained without its loads: %+v, %v", x, err)
	}
}

func TestAGroupWaitsForItsOwnMove(t *testing.T) {
	for _, hot := range []raft.GroupID{2, 3} {
		f := newEightGroups(t, 3, 4 /* cores */, mb)
		f.spread(f.reads, hot, 0.98)
		f.startEndlessMove(2, 3)
		f.runAndCount(5*time.Minute, 0, 0)
		f.checkExplains(hot, "the planner decides about its shards once no shard of group")
		f.stuck = nil
		config := f.state.Config().Num
		if f.run(topology.LoadSettleTime); f.state.Config().Num != config {
			t.Errorf("group %d is relieved before its load has settled", hot)
		}
		f.run(time.Minute)
		f.checkRelieved(hot)
	}
}

func TestANodeIsRelievedOnceItsOwnGroupsAreQuiet(t *testing.T) {
	for _, isRelated := range []bool{false, true} {
		f := newBusyFleet(t, topology.Init{Shards: 128, Replicas: 3, Groups: 16}, 128*mb, machines(9, "abc", 1 /* cores */, 100*gb))
		hot := f.leader(2)
		others := f.apartFrom(hot)
		own := slices.DeleteFunc(f.state.ServingGroups(), func(id raft.GroupID) bool { return id == 2 || slices.Contains(others, id) })
		f.startEndlessMove(others[0], topology.Choose(isRelated, own[0], others[1]))
		f.spread(f.writes, 2, 0.6)
		f.otherWork[hot] = 0.3
		f.runAndCount(5*time.Minute, topology.Choose(isRelated, 0, 3), 0)
	}
}

// The stuck move leaves another group, or the hot one. The shards are so large that the load must last for minutes.
func TestAGroupIsRelievedWhileAMoveWaitsForAFullDisk(t *testing.T) {
	for _, isOwnMove := range []bool{false, true} {
		f := newBusyFleet(t, topology.Init{Shards: 128, Replicas: 3, Groups: 16}, 128*gb, machines(9, "abc", 4 /* cores */, 1000*gb))
		full := f.nodesOf(2)[0]
		others := f.apartFrom(full)
		hot := others[0]
		m := f.startEndlessMove(topology.Choose(isOwnMove, hot, others[1]), 2)
		f.distort = func(o *topology.Observed) {
			for i := range o.Nodes {
				// No other disk has room for a whole replica, so the full one stays full.
				o.Nodes[i].Disk = topology.Disk{Total: 60 * gb, Free: topology.Choose[uint64](o.Nodes[i].ID == full, 0, 18*gb), Reserve: gb}
			}
		}
		f.mustOrder(topology.StallMove{Move: m.ID, Stalled: true})
		f.spread(f.reads, hot, 0.9)
		f.runAndCount(time.Minute, 0, 0)
		var causes []string
		for _, obstacle := range LookAhead(f.state, f.last).Obstacles {
			causes = append(causes, obstacle.Cause)
		}
		if len(causes) != 2 || causes[1] != "load-wait" {
			t.Errorf("the obstacles are %q, want the disk and the load", causes)
		}
		f.run(20 * time.Minute)
		f.checkRelieved(hot)
		if queue := Queue(f.state, f.last); len(queue) != 1 || queue[0].Wait != WaitsForDisk {
			t.Errorf("the queue is %+v, want only the stuck move", queue)
		}
	}
}

// Further moves could not run either, so they would only pile up.
func TestNoReliefIsPlannedBehindAStalledMove(t *testing.T) {
	f := newEightGroups(t, 3, 4 /* cores */, mb)
	f.mustOrder(topology.StallMove{Move: f.startEndlessMove(2, 3).ID, Stalled: true})
	f.spread(f.reads, 2, 0.9)
	config := f.state.Config().Num
	if f.run(5 * time.Minute); f.state.Config().Num != config {
		t.Errorf("the config is %q", f.state.Config().Reason)
	}
	f.checkExplains(2, "but waits for another move of group 2, which makes no progress")
}

func TestAReliefWaitsForAQuietTarget(t *testing.T) {
	f := newBusyFleet(t, topology.Init{Shards: 32, Replicas: 3, Groups: 3}, 32*mb, machines(3, "abc", 4 /* cores */, 100*gb))
	f.startEndlessMove(2, 3)
	f.spread(f.reads, 4, 0.9)
	f.runAndCount(5*time.Minute, 0, 0)
	f.checkExplains(4, "but waits for a target such as group")
}

func TestAGroupWithoutALeaderHoldsUpNoOtherRelief(t *testing.T) {
	f := newEightGroups(t, 3, 4 /* cores */, mb)
	f.distort = func(o *topology.Observed) { o.Groups = slices.Delete(o.Groups, 2, 3) }
	f.spread(f.reads, 2, 0.9)
	f.runAndCount(5*time.Minute, 2, 0)
}

func TestAReliefCountsTheShardsThatAreOnTheirWay(t *testing.T) {
	f := newBusyFleet(t, topology.Init{Shards: 32, Replicas: 3, Groups: 4}, 32*mb, machines(3, "abc", 1 /* cores */, 100*gb))
	f.reads[f.startEndlessMove(2, 3).Shard] = 0.6
	f.run(f.tick)
	p := newPlanner(f.state, f.last)
	taker := p.loads.node(f.leader(3))
	takeBack := p.expectShards()
	if group, node := p.loads.group(3).Utilization(), taker.Utilization(); group < 0.59 || node < 0.59 {
		t.Errorf("the target is expected to have %.2f, and its leader %.2f; want 0.60", group, node)
	}
	if takeBack(); taker.Used != 0 {
		t.Errorf("the leader is left with %d", taker.Used)
	}
}

// Only one copy may run, and a move for the sake of sizes never frees that place.
func TestAReliefDisplacesBalancing(t *testing.T) {
	f := newEightGroups(t, 3, 4 /* cores */, 256*mb)
	f.distort = func(o *topology.Observed) { o.CopiesMax = 1 }
	f.stuck = f.state.ShardsOf(2)
	for _, shard := range f.stuck {
		f.shardBytes[shard] *= 2
	}
	f.run(f.tick)
	if queue := Queue(f.state, f.last); len(queue) < 2 || queue[0].Urgency != UrgencyBalancing {
		t.Fatalf("the queue is %+v, want several moves for balancing", queue)
	}
	f.spread(f.reads, 9, 0.9)
	f.run(5 * time.Minute)
	f.checkRelieved(9)
	if queue := Queue(f.state, f.last); !queue[0].isRunning() || !slices.Contains(f.stuck, queue[0].Shard) {
		t.Errorf("the balancing has not continued: %+v", queue)
	}
}

// The group should lose replicas, but keeps all of them as long as none is whole.
func TestAGroupWithoutAWholeReplicaHoldsUpNoBalancing(t *testing.T) {
	f := newFleet(t, topology.Init{Shards: 64, Replicas: 3, Groups: 8}, gb, machines(4, "a", 2 /* cores */, 100*gb))
	f.damage(2, 0 /* unrepaired */, f.members(2)...)
	f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 1})
	f.settle()
	f.join(machines(1, "a", 2 /* cores */, 100*gb)...)
	f.settle()
	if without := f.apartFrom(f.state.LastNode); len(without) == 8 || len(f.members(2)) != 3 {
		t.Errorf("the new node lacks the groups %v, and the damaged group has %s", without, topology.MembersText(f.members(2)))
	}
}

func TestAReliefDoesNotMakeAnOrderCountAsBalancing(t *testing.T) {
	f := newBusyFleet(t, topology.Init{Shards: 128, Replicas: 3, Groups: 16}, 128*64*mb, machines(3, "abc", 4 /* cores */, 100*gb))
	f.stuck = f.state.ShardsOf(2)
	f.mustOrder(topology.RemoveGroup{Group: 2})
	order := f.state.Config()
	hot := slices.IndexFunc(f.state.Groups, func(g topology.Group) bool {
		return g.ID > 2 && !slices.ContainsFunc(f.stuck, func(s shardmap.ShardID) bool { return order.Owners[s] == g.ID })
	})
	f.spread(f.reads, f.state.Groups[hot].ID, 0.9)
	f.run(5 * time.Minute)
	f.checkRelieved(f.state.Groups[hot].ID)
	f.mustOrder(topology.Set{Name: topology.SettingBalancing, Number: 0})
	if g, _ := f.state.Group(2); !g.Leaving {
		t.Error("turning balancing off has withdrawn the order")
	}
	m, _ := f.state.MoveOfShard(f.stuck[0])
	f.mustOrder(topology.ReportMove{Move: m.ID, State: topology.MoveCancelled, Bytes: -1})
	f.run(f.tick)
	if m, _ = f.state.MoveOfShard(f.stuck[0]); !strings.HasSuffix(m.Reason, order.Reason) {
		t.Errorf("a move of the order is recorded again with the reason %q", m.Reason)
	}
}
