package planner

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// What a learner has written is not the data of other programs. If it counted as that, the disk would seem too small for the
// replica, and the planner would drop the finished copy and begin it again.
func TestACopyThatFillsMostOfADiskIsKept(t *testing.T) {
	w := newPlainWorld(t, 1, "a", 1 /* replicas */, 4 /* groups */)
	w.hardware(1).Disk.Free, w.hardware(1).Disk.Total = 400*gb, 400*gb
	for i := range w.shardBytes {
		w.shardBytes[i] = 320 * gb / int64(len(w.shardBytes))
	}
	w.join(machine{"a", 4, 120 * gb})
	w.mustReachGoals()
	if w.copies.replicasCopied != 1 || w.usedBytes()[2] != 80*gb {
		t.Errorf("after %d copies, the new node has %d bytes; want one replica", w.copies.replicasCopied, w.usedBytes()[2])
	}
}

func TestAGroupThatShrinksKeepsTheNodeThatHasJustReturned(t *testing.T) {
	for _, returning := range []raft.NodeID{3, 4} {
		w := newPlainWorld(t, 4, "a", 4 /* replicas */, 1 /* groups */)
		w.join(machines(1, "a", 4, gb)...)
		w.rest()
		w.stop(3)
		w.stop(4)
		w.step(2 * worldStep)
		w.restart(returning)
		w.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 3})
		w.runWhileBusy()
		if g, _ := w.state.Group(2); len(g.Members) != 3 || !g.HasMember(returning) {
			t.Errorf("the members are %s, want three with node %d", topology.MembersText(g.Members), returning)
		}
	}
}

func TestARecoveredGroupThatIsDeletedIsNotAskedForItsShards(t *testing.T) {
	w := newPlainWorld(t, 3, "a", 3 /* replicas */, 1 /* groups */)
	add, _ := AddGroupsCommand(w.state, w.observe(), 1, 0)
	w.mustOrder(topology.PauseMoves{}, add)
	w.rest()
	m := w.members[3][0]
	w.mustOrder(topology.RecoverGroup{Group: 3, Node: m.Node, Replica: m.Replica})
	w.carryOut()
	w.mustOrder(topology.RemoveGroup{Group: 3}, topology.Set{Name: topology.SettingReplicas, Number: 1}, topology.ResumeMoves{})
	w.mustReachGoals()
}

func TestADrainEndsAlthoughMoreReplicasAreCancelled(t *testing.T) {
	w := newPlainWorld(t, 6, "a", 3 /* replicas */, 1 /* groups */)
	w.copies.stepsMin = 5
	drained := w.members[2][0].Node
	w.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 5}, topology.CancelAllMoves{}, topology.DrainNode{Node: drained})
	for range 100 {
		w.step(worldStep)
	}
	if g, _ := w.state.Group(2); g.HasMember(drained) {
		t.Errorf("the members are %s, want none on node %d", topology.MembersText(g.Members), drained)
	}
}

func TestADiskAtItsReserveGetsNoEmptyReplica(t *testing.T) {
	w := newPlainWorld(t, 4, "a", 3 /* replicas */, 1 /* groups */)
	clear(w.shardBytes)
	g, _ := w.state.Group(2)
	disk := &w.hardware(w.freeNodes(g)[0]).Disk
	disk.Free = disk.Reserve
	w.stop(g.Members[0].Node)
	w.finish()
}

// A group's share depends on its nodes, and the replicas follow the sizes of the groups. That must not pass a shard around.
func TestBalancingBySizeLeavesAGroupItsOnlyShard(t *testing.T) {
	w := newPlainWorld(t, 3, "a", 3 /* replicas */, 3 /* groups */)
	order := moveRange(1, 31, 2)
	order.Shards = append([]topology.Reassigned{{Shard: 0, To: 3}}, order.Shards...)
	w.mustOrder(order)
	w.rest()
	w.mustOrder(topology.OrderMove{Shard: 0})
	p := newPlanner(w.state, w.observe())
	d := p.newShardBalancer()
	d.serving[0].target, d.serving[1].target, d.serving[2].target = 31, 0.5, 1
	if p.keepLastShards(d); len(d.balance(32)) > 0 {
		t.Error("the only shard of a group moves to an empty group")
	}
}

