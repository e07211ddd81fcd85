package topology

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// withLostShards returns a cluster at feature level 6 in which a recovered group has reported only its last shard.
func withLostShards(t *testing.T) (r *testCluster, group raft.GroupID, lost []shardmap.ShardID, kept shardmap.ShardID) {
	r = afterBringUp(t)
	r.state.Level = protocol.Level6
	group = r.state.Shards[0].Group
	shards, claims := r.state.ShardsOf(group), r.claims(group, 99 /* no such shard, so none is skipped */)
	settle := r.recoverGroup(t, group)
	g, _ := r.state.Group(group)
	last := len(shards) - 1
	r.mustApply(t, ReportShards{Operation: settle, Epoch: g.Epoch, Shards: claims[last:]})
	return r, group, shards[:last], shards[last]
}

func TestShardsAreRemadeAsAWhole(t *testing.T) {
	r, group, lost, kept := withLostShards(t)
	wantPlan := func(selection RemakeSelection, want RemakePlan) {
		t.Helper()
		if got, err := r.state.PlanRemake(selection); err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("the plan for %+v is %+v, %v; want %+v", selection, got, err, want)
		}
	}
	before := slices.Clone(r.state.Shards)
	r.wantRefusal(t, RemakeShards{Shards: append(slices.Clone(lost), kept)}, "not known to be lost")
	r.wantRefusal(t, RemakeShards{Shards: append(slices.Clone(lost), 1<<40)}, "there is no shard")
	r.state.Level = protocol.Level5
	r.wantRefusal(t, RemakeShards{Shards: lost}, "feature level 6")
	r.state.Level = protocol.Level6
	if !slices.Equal(r.state.Shards, before) {
		t.Fatal("a refused order has changed the table")
	}
	for _, selection := range []RemakeSelection{{All: true}, {Group: group}, {Shards: slices.Concat(lost, lost)}} {
		wantPlan(selection, RemakePlan{Lost: lost})
	}
	wantPlan(RemakeSelection{Group: r.state.Shards[1].Group}, RemakePlan{})

	for range 2 {
		r.mustApply(t, RemakeShards{Shards: slices.Concat(lost, lost)})
	}
	for _, shard := range lost {
		if got := r.state.Shards[shard].Generation; got != before[shard].Generation+remakeGenerationJump {
			t.Errorf("shard %d has generation %d, want one jump from %d", shard, got, before[shard].Generation)
		}
	}
	wantPlan(RemakeSelection{Shards: lost}, RemakePlan{Pending: lost})
	r.settleGroup(t, group, 99 /* no such shard, so none is skipped */)
	wantPlan(RemakeSelection{Shards: lost}, RemakePlan{Remade: lost})
	wantPlan(RemakeSelection{All: true}, RemakePlan{})
}

func TestBadSelectionsOfLostShards(t *testing.T) {
	r, group, lost, kept := withLostShards(t)
	for want, selection := range map[string]RemakeSelection{
		"want either":            {},
		"want either shards":     {All: true, Group: group},
		"config group":           {Group: raft.ConfigGroup},
		"there is no group 99":   {Group: 99},
		"there is no shard 9999": {Shards: []shardmap.ShardID{lost[0], 9999}},
		"not known to be lost":   {Shards: []shardmap.ShardID{lost[0], kept}},
	} {
		if _, err := r.state.PlanRemake(selection); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", selection, err, want)
		}
	}
}

// A group's answer to a Settle may arrive after a further order to remake a shard.
func TestAnEarlierReportDoesNotUndoARemake(t *testing.T) {
	r, group, lost, _ := withLostShards(t)
	r.mustApply(t, RemakeShards{Shards: lost[1:]})
	r.mustApply(t, Commit{Operations: []Operation{{Body: Settle{Group: group}}}})
	o, _ := r.state.PendingFor(group)
	g, _ := r.state.Group(group)
	earlier := ReportShards{Operation: o.ID, Epoch: g.Epoch, Shards: r.claims(group, lost[0])}
	r.mustApply(t, RemakeShard{Shard: lost[0]})
	r.mustApply(t, earlier)
	if _, remake := r.state.SettleTable(group); !slices.Contains(remake, lost[0]) {
		t.Fatalf("shard %d is no longer remade: %+v", lost[0], r.state.Doubts)
	}
	r.mustApply(t, ReportShards{Operation: o.ID, Epoch: g.Epoch, Shards: r.claims(group, 99 /* no such shard, so none is skipped */)})
	if len(r.state.Doubts) > 0 {
		t.Errorf("got the doubts %+v, want none", r.state.Doubts)
	}
}
