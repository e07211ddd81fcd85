package planner

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Nothing is replaced while more than a third of the nodes are down, because the cause is probably a common one,
// such as the network.
func TestNothingIsReplacedInALargeFailure(t *testing.T) {
	r := topologytest.NewServingCluster()
	r.Apply(topologytest.InitCommand(64 /* shards */, 3 /* replicas */, 4 /* groups */))
	for i := range 8 {
		r.Apply(topology.Register{Registration: topologytest.RegistrationOf(fmt.Sprint("n", i))})
	}
	for range 6 {
		r.Apply(topology.Commit{Operations: Plan(r.State, topologytest.AllUp(r.State))})
		for _, o := range r.State.Operations {
			if b, ok := o.Body.(topology.ChangeMembership); ok {
				r.Apply(topology.Observe{Group: b.Group, Epoch: b.Epoch + 1, Members: b.Members})
			} else {
				r.Apply(topology.Finish{Operation: o.ID, Done: true})
			}
		}
	}
	replaces := func(down int, silent time.Duration) bool {
		o := topologytest.AllUp(r.State)
		for i := range down {
			o.Nodes[len(o.Nodes)-1-i] = topology.ObservedNode{ID: o.Nodes[len(o.Nodes)-1-i].ID, Silent: silent}
		}
		s, _ := topology.Apply(r.State, r.Index+1, 0, []topology.Command{topology.Commit{Operations: Plan(r.State, o)}})
		return slices.ContainsFunc(Plan(s, o), func(o topology.Operation) bool { _, ok := o.Body.(topology.ChangeMembership); return ok })
	}
	for _, x := range []struct {
		down   int
		silent time.Duration
		want   bool
	}{
		{down: 1, silent: topology.ReplaceAfterDefault, want: true},
		{down: 1, silent: topology.ReplaceAfterDefault - time.Second, want: false},
		{down: 3, silent: topology.ReplaceAfterDefault, want: true},
		{down: 4, silent: topology.ReplaceAfterDefault, want: false},
	} {
		if got := replaces(x.down, x.silent); got != x.want {
			t.Errorf("with %d of 9 nodes down for %v, got replaced = %v, want the opposite", x.down, x.silent, got)
		}
	}
}

// Whichever group finishes first, no replica goes to a node that another replica has just left.
func TestAddingANodeCopiesNothingTwice(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := &planWorld{T: t, Cluster: *topologytest.NewServingCluster(), dead: make(map[raft.NodeID]bool), leaders: make(map[raft.GroupID]raft.NodeID),
			members: make(map[raft.GroupID][]shardmap.Member), lastReplicaIDs: make(map[raft.GroupID]raft.ReplicaID)}
		w.Apply(topologytest.InitCommand(32, 3, rapid.Uint64Range(1, 8).Draw(t, "groups")))
		w.Apply(topology.Register{Registration: topologytest.RegistrationOf("b")})
		w.Apply(topology.Register{Registration: topologytest.RegistrationOf("c")})
		w.settle()
		w.Apply(topology.Register{Registration: topologytest.RegistrationOf("d")})
		fairShare := (len(w.State.Groups) - 1) * 3 / 4
		for round := 0; ; round++ {
			w.commitPlan()
			if len(w.State.Operations) == 0 {
				break
			}
			if round > 400 {
				t.Fatalf("after 400 rounds, operations are still pending: %+v", w.State.Operations)
			}
			for i, o := range slices.Clone(w.State.Operations) {
				if (i == 0 && round%8 == 7) || rapid.Bool().Draw(t, "done") {
					w.carryOutOne(o)
				}
			}
		}
		copied := 0
		for id, last := range w.lastReplicaIDs {
			if id != raft.ConfigGroup {
				copied += max(0, int(last)-3)
			}
		}
		if copied != fairShare {
			t.Fatalf("%d replicas were copied, but %d would be enough", copied, fairShare)
		}
	})
}