func TestASmallDiskGetsNoReplicaThatItWouldPassOn(t *testing.T) {
	w := newPlainWorld(t, 3, "a", 3 /* replicas */, 8 /* groups */)
	disk := w.hardware(1).Disk.Total
	w.join(append(machines(9, "a", 4, disk), machine{"a", 4, disk * 15 / 100})...)
	for w.step(worldStep) {
		if n := topology.ReplicasAt(w.state, w.state.LastNode); n > 0 {
			t.Fatalf("the small disk has %d replicas, want none", n)
		}
	}
}

// newAutoWorld returns a cluster at rest whose planner decides how many groups there are.
func newAutoWorld(t *testing.T, nodes int, shards uint64, dataBytes int64) *wideWorld {
	w := newWideWorld(t.Fatalf, 0, worldSpec{nodes: machines(nodes, "a", 4, 1000*gb), dataBytes: dataBytes,
		init: topology.Init{Level: protocol.Highest, Shards: shards, Replicas: 3, Groups: 1, AutoGroups: true}})
	w.bringUp()
	w.rest()
	w.copies.stepsMin = 12
	return w
}

// stepUntilShardsMove lets the planner begin to change the number of groups.
func (w *wideWorld) stepUntilShardsMove() {
	for range 100 {
		if w.step(worldStep); len(w.state.MovingShards()) > 0 {
			return
		}
	}
	w.fail("no shard moves")
}

// With the ninth node, each of the 16 shards needs its own group.
func TestAGrowthIsTakenBackAlthoughItsNodeGotNoReplica(t *testing.T) {
	w := newAutoWorld(t, 8, 16 /* shards */, gb)
	w.join(machine{"a", 4, 20 * gb})
	w.stepUntilShardsMove()
	w.mustOrder(topology.DrainNode{Node: 9})
	w.mustReachGoals()
	if groups := len(w.state.ServingGroups()); groups != 8 {
		t.Errorf("there are %d groups, want the former 8", groups)
	}
}

// Nothing holds the move of a recovered group, but a full disk still stops it.
func TestTheMoveOfARecoveredGroupNamesAFullDisk(t *testing.T) {
	w := newPlainWorld(t, 3, "a", 3 /* replicas */, 2 /* groups */)
	w.copies.stepsMin = 12
	w.mustOrder(topology.OrderMove{Shard: w.state.ShardsOf(3)[0], To: 2})
	w.stepUntilShardsMove()
	w.step(worldStep)
	m := w.members[2][0]
	disk := &w.hardware(m.Node).Disk
	disk.Free = disk.Reserve
	w.mustOrder(topology.RecoverGroup{Group: 2, Node: m.Node, Replica: m.Replica})
	w.rest()
	copies := Queue(w.state, w.observe())
	if len(copies) != 1 || copies[0].Wait != WaitsForDisk || copies[0].WaitNode != m.Node {
		t.Errorf("the queue is %+v, want a move that waits for the disk of node %d", copies, m.Node)
	}
	w.finish()
}

// Without its two drained voters, the config group would have one that runs and two that do not.
func TestADrainThatWouldCostTheMajorityNamesASilentVoter(t *testing.T) {
	w := newPlainWorld(t, 6, "a", 1 /* replicas */, 1 /* groups */)
	voters := nodesOf(w.members[raft.ConfigGroup])
	w.mustOrder(topology.Set{Name: topology.SettingReplaceAfter, Number: 365 * 24 * 3_600_000})
	w.stop(voters[3])
	w.stop(voters[4])
	w.mustOrder(topology.DrainNode{Node: voters[0]}, topology.DrainNode{Node: voters[1]})
	w.rest()
	w.checkStalls(w.unreachedGoals())
}
