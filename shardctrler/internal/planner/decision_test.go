package planner

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// facts returns the facts of an explanation, one per line.
func facts(x *Explanation) string { return strings.Join(x.Facts, "\n") }

// The explanation of a decision covers everything from the observed load to the measured effect, even if an earlier
// release has made it with rules that no longer exist.
func TestADecisionIsKeptWithItsInputs(t *testing.T) {
	w := &loadWorld{Cluster: *afterBringUp(t), loads: make(map[shardmap.ShardID]topology.ShardLoad)}
	for i := range w.State.Shards {
		w.loads[shardmap.ShardID(i)] = topology.ShardLoad{Shard: shardmap.ShardID(i), Writes: 20}
	}
	w.loads[5] = topology.ShardLoad{Shard: 5, Writes: 9_000}
	hotGroup := w.State.Shards[5].Group
	relief := topology.Reassign{Config: w.State.Config().Num, Expected: topology.Expectation{Group: hotGroup, Weight: 9_000}}
	targets := topology.Without(w.State.ServingGroups(), func(id raft.GroupID) bool { return id == hotGroup })
	for i, shard := range topology.Without(w.State.ShardsOf(hotGroup), func(s shardmap.ShardID) bool { return s == 5 }) {
		relief.Shards = append(relief.Shards, topology.Reassigned{Shard: shard, To: targets[i%len(targets)]})
	}
	w.MustApply(t, topology.CommitPlan(w.State, w.observe(), []topology.Operation{{Body: relief, Reason: "group 3 has a load of 11540; shard 5 alone causes 9000"}}))
	step := func() int {
		observed := w.observe()
		planned, moving := Plan(w.State, observed), len(w.State.MovingShards())
		if len(planned) > 0 {
			w.MustApply(t, topology.CommitPlan(w.State, observed, planned))
		}
		for _, m := range w.State.MovesUnderWay() {
			w.MustApply(t, topology.ReportMove{Move: m.ID, State: topology.MoveDone, Pause: 4_000})
		}
		return len(planned) + moving
	}
	// Later decisions would even out the sizes of the groups.
	for !w.State.Config().Noted && step() > 0 {
	}
	s := w.State
	explain := func(id topology.DecisionID) *Explanation {
		x, err := ExplainDecision(s, id)
		if err != nil {
			t.Fatal(err)
		}
		return x
	}
	balancing, moves, effect := explain(1), explain(2), explain(s.LastDecision)
	for _, want := range []string{"the planner decided it", "inputs: nodes 1 up, 2 up, 3 up, 4 up; 5 groups", "loads (1 is", "group 3 11540", "balance-load: group 3 has a load of 11540",
		"shard 5 alone causes 9000", "took effect at once", "an earlier release may have made it", "expected: group 3 is left with a load of 9000", "measured: it has 9000"} {
		if !strings.Contains(facts(balancing), want) {
			t.Errorf("the explanation lacks %q:\n%s", want, facts(balancing))
		}
	}
	if len(balancing.Parts) != explainedParts || len(balancing.Parts[0].Candidates) != 4 {
		t.Errorf("the explanation has the parts %+v, want explainedParts of them, with 4 candidates in the first", balancing.Parts)
	}
	if _, err := CheckExplained(s, w.observe(), 1); err != nil {
		t.Error(err)
	}
	moved := balancing.Parts[0].Subject
	if !strings.HasPrefix(moved, "shard ") || !strings.Contains(facts(balancing.Parts[0]), "from group 3 to") {
		t.Errorf("the first part is %+v, want a shard that leaves group 3", balancing.Parts[0])
	}
	for _, want := range []string{"number of operations: ", "from group 3 to group", "done in", "with a pause of 4ms"} {
		if !strings.Contains(facts(moves), want) {
			t.Errorf("the explanation lacks %q:\n%s", want, facts(moves))
		}
	}
	if want := "config 2 was expected to leave group 3 with a load of 9000; it has 9000, and no other group has more than"; !strings.Contains(facts(effect), want) {
		t.Errorf("the explanation lacks %q:\n%s", want, facts(effect))
	}
	if x, _ := ExplainShard(s, w.observe(), s.ShardsOf(hotGroup)[0]); !strings.Contains(facts(x), "9000 writes and") {
		t.Errorf("the explanation lacks the shard's load:\n%s", facts(x))
	}
	for _, e := range s.Events {
		if (e.Kind == "move" || e.Kind == "move-done") && (e.Decision < 2 || e.Decision >= s.LastDecision) {
			t.Fatalf("the event %+v of a move belongs to no decision about moves", e)
		}
	}
	if _, err := ExplainDecision(s, s.LastDecision+1); err == nil || !strings.Contains(err.Error(), fmt.Sprint("1 to ", s.LastDecision)) {
		t.Errorf("explaining an unknown decision returned %v, want an error that lists the stored ones", err)
	}
}

