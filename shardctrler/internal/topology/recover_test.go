package topology_test

import (
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A group without a majority continues from one replica, and then gets new replicas. The nodes of the lost replicas
// may come back.
func TestRecoverGroup(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	markDown := func(ids ...raft.NodeID) {
		for _, id := range ids {
			r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.SetNodeState{Node: id, State: shardmap.NodeDown}}}})
		}
	}
	markDown(2, 3)
	r.WantRefusal(t, topology.RecoverGroup{Group: raft.ConfigGroup, Node: 1, Replica: 1}, "config group")
	r.WantRefusal(t, topology.RecoverGroup{Group: 99, Node: 1, Replica: 1}, "no group 99")
	before, _ := r.State.Group(2)
	replicaAt := func(node raft.NodeID) raft.ReplicaID {
		return before.Members[slices.IndexFunc(before.Members, func(m shardmap.Member) bool { return m.Node == node })].Replica
	}
	r.WantRefusal(t, topology.RecoverGroup{Group: 2, Node: 3, Replica: replicaAt(3)}, "not up")
	r.WantRefusal(t, topology.RecoverGroup{Group: 2, Node: 1, Replica: 77}, "no replica 77")
	order := topology.RecoverGroup{Group: 2, Node: 1, Replica: replicaAt(1)}

	r.MustApply(t, order)
	o, pending := r.State.PendingFor(2)
	b, isRecover := o.Body.(topology.Recover)
	if !pending || !isRecover || b.Node != 1 || b.Epoch <= before.Epoch || b.Floor <= before.LastReplica {
		t.Fatalf("the pending operation is %+v, want a Recover at node 1 with a higher epoch and floor", o)
	}
	events := len(r.State.Events)
	// Repeat the order.
	r.MustApply(t, order)
	if len(r.State.Events) != events {
		t.Errorf("a repeated order produced the events %+v", r.State.Events[events:])
	}
	// This observation is from before the recovery.
	r.MustApply(t, topology.Observe{Group: 2, Epoch: before.Epoch + 2, Members: before.Members})
	if _, pending := r.State.PendingFor(2); !pending {
		t.Error("an outdated observation ended the recovery")
	}
	d := r.State.Decisions[len(r.State.Decisions)-1]
	if difference, err := planner.Replay(&d); err != nil || difference != "" {
		t.Errorf("the replay returned the error %v and the difference %v, want neither", difference, err)
	}

	r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.SetNodeState{Node: 2, State: shardmap.NodeUp}}}})
	// Recover from another node, as if node 1 could not carry out the order.
	r.MustApply(t, topology.RecoverGroup{Group: 2, Node: 2, Replica: replicaAt(2)})
	second, _ := r.State.PendingFor(2)
	if other := second.Body.(topology.Recover); other.Node != 2 || other.Epoch <= b.Epoch {
		t.Fatalf("the pending recovery is %+v, want a higher epoch than %+v", other, b)
	}
	b = second.Body.(topology.Recover)
	r.MustApply(t, topology.Observe{Group: 2, Epoch: b.Epoch, Members: []shardmap.Member{{Replica: b.Replica, Node: 2}}})
	after, _ := r.State.Group(2)
	if _, pending := r.State.PendingFor(2); pending || len(after.Members) != 1 || after.Epoch != b.Epoch {
		t.Fatalf("after the recovery, the group is %+v", after)
	}
	if last := r.State.Events[len(r.State.Events)-1]; last.Kind != "recover-done" {
		t.Errorf("the last event is %+v, want recover-done", last)
	}
	addsLearners := func(o topology.Operation) bool {
		c, ok := o.Body.(topology.ChangeMembership)
		return ok && c.Group == 2 && len(c.Members) == 3
	}
	if planned := planner.Plan(r.State, topologytest.AllUp(r.State)); !slices.ContainsFunc(planned, addsLearners) {
		t.Errorf("got the plan %+v, want it to add two learners to group 2", planned)
	}
}
