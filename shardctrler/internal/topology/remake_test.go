package topology_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// withLostShards returns a cluster at feature level 6 in which a recovered group has reported only its last shard.
func withLostShards(t *testing.T) (r *topologytest.Cluster, group raft.GroupID, lost []shardmap.ShardID, kept shardmap.ShardID) {
	r = topologytest.AfterBringUp(t, planner.Plan)
	r.State.Level = protocol.Level6
	group = r.State.Shards[0].Group
	shards, claims := r.State.ShardsOf(group), claimsOf(r, group, 99 /* no such shard, so none is skipped */)
	settle := recoverGroup(r, t, group)
	g, _ := r.State.Group(group)
	last := len(shards) - 1
	r.MustApply(t, topology.ReportShards{Operation: settle, Epoch: g.Epoch, Shards: claims[last:]})
	return r, group, shards[:last], shards[last]
}

func TestShardsAreRemadeAsAWhole(t *testing.T) {
	r, group, lost, kept := withLostShards(t)
	wantPlan := func(selection topology.RemakeSelection, want topology.RemakePlan) {
		t.Helper()
		if got, err := r.State.PlanRemake(selection); err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("the plan for %+v is %+v, %v; want %+v", selection, got, err, want)
		}
	}
	before := slices.Clone(r.State.Shards)
	r.WantRefusal(t, topology.RemakeShards{Shards: append(slices.Clone(lost), kept)}, "not known to be lost")
	r.WantRefusal(t, topology.RemakeShards{Shards: append(slices.Clone(lost), 1<<40)}, "there is no shard")
	r.State.Level = protocol.Level5
	r.WantRefusal(t, topology.RemakeShards{Shards: lost}, "feature level 6")
	r.State.Level = protocol.Level6
	if !slices.Equal(r.State.Shards, before) {
		t.Fatal("a refused order has changed the table")
	}
	for _, selection := range []topology.RemakeSelection{{All: true}, {Group: group}, {Shards: slices.Concat(lost, lost)}} {
		wantPlan(selection, topology.RemakePlan{Lost: lost})
	}
	wantPlan(topology.RemakeSelection{Group: r.State.Shards[1].Group}, topology.RemakePlan{})

	for range 2 {
		r.MustApply(t, topology.RemakeShards{Shards: slices.Concat(lost, lost)})
	}
	for _, shard := range lost {
		if got := r.State.Shards[shard].Generation; got != before[shard].Generation+topology.RemakeGenerationJump {
			t.Errorf("shard %d has generation %d, want one jump from %d", shard, got, before[shard].Generation)
		}
	}
	wantPlan(topology.RemakeSelection{Shards: lost}, topology.RemakePlan{Pending: lost})
	settleGroup(r, t, group, 99 /* no such shard, so none is skipped */)
	wantPlan(topology.RemakeSelection{Shards: lost}, topology.RemakePlan{Remade: lost})
	wantPlan(topology.RemakeSelection{All: true}, topology.RemakePlan{})
}

func TestBadSelectionsOfLostShards(t *testing.T) {
	r, group, lost, kept := withLostShards(t)
	for want, selection := range map[string]topology.RemakeSelection{
		"want either":            {},
		"want either shards":     {All: true, Group: group},
		"config group":           {Group: raft.ConfigGroup},
		"there is no group 99":   {Group: 99},
		"there is no shard 9999": {Shards: []shardmap.ShardID{lost[0], 9999}},
		"not known to be lost":   {Shards: []shardmap.ShardID{lost[0], kept}},
	} {
		if _, err := r.State.PlanRemake(selection); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", selection, err, want)
		}
	}
}

// A group's answer to a Settle may arrive after a further order to remake a shard.
func TestAnEarlierReportDoesNotUndoARemake(t *testing.T) {
	r, group, lost, _ := withLostShards(t)
	r.MustApply(t, topology.RemakeShards{Shards: lost[1:]})
	r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.Settle{Group: group}}}})
	o, _ := r.State.PendingFor(group)
	g, _ := r.State.Group(group)
	earlier := topology.ReportShards{Operation: o.ID, Epoch: g.Epoch, Shards: claimsOf(r, group, lost[0])}
	r.MustApply(t, topology.RemakeShard{Shard: lost[0]})
	r.MustApply(t, earlier)
	if _, remake := r.State.SettleTable(group); !slices.Contains(remake, lost[0]) {
		t.Fatalf("shard %d is no longer remade: %+v", lost[0], r.State.Doubts)
	}
	r.MustApply(t, topology.ReportShards{Operation: o.ID, Epoch: g.Epoch, Shards: claimsOf(r, group, 99 /* no such shard, so none is skipped */)})
	if len(r.State.Doubts) > 0 {
		t.Errorf("got the doubts %+v, want none", r.State.Doubts)
	}
}
