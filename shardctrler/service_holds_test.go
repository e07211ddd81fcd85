package shardctrler

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

func TestAHeldLearnerRunsWhileEntriesAreOnTheirWay(t *testing.T) {
	for underWay, wantRunning := range map[int64]int{0: 0, 64: 1} {
		learner := &flotillav1.ReplicaStatus{ReplicaId: 4, NodeId: 4, Role: "learner", MatchLag: 1 << 20, UnderWay: underWay}
		m := observedGroup(&flotillav1.GroupStatus{Id: 2, Replicas: []*flotillav1.ReplicaStatus{learner}}).Members[0]
		c := planner.Copy{Urgency: planner.UrgencyDrain, Group: 2, Node: m.Node, Started: true, Held: true, CatchingUp: m.CatchingUp}
		if r := describeHolds(new(topology.State), []planner.Copy{c}, nil /* reports */); len(r.Running) != wantRunning {
			t.Errorf("with %d entries on their way, the running copies are %q, want %d", underWay, r.Running, wantRunning)
		}
	}
}
