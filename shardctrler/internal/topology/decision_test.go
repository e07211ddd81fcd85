package topology

import (
	"reflect"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// facts returns the facts of an explanation, one per line.
func facts(x *Explanation) string { return strings.Join(x.Facts, "\n") }

// The explanation of a decision covers everything from the observed load to the measured effect, even if an earlier
// release has made it with rules that no longer exist.
func TestADecisionIsKeptWithItsInputs(t *testing.T) {
	w := &loadWorld{testCluster: *afterBringUp(t), loads: make(map[shardmap.ShardID]ShardLoad)}
	for i := range w.state.Shards {
		w.loads[shardmap.ShardID(i)] = ShardLoad{Shard: shardmap.ShardID(i), Writes: 20}
	}
	w.loads[5] = ShardLoad{Shard: 5, Writes: 9_000}
	hotGroup := w.state.Shards[5].Group
	relief := Reassign{Config: w.state.Config().Num, Expected: Expectation{hotGroup, 9_000}}
	targets := without(w.state.servingGroups(), func(id raft.GroupID) bool { return id == hotGroup })
	for i, shard := range withoutShard(w.state.ShardsOf(hotGroup), 5) {
		relief.Shards = append(relief.Shards, Reassigned{shard, targets[i%len(targets)]})
	}
	w.mustApply(t, CommitPlan(w.state, w.observe(), []Operation{{Body: relief, Reason: "group 3 has a load of 11540; shard 5 alone causes 9000"}}))
	step := func() int {
		observed := w.observe()
		planned, moving := Plan(w.state, observed), len(w.state.MovingShards())
		if len(planned) > 0 {
			w.mustApply(t, CommitPlan(w.state, observed, planned))
		}
		for _, m := range w.state.MovesUnderWay() {
			w.mustApply(t, ReportMove{Move: m.ID, State: MoveDone, Pause: 4_000})
		}
		return len(planned) + moving
	}
	for range 200 {
		if step() == 0 {
			break
		}
	}
	s := w.state
	if len(s.Decisions) != 3 || s.LastDecision != 3 {
		t.Fatalf("%d decisions are stored, and the last has ID %d; want 3 and 3", len(s.Decisions), s.LastDecision)
	}
	explain := func(id DecisionID) *Explanation {
		x, err := ExplainDecision(s, id)
		if err != nil {
			t.Fatal(err)
		}
		return x
	}
	balancing, moves, effect := explain(1), explain(2), explain(3)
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
	for _, want := range []string{"number of operations: 127", "from group 3 to group", "done in", "with a pause of 4ms", "and 63 more operations"} {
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
		if (e.Kind == "move" || e.Kind == "move-done") && e.Decision != 2 {
			t.Fatalf("the event %+v of a move does not belong to decision 2", e)
		}
	}
	if _, err := ExplainDecision(s, 9); err == nil || !strings.Contains(err.Error(), "1 to 3") {
		t.Errorf("explaining an unknown decision returned %v, want an error that lists the stored ones", err)
	}
}

// Replay reports a stored decision that differs from what would be decided now.
func TestReplayNoticesADifference(t *testing.T) {
	r := afterBringUp(t)
	observed := allUp(r.state)
	observed.Nodes[3] = ObservedNode{ID: 4, Silent: DownAfter}
	planned := Plan(r.state, observed)
	if len(planned) == 0 {
		t.Fatal("nothing is planned")
	}
	r.mustApply(t, CommitPlan(r.state, observed, planned))
	d := r.state.Decisions[0]
	if difference, err := d.Replay(); difference != "" || err != nil {
		t.Fatalf("the replay of a plan returned the difference %s and the error %v, want neither", difference, err)
	}
	d.Planned = withClippedReasons(d.Planned)
	d.Planned[0].Reason = "because"
	if difference, _ := d.Replay(); difference != "" {
		t.Errorf("Replay reports a different wording as a difference: %q", difference)
	}
	body := d.Planned[0].Body
	d.Planned[0].Body = DestroyGroup{Group: 9}
	if difference, _ := d.Replay(); !strings.Contains(difference, "destroy-group") {
		t.Errorf("with another stored operation, Replay returned the difference %q, want it to name that operation", difference)
	}
	d.Planned[0].Body = body
	d.Planned = d.Planned[:len(d.Planned)-1]
	if difference, _ := d.Replay(); difference == "" {
		t.Error("Replay did not notice a missing operation")
	}
	d.Scene = nil
	if _, err := d.Replay(); err == nil {
		t.Error("Replay succeeded without a scene")
	}
	r.mustApply(t, OrderMove{Shard: 7, To: r.state.Shards[8].Group})
	order := r.state.Decisions[1]
	if difference, err := order.Replay(); difference != "" || err != nil {
		t.Fatalf("the replay of an order returned the difference %s and the error %v, want neither", difference, err)
	}
	r.mustApply(t, CancelMove{Move: r.state.Moves[0].ID})
	r.mustApply(t, ReportMove{Move: r.state.Moves[0].ID, State: MoveCancelled})
	r.mustApply(t, CancelMove{Move: r.state.Moves[0].ID})
	if n := len(r.state.Decisions); n != 3 {
		t.Errorf("%d decisions are stored, want 3: the repeated CancelMove must add none", n)
	}
	x, err := ExplainDecision(r.state, order.ID)
	if want := "assigns 1 shard to other groups; 0 have arrived"; err != nil || !strings.Contains(strings.Join(x.Facts, "\n"), want) {
		t.Errorf("the explanation lacks %q: %v, %v", want, x, err)
	}
	order.Digest++
	if difference, _ := order.Replay(); difference == "" {
		t.Error("Replay did not notice a different digest")
	}
}

// If a plan is committed after the state has changed, it is stored with its original inputs, including the operations
// that were refused.
func TestALatePlanIsKeptAsItWasMade(t *testing.T) {
	r := afterBringUp(t)
	r.mustApply(t, AddGroups{Groups: []NewGroup{{Nodes: []raft.NodeID{1, 2, 3}}, {Nodes: []raft.NodeID{2, 3, 4}}}})
	observed := allUp(r.state)
	planned := Plan(r.state, observed)
	commit := CommitPlan(r.state, observed, planned)
	r.mustApply(t, Commit{Operations: planned[:1]})
	r.apply(Register{Registration: registrationOf("e")})
	refused := r.apply(commit).(Committed).Refused
	if len(refused) < 2 || refused[0] == nil || refused[1] != nil {
		t.Fatalf("got the refusals %v, want only the first operation refused", refused)
	}
	order, err := ExplainDecision(r.state, r.state.Decisions[0].ID)
	if err != nil || len(order.Parts) != 1 || len(order.Parts[0].Candidates) != 4 || !strings.Contains(order.Parts[0].Candidates[1].For[0], "gets 2") {
		t.Errorf("the order is explained by %+v, %v; want one part with 4 candidates, of which the second gets 2 replicas", order, err)
	}
	// This is the plan's decision, which follows the order's.
	d := r.state.Decisions[1]
	if d.Made[0] != 0 || d.Made[1] == 0 {
		t.Errorf("the operations got the IDs %v, want 0 only for the first, which was refused", d.Made)
	}
	if difference, err := d.Replay(); difference != "" || err != nil {
		t.Errorf("the replay of the late plan returned the difference %s and the error %v, want neither", difference, err)
	}
	if x, _ := ExplainDecision(r.state, d.ID); !strings.Contains(facts(x), "refused, because the state had changed") {
		t.Errorf("the explanation does not mention the refused operation:\n%s", facts(x))
	}
	refusals := r.apply(commit).(Committed).Refused
	for _, err := range refusals {
		if err == nil && len(r.state.Decisions) == 2 {
			t.Errorf("committing the plan again returned the refusals %v: an operation was accepted, but no decision was stored", refusals)
		}
	}
}

// The stored decisions are limited in number and in bytes.
func TestDecisionsAreBounded(t *testing.T) {
	d := newDraft(new(State), 1, 1)
	for i := range decisionsMax + 10 {
		d.addDecision(Decision{ID: DecisionID(i + 1)})
	}
	if n := len(d.Decisions); n != decisionsMax || d.Decisions[0].ID != 11 {
		t.Errorf("%d decisions are stored from ID %d on, want decisionsMax from ID 11 on", n, d.Decisions[0].ID)
	}
	for i := range 20 {
		d.addDecision(Decision{ID: DecisionID(decisionsMax + 11 + i), Scene: make([]byte, sceneMax)})
	}
	if n := len(d.Decisions); n > decisionBytesMax/sceneMax {
		t.Errorf("%d decisions of %d bytes each are stored, which exceeds decisionBytesMax", n, sceneMax)
	}
	if !d.touched[recordKey{recordDecision, 11}] {
		t.Error("the record of a dropped decision is not deleted")
	}
}

// Packed and plain scenes (the stored inputs of a decision) survive a round trip, and a truncated scene is an
// error.
func TestScenesRoundTrip(t *testing.T) {
	r := afterBringUp(t)
	w := &loadWorld{testCluster: *r, loads: map[shardmap.ShardID]ShardLoad{3: {Shard: 3, Reads: 1, Writes: 1 << 40, Bytes: 7}}}
	observed := w.observe()
	observed.Groups[2].Members[1].Stalled, observed.Groups[2].Members[1].Lag = true, -1
	for _, b := range [][]byte{encodeScene(r.state, observed), packScene(r.state, observed)} {
		got, err := decodeScene(b)
		if err != nil || !reflect.DeepEqual(got.observed, observed) || !reflect.DeepEqual(got.state.Shards, r.state.Shards) ||
			!reflect.DeepEqual(got.state.Groups, r.state.Groups) || !reflect.DeepEqual(got.state.Nodes, r.state.Nodes) {
			t.Fatalf("decoding an encoded scene returned the error %v and %+v, want the original inputs", err, got)
		}
		for cut := range len(b) {
			if _, err := decodeScene(b[:cut]); err == nil {
				t.Fatalf("a scene cut to %d of %d bytes was decoded", cut, len(b))
			}
		}
	}
	if plain, packed := len(encodeScene(r.state, observed)), len(packScene(r.state, observed)); packed*2 > plain {
		t.Errorf("%d bytes were packed to %d, want at most half", plain, packed)
	}
}
