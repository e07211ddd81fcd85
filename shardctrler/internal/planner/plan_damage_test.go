package planner

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func (f *fleet) members(id raft.GroupID) []shardmap.Member {
	g, _ := f.state.Group(id)
	return g.Members
}

// damage makes the planner see the given members of a group as damaged for the duration unrepaired. It replaces all
// earlier damage, so a call without members repairs everything.
func (f *fleet) damage(id raft.GroupID, unrepaired time.Duration, members ...shardmap.Member) {
	f.distort = func(o *topology.Observed) {
		observed, _ := o.Group(id)
		for i, m := range observed.Members {
			if slices.ContainsFunc(members, func(d shardmap.Member) bool { return d.Replica == m.Replica }) {
				observed.Members[i].Damaged, observed.Members[i].Unrepaired = true, unrepaired
			}
		}
	}
}

// wantReplicas settles the cluster, and checks that the given members are in the group if wantPresent is true,
// or gone otherwise.
func (f *fleet) wantReplicas(id raft.GroupID, wantPresent bool, members ...shardmap.Member) {
	f.t.Helper()
	f.settle()
	for _, m := range members {
		if slices.ContainsFunc(f.members(id), func(member shardmap.Member) bool { return member.Replica == m.Replica }) != wantPresent {
			f.t.Fatalf("group %d has %s; replica %d should be among them: %v", id, topology.MembersText(f.members(id)), m.Replica, wantPresent)
		}
	}
}

func TestADamagedReplicaIsGivenNoLeadership(t *testing.T) {
	f := probationFleet(t, 3 /* nodes */)
	leader := f.leader(2)
	others := slices.DeleteFunc(slices.Clone(f.members(2)), func(m shardmap.Member) bool { return m.Node == leader })
	f.damage(2, 0 /* unrepaired */, others...)
	f.crash(leader, 3, time.Second)
	f.settle()
	if f.leader(2) != leader {
		t.Fatal("a damaged replica has taken over")
	}
	f.damage(2, 0 /* unrepaired */)
	f.settle()
	if f.leader(2) == leader {
		t.Error("a repaired replica has not taken over")
	}
}

func TestAnUnrepairedReplicaIsReplaced(t *testing.T) {
	for _, id := range []raft.GroupID{raft.ConfigGroup, 2} {
		f := probationFleet(t, 4 /* nodes */)
		members := f.members(id)
		f.damage(id, topology.ReplaceAfterDefault-time.Second, members[0])
		f.wantReplicas(id, true /* wantPresent */, members...)
		f.damage(id, topology.ReplaceAfterDefault, members...)
		f.wantReplicas(id, true /* wantPresent */, members...)
		f.damage(id, topology.ReplaceAfterDefault, members[:2]...)
		f.wantReplicas(id, false /* wantPresent */, members[:2]...)
	}
	f := probationFleet(t, 3 /* nodes */)
	f.damage(2, topology.ReplaceAfterDefault, f.members(2)[0])
	if f.settleAndCountCopies() > 0 || len(f.notes.Warnings) > 0 {
		t.Errorf("without a spare node, the members are %s and the warnings are %q; want no copy and no warning", topology.MembersText(f.members(2)), f.notes.Warnings)
	}
}

// A group loses no replica unless an undamaged one remains.
func TestNoReplicaLeavesUnlessAWholeOneStays(t *testing.T) {
	for name, loseNode := range map[string]func(*fleet, raft.NodeID){
		"surplus": func(*fleet, raft.NodeID) {},
		"drained": func(f *fleet, id raft.NodeID) { f.mustOrder(topology.DrainNode{Node: id}) },
		"down":    func(f *fleet, id raft.NodeID) { f.silence(topology.ReplaceAfterDefault, isNode(id)) },
	} {
		t.Run(name, func(t *testing.T) {
			f := probationFleet(t, 4 /* nodes */)
			members := f.members(2)
			f.state.Policy.Replicas, f.state.Policy.Paused = 2, true
			f.damage(2, 0 /* unrepaired */, members[1:]...)
			if name == "surplus" {
				f.damage(2, 0 /* unrepaired */, members...)
			}
			loseNode(f, members[0].Node)
			f.wantReplicas(2, true /* wantPresent */, members...)
			if err := CheckLastIntactCopy(f.state, f.plannerInput(), members[0].Node); (err != nil) != (name == "down") {
				t.Errorf("the check for removing the node returned %v, want a refusal only if the node is down", err)
			}
			f.damage(2, 0 /* unrepaired */, members[:2]...)
			if err := CheckLastIntactCopy(f.state, f.plannerInput(), members[0].Node); err != nil {
				t.Error(err)
			}
			f.wantReplicas(2, true /* wantPresent */, members[2])
			if len(f.members(2)) != 2 {
				t.Errorf("after a repair the members are %s", topology.MembersText(f.members(2)))
			}
		})
	}
}

// A shard moves only if both its source group and its target group have an undamaged replica.
func TestNoMoveWithoutAWholeReplica(t *testing.T) {
	for _, id := range []raft.GroupID{2, 3} {
		f := probationFleet(t, 3 /* nodes */)
		f.state.Policy.Paused = true
		shard := f.state.ShardsOf(2)[0]
		f.state.Shards[shard].Group = 3 // The config still assigns it to group 2.
		f.damage(id, 0 /* unrepaired */, f.members(id)...)
		f.settle()
		if f.state.Shards[shard].Group != 3 || len(f.notes.Warnings) != 1 {
			t.Fatalf("the shard is in group %d, with the warnings %q", f.state.Shards[shard].Group, f.notes.Warnings)
		}
		f.damage(id, 0 /* unrepaired */, f.members(id)[1:]...)
		f.settle()
		if f.state.Shards[shard].Group != 2 {
			t.Error("the shard does not move, although a replica is whole")
		}
	}
}