// A directory of an earlier release has decisions that were made below protocol.Serving.
func TestADecisionOfALowerLevelIsExplained(t *testing.T) {
	for level := uint32(protocol.Lowest); level < protocol.Serving; level++ {
		r := topologytest.AfterBringUp(t, Plan)
		raise := func(level uint32) {
			r.MustApply(t, topology.RaiseLevel{Level: level, Nodes: []raft.NodeID{1, 2, 3, 4}})
		}
		if level > protocol.Lowest {
			raise(level)
		}
		r.MustApply(t, topology.RemoveGroup{Group: r.State.Shards[0].Group})
		order := r.State.LastDecision
		var moves []topology.Operation
		for _, shard := range r.State.ShardsOf(r.State.Shards[0].Group)[:explainedOperations+1] {
			a := r.State.Shards[shard]
			moves = append(moves, topology.Operation{Body: topology.StartMove{Shard: shard, From: a.Group, To: r.State.Owners()[shard], Generation: a.Generation}})
		}
		r.MustApply(t, topology.CommitPlan(r.State, topologytest.AllUp(r.State), moves))
		raise(protocol.Serving)
		for id, wants := range map[topology.DecisionID][]string{
			order:     {"group remove", replaySameText},
			order + 1: {"move of shard 0", "and 1 more operation", fmt.Sprint("cannot be replayed: it was made at feature level ", level)},
		} {
			x, err := ExplainDecision(r.State, id)
			if err != nil {
				t.Fatal(err)
			}
			for _, want := range wants {
				if !strings.Contains(facts(x), want) {
					t.Errorf("the explanation lacks %q:\n%s", want, facts(x))
				}
			}
		}
	}
}

// Replay reports a stored decision that differs from what would be decided now.
func TestReplayNoticesADifference(t *testing.T) {
	r := afterBringUp(t)
	observed := topologytest.AllUp(r.State)
	observed.Nodes[3] = topology.ObservedNode{ID: 4, Silent: topology.DownAfter}
	planned := Plan(r.State, observed)
	if len(planned) == 0 {
		t.Fatal("nothing is planned")
	}
	r.MustApply(t, topology.CommitPlan(r.State, observed, planned))
	d := r.State.Decisions[0]
	if difference, err := Replay(&d); difference != "" || err != nil {
		t.Fatalf("the replay of a plan returned the difference %s and the error %v, want neither", difference, err)
	}
	d.Planned = slices.Clone(d.Planned)
	d.Planned[0].Reason = "because"
	if difference, _ := Replay(&d); difference != "" {
		t.Errorf("Replay reports a different wording as a difference: %q", difference)
	}
	body := d.Planned[0].Body
	d.Planned[0].Body = topology.DestroyGroup{Group: 9}
	if difference, _ := Replay(&d); !strings.Contains(difference, "destroy-group") {
		t.Errorf("with another stored operation, Replay returned the difference %q, want it to name that operation", difference)
	}
	d.Planned[0].Body = body
	d.Planned = d.Planned[:len(d.Planned)-1]
	if difference, _ := Replay(&d); difference == "" {
		t.Error("Replay did not notice a missing operation")
	}
	d.Inputs = nil
	if _, err := Replay(&d); err == nil {
		t.Error("Replay succeeded without inputs")
	}
	r.MustApply(t, topology.OrderMove{Shard: 7, To: r.State.Shards[8].Group})
	order := r.State.Decisions[1]
	if difference, err := Replay(&order); difference != "" || err != nil {
		t.Fatalf("the replay of an order returned the difference %s and the error %v, want neither", difference, err)
	}
	r.MustApply(t, topology.CancelMove{Move: r.State.Moves[0].ID})
	r.MustApply(t, topology.ReportMove{Move: r.State.Moves[0].ID, State: topology.MoveCancelled})
	r.MustApply(t, topology.CancelMove{Move: r.State.Moves[0].ID})
	if n := len(r.State.Decisions); n != 3 {
		t.Errorf("%d decisions are stored, want 3: the repeated CancelMove must add none", n)
	}
	x, err := ExplainDecision(r.State, order.ID)
	if want := "assigns 1 shard to other groups; 0 have arrived"; err != nil || !strings.Contains(strings.Join(x.Facts, "\n"), want) {
		t.Errorf("the explanation lacks %q: %v, %v", want, x, err)
	}
	order.Digest++
	if difference, _ := Replay(&order); difference == "" {
		t.Error("Replay did not notice a different digest")
	}
}

