package planner

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// checkReplaced checks that every group has all its voters, and no member on one of the nodes.
func (f *fleet) checkReplaced(nodes []raft.NodeID) {
	f.t.Helper()
	for _, g := range f.state.Groups {
		hasOld := slices.ContainsFunc(nodes, func(id raft.NodeID) bool { return g.HasMember(id) })
		if hasOld || (g.ID != raft.ConfigGroup && len(g.Members) != int(f.state.Policy.Replicas)) {
			f.t.Errorf("group %d has the members %s after the nodes %v have left", g.ID, topology.MembersText(g.Members), nodes)
		}
	}
}

func among(nodes []raft.NodeID) func(topology.Node) bool {
	return func(n topology.Node) bool { return slices.Contains(nodes, n.ID) }
}

func TestAllNodesAreReplacedInRounds(t *testing.T) {
	for replicas := 3; replicas <= topology.ReplicasMax; replicas += 2 {
		nodes := machines(max(5, replicas), "abc", 2 /* cores */, 100*gb)
		f := newFleet(t, topology.Init{Shards: 16, Replicas: uint64(replicas), Groups: 2}, gb, nodes)
		f.join(nodes...)
		var old []raft.NodeID
		for _, n := range f.state.Nodes[:len(nodes)] {
			old = append(old, n.ID)
			f.mustOrder(topology.DrainNode{Node: n.ID})
		}
		f.settle()
		f.checkReplaced(old)
	}
}

func TestALargeGroupIsRepairedInRounds(t *testing.T) {
	for replicas := 7; replicas <= topology.ReplicasMax; replicas += 2 {
		f := newFleet(t, topology.Init{Shards: 16, Replicas: uint64(replicas), Groups: 1}, gb, machines(14, "a", 2 /* cores */, 100*gb))
		lost := nodesOf(f.state.Groups[1].Members)[replicas/2+1:]
		f.silence(topology.ReplaceAfterDefault, among(lost))
		f.settle()
		f.checkReplaced(lost)
	}
}

// The learners that fit give one zone half of the votes. They must not wait for a further one, which does not fit.
func TestAGrowthDuringADrainDoesNotWaitForALearnerThatCannotFit(t *testing.T) {
	f := newFleet(t, topology.Init{Shards: 16, Replicas: 3, Groups: 1}, gb, machines(3, "abc", 2 /* cores */, 100*gb))
	f.join(machines(7, "de", 2 /* cores */, 100*gb)...)
	f.join(machines(1, "d", 2 /* cores */, 100*gb)...)
	f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 7})
	old := []raft.NodeID{1, 2, 3}
	f.mustOrder(topology.DrainNodes{Nodes: old})
	f.settle()
	f.checkReplaced(old)
}

func TestAReplicaOfNineIsMoved(t *testing.T) {
	f := newFleet(t, topology.Init{Shards: 16, Replicas: 9, Groups: 1}, gb, machines(9, "a", 2 /* cores */, 100*gb))
	f.join(machines(1, "a", 2 /* cores */, 100*gb)...)
	f.mustOrder(topology.MoveReplica{Group: 2, From: 9, To: 10})
	f.settle()
	if !f.state.Groups[1].HasMember(10) || len(f.notes.Warnings) > 0 {
		t.Errorf("the members are %s, and the warnings %q", topology.MembersText(f.state.Groups[1].Members), f.notes.Warnings)
	}
}

func TestNineReplicasAreTheMost(t *testing.T) {
	f := newFleet(t, topology.Init{Shards: 16, Replicas: 3, Groups: 1}, gb, machines(11, "abc", 2 /* cores */, 100*gb))
	for _, replicas := range []uint64{9, 10, 11} {
		if err := f.order(topology.Set{Name: topology.SettingReplicas, Number: replicas}); (err == nil) != (replicas == 9) {
			t.Errorf("setting %d replicas returns %v", replicas, err)
		}
	}
	f.settle()
	if members := f.state.Groups[1].Members; len(members) != 9 {
		t.Errorf("the members are %s", topology.MembersText(members))
	}
}

func TestTheNextRoundWaitsForWhatALearnerWaitsFor(t *testing.T) {
	f := newFleet(t, topology.Init{Shards: 16, Replicas: 9, Groups: 1}, gb, machines(9, "a", 2 /* cores */, 100*gb))
	f.join(machines(2, "a", 2 /* cores */, 100*gb)...)
	f.mustOrder(topology.DrainNodes{Nodes: []raft.NodeID{8, 9}})
	f.step()
	f.silence(time.Second, among([]raft.NodeID{10}))
	queue := Queue(f.state, f.observe())
	if len(queue) != 2 || queue[1].Wait != WaitsForNode || queue[1].WaitNode != 10 {
		t.Errorf("the queue is %+v, want two copies that wait for node 10", queue)
	}
}