func TestTopologyRefusals(t *testing.T) {
	r := afterBringUp(t)
	r.WantRefusal(t, topology.RemoveGroup{Group: 1}, "config group")
	r.WantRefusal(t, topology.RemoveGroup{Group: 9}, "the groups are 2-5")
	r.WantRefusal(t, topology.DrainNode{Node: 9}, "no node 9")
	r.WantRefusal(t, topology.RemoveNode{Node: 1}, "drain it first")
	r.WantRefusal(t, topology.RemoveNode{Node: 9}, "no node 9")
	r.WantRefusal(t, topology.AddGroups{}, "1 to 256")
	r.WantRefusal(t, topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1, 2}}}}, "the policy is 3")
	r.WantRefusal(t, topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1, 2, 2}}}}, "twice")
	addGroups := topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1, 2, 3}}}, Config: 1}
	r.MustApply(t, addGroups)
	r.WantRefusal(t, addGroups, "may exist already")
	r.MustApply(t, topology.RemoveGroup{Group: r.State.LastGroup})
	r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.DestroyGroup{Group: r.State.LastGroup}}}})
	r.MustApply(t, topology.DrainNode{Node: 1})
	events := len(r.State.Events)
	// Repeat the order.
	r.MustApply(t, topology.DrainNode{Node: 1})
	if len(r.State.Events) != events {
		t.Errorf("a repeated order produced the events %+v", r.State.Events[events:])
	}
	r.WantRefusal(t, topology.DrainNode{Node: 2}, "add a node first")
	r.MustApply(t, topology.DrainNode{Node: 1, Back: true})
	for _, g := range []raft.GroupID{2, 3, 4} {
		num := r.State.Config().Num + 1
		if result := r.MustApply(t, topology.RemoveGroup{Group: g}).(topology.Left); result.Config != num {
			t.Errorf("RemoveGroup returned %+v, want the next config number", result)
		}
		if again := r.MustApply(t, topology.RemoveGroup{Group: g}).(topology.Left); again.Config != r.State.Config().Num || r.State.Config().Num != num {
			t.Errorf("a repeated RemoveGroup returned %+v, want the current config and no new one", again)
		}
		r.WantRefusal(t, topology.OrderMove{Shard: 1, To: g}, "being removed")
	}
	r.WantRefusal(t, topology.RemoveGroup{Group: 5}, "the last")
	// Group 2 still has shards, and group 5 is not being removed.
	for _, g := range []raft.GroupID{2, 5} {
		if refused := r.Apply(topology.Commit{Operations: []topology.Operation{{Body: topology.DestroyGroup{Group: g}}}}).(topology.Committed).Refused[0]; refused == nil {
			t.Errorf("group %d was destroyed, want a refusal", g)
		}
	}
	markDown := func(id raft.NodeID) {
		r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.SetNodeState{Node: id, State: shardmap.NodeDown}}}})
	}
	markDown(1)
	markDown(2)
	r.WantRefusal(t, topology.RemoveNode{Node: 1}, "no majority")
	r.WantRefusal(t, topology.DrainNode{Node: 2}, "flotilla node remove")
	r.WantRefusal(t, topology.OrderMove{Shard: 1 << 63, To: 5}, "the shards are")
	r.WantRefusal(t, topology.Prefer{Group: 5, Node: 2}, "it is down")
}

// A removal can be repeated, because the node that handles it may be the removed one, and stop before it responds.
func TestARemovalIsRepeated(t *testing.T) {
	r := afterBringUp(t)
	r.Apply(topology.Register{Registration: topology.Registration{RandomID: "more", Name: "more", Addr: "more:0"}})
	id := r.State.Nodes[len(r.State.Nodes)-1].ID
	r.MustApply(t, topology.RemoveNode{Node: id})
	lastEvent := r.State.LastEvent
	r.MustApply(t, topology.RemoveNode{Node: id})
	if r.State.LastEvent != lastEvent {
		t.Error("a repeated removal produced an event")
	}
}

// A group whose report is briefly missing does not change the preferred leaders.
func TestAMissingReportChangesNoPreference(t *testing.T) {
	r := afterBringUp(t)
	o := topologytest.AllUp(r.State)
	if planned := Plan(r.State, o); len(planned) > 0 {
		t.Fatalf("with all reports, the plan is %+v, want no operation", planned)
	}
	for i := 1; i < len(o.Groups); i++ {
		partial := o
		partial.Groups = slices.Delete(slices.Clone(o.Groups), i, i+1)
		if planned := Plan(r.State, partial); len(planned) > 0 {
			t.Errorf("without the report of group %d, the plan is %+v, want no operation", o.Groups[i].ID, planned)
		}
	}
}

// A group whose nodes died before it had a leader can be removed.
func TestAGroupThatNeverStartedIsRemoved(t *testing.T) {
	r := afterBringUp(t)
	added := r.MustApply(t, topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1, 2, 3}, Preferred: 1}}}).(topology.Added)
	r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.Birth{Group: added.Groups[0], Generation: 1}}}})
	r.MustApply(t, topology.RemoveGroup{Group: added.Groups[0]})
	for range 3 {
		r.MustApply(t, topology.Commit{Operations: Plan(r.State, topologytest.AllUp(r.State))})
	}
	if _, exists := r.State.Group(added.Groups[0]); exists {
		t.Error("the group was not removed")
	}
}

// A leaving replica does not count in its zone, so its replacement goes to the same zone.
func TestReplicasStayInTheirZones(t *testing.T) {
	r := topologytest.NewServingCluster()
	initCmd := topologytest.InitCommand(16 /* shards */, 3 /* replicas */, 1 /* groups */)
	initCmd.First.Zone = "z1"
	r.Apply(initCmd)
	for i, zone := range []string{"z2", "z3", "z1", "z3"} {
		reg := topologytest.RegistrationOf(fmt.Sprint("n", i))
		reg.Zone = zone
		r.Apply(topology.Register{Registration: reg})
		// The loop count is positive only for i == 1. So plans run only when there are three nodes, and the group
		// is created in z1, z2 and z3.
		for range 2 * i * (2 - i) {
			r.Apply(topology.Commit{Operations: Plan(r.State, topologytest.AllUp(r.State))})
			for _, o := range r.State.Operations {
				r.Apply(topology.Finish{Operation: o.ID, Done: true})
			}
		}
	}
	r.MustApply(t, topology.DrainNode{Node: 3})
	for _, o := range Plan(r.State, topologytest.AllUp(r.State)) {
		if c, ok := o.Body.(topology.ChangeMembership); ok && c.Group == 2 {
			if to := c.Members[len(c.Members)-1]; to.Node != 5 {
				t.Errorf("a replica of zone z3 is to go to node %d: %+v", to.Node, c.Members)
			}
			return
		}
	}
	t.Error("nothing is planned")
}