// If a plan is committed after the state has changed, it is stored with its original inputs, including the operations
// that were refused.
func TestALatePlanIsKeptAsItWasMade(t *testing.T) {
	r := afterBringUp(t)
	r.MustApply(t, topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1, 2, 3}}, {Nodes: []raft.NodeID{2, 3, 4}}}})
	observed := topologytest.AllUp(r.State)
	planned := Plan(r.State, observed)
	commit := topology.CommitPlan(r.State, observed, planned)
	r.MustApply(t, topology.Commit{Operations: planned[:1]})
	r.Apply(topology.Register{Registration: topologytest.RegistrationOf("e")})
	refused := r.Apply(commit).(topology.Committed).Refused
	if len(refused) < 2 || refused[0] == nil || refused[1] != nil {
		t.Fatalf("got the refusals %v, want only the first operation refused", refused)
	}
	order, err := ExplainDecision(r.State, r.State.Decisions[0].ID)
	if err != nil || len(order.Parts) != 1 || len(order.Parts[0].Candidates) != 4 || !strings.Contains(order.Parts[0].Candidates[1].For[0], "gets 2") {
		t.Errorf("the order is explained by %+v, %v; want one part with 4 candidates, of which the second gets 2 replicas", order, err)
	}
	// This is the plan's decision, which follows the order's.
	d := r.State.Decisions[1]
	if d.Made[0] != 0 || d.Made[1] == 0 {
		t.Errorf("the operations got the IDs %v, want 0 only for the first, which was refused", d.Made)
	}
	if difference, err := Replay(&d); difference != "" || err != nil {
		t.Errorf("the replay of the late plan returned the difference %s and the error %v, want neither", difference, err)
	}
	if x, _ := ExplainDecision(r.State, d.ID); !strings.Contains(facts(x), "refused, because the state had changed") {
		t.Errorf("the explanation does not mention the refused operation:\n%s", facts(x))
	}
	refusals := r.Apply(commit).(topology.Committed).Refused
	for _, err := range refusals {
		if err == nil && len(r.State.Decisions) == 2 {
			t.Errorf("committing the plan again returned the refusals %v: an operation was accepted, but no decision was stored", refusals)
		}
	}
}

func TestExplainShard(t *testing.T) {
	r := afterBringUp(t)
	text := func(x *Explanation) string { return strings.Join(x.Facts, "\n") }
	x, err := ExplainShard(r.State, topology.Observed{}, 7)
	if err != nil || !strings.Contains(text(x), "since config 1") || len(x.Candidates) != 4 {
		t.Fatalf("ExplainShard returned %+v, %v; want 4 candidates and a fact about config 1", x, err)
	}
	from := r.State.Shards[7].Group
	to := r.State.Shards[8].Group
	id := r.MustApply(t, topology.OrderMove{Shard: 7, To: to}).(topology.Ordered).Move
	x, _ = ExplainShard(r.State, topology.Observed{}, 7)
	for _, want := range []string{fmt.Sprintf("it is in group %d (generation", from), fmt.Sprintf("assigned to group %d since config 2", to), "pinned", fmt.Sprintf("move %d from group", id)} {
		if !strings.Contains(text(x), want) {
			t.Errorf("the explanation lacks %q:\n%s", want, text(x))
		}
	}
	if len(x.Events) != 1 || x.Events[0].Kind != "move" {
		t.Errorf("the explanation has the events %+v, want only that of the move", x.Events)
	}
	if _, err := ExplainShard(r.State, topology.Observed{}, 9999); err == nil {
		t.Error("ExplainShard accepted a shard that does not exist")
	}
}
