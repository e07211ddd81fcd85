package planner

import (
	"testing"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

func TestGroupsAreStalledUntilTheirMoveGoesOn(t *testing.T) {
	r := afterBringUp(t)
	from, to := r.State.Shards[0].Group, r.State.Shards[1].Group
	id := r.MustApply(t, topology.OrderMove{Shard: 0, To: to}).(topology.Ordered).Move
	r.MustApply(t, topology.Commit{Operations: Plan(r.State, topologytest.AllUp(r.State))}) // This begins the move.
	r.MustApply(t, topology.StallMove{Move: id, Stalled: true})
	if stalled := stalledGroups(r.State); !stalled[from] || !stalled[to] || len(stalled) != 2 {
		t.Errorf("the groups with stalled moves are %v, want the source and the target", stalled)
	}
	r.MustApply(t, topology.ReportMove{Move: id, State: topology.MoveServed, Bytes: -1})
	if stalled := stalledGroups(r.State); len(stalled) != 0 {
		t.Errorf("%v are stalled after a step of the move", stalled)
	}
}
