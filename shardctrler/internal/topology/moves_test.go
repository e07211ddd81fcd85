package topology

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// afterBringUp returns a cluster of four nodes with four groups and 512 shards.
func afterBringUp(t testing.TB) *testCluster {
	t.Helper()
	r := newTestCluster()
	for _, c := range bringUpCommands(t) {
		r.apply(c)
	}
	return r
}

func (r *testCluster) mustApply(t testing.TB, c Command) any {
	t.Helper()
	answer := r.apply(c)
	if err, refused := answer.(error); refused {
		t.Fatalf("%+v was refused: %v", c, err)
	}
	return answer
}

// wantRefusal checks that a command is refused with a text that contains wantText, and that it changes nothing.
func (r *testCluster) wantRefusal(t testing.TB, c Command, wantText string) {
	t.Helper()
	before := *r.state
	err, refused := r.apply(c).(error)
	switch {
	case !refused || !strings.Contains(err.Error(), wantText):
		t.Errorf("%+v: got %v, want an error with %q", c, err, wantText)
	case r.state.Revision != before.Revision || len(r.state.Moves) != len(before.Moves) || r.state.LastEvent != before.LastEvent:
		t.Errorf("%+v was refused and has changed something", c)
	}
}

func TestOrderMove(t *testing.T) {
	r := afterBringUp(t)
	from := r.state.Shards[7].Group
	to := from%5 + 1
	if to == raft.ConfigGroup {
		to = 2
	}
	r.wantRefusal(t, OrderMove{Shard: 7, To: from}, "already")
	r.wantRefusal(t, OrderMove{Shard: 512, To: to}, "the shards are 0 to 511")
	r.wantRefusal(t, OrderMove{Shard: 7, To: 99}, "the groups are 2-5")
	r.wantRefusal(t, OrderMove{Shard: 7, To: raft.ConfigGroup}, "config group")
	r.wantRefusal(t, CancelMove{Move: 999}, "no move 999")

	ordered := r.mustApply(t, OrderMove{Shard: 7, To: to}).(Ordered)
	m, ok := r.state.Move(ordered.Move)
	if !ok || m.Shard != 7 || m.From != from || m.To != to || m.Generation != 1 || m.State != MoveOrdered {
		t.Fatalf("the order returned %+v, and the move is %+v; want an ordered move of shard 7 in generation 1", ordered, m)
	}
	if c := r.state.Config(); c.Num != 2 || ordered.Config != 2 || c.Owners[7] != to || !slices.Equal(c.Pinned, []shardmap.ShardID{7}) {
		t.Errorf("config %d assigns shard 7 to group %d and pins %v, want config 2 with the shard pinned to the target", c.Num, c.Owners[7], c.Pinned)
	}
	if r.state.Shards[7].Group != from {
		t.Error("the table says that the shard has moved")
	}
	r.wantRefusal(t, OrderMove{Shard: 7, To: from}, fmt.Sprintf("move cancel %d", m.ID))

	r.mustApply(t, ReportMove{Move: m.ID, State: MoveServed, Pause: 1500, Bytes: 70})
	if assignment := r.state.Shards[7]; assignment.Group != to || assignment.Generation != 2 {
		t.Errorf("served by the target, the shard is %+v", assignment)
	}
	r.wantRefusal(t, CancelMove{Move: m.ID}, fmt.Sprintf("flotilla shard move 7 %d", from))
	r.wantRefusal(t, OrderMove{Shard: 7, To: from}, "still being verified")
	r.mustApply(t, ReportMove{Move: m.ID, State: MoveDone, Bytes: -1})
	m, _ = r.state.Move(m.ID)
	if m.State != MoveDone || m.Ended == 0 || m.Pause != 1500 || m.Bytes != 70 {
		t.Errorf("the move is %+v, want it done, with the pause and the bytes of the first report", m)
	}
	lastEvent := r.state.LastEvent
	r.mustApply(t, ReportMove{Move: m.ID, State: MoveDone})
	if r.state.LastEvent != lastEvent {
		t.Error("a repeated report produced an event")
	}
}

func TestCancelMove(t *testing.T) {
	for _, isTooLate := range []bool{false, true} {
		r := afterBringUp(t)
		from, to := r.state.Shards[0].Group, r.state.Shards[1].Group
		id := r.mustApply(t, OrderMove{Shard: 0, To: to}).(Ordered).Move
		r.mustApply(t, CancelMove{Move: id})
		r.mustApply(t, CancelMove{Move: id})
		if c := r.state.Config(); c.Num != 3 || c.Owners[0] != from || len(c.Pinned) != 0 {
			t.Errorf("config %d assigns the shard to group %d, and pins %v", c.Num, c.Owners[0], c.Pinned)
		}
		endState, wantGroup, generation := MoveCancelled, from, shardmap.Generation(1)
		if isTooLate {
			endState, wantGroup, generation = MoveDone, to, 2
		}
		r.mustApply(t, ReportMove{Move: id, State: endState})
		if assignment := r.state.Shards[0]; assignment.Group != wantGroup || assignment.Generation != generation {
			t.Errorf("cancelled too late: %v; the shard has the wrong assignment %+v", isTooLate, assignment)
		}
		if planned := Plan(r.state, allUp(r.state)); len(planned) != 0 {
			t.Errorf("late %v: got the plan %+v, want none", isTooLate, planned)
		}
	}
}

// Cancelling a move restores the earlier pin. An order without a target group removes the pin.
func TestUnpin(t *testing.T) {
	r := afterBringUp(t)
	from, to := r.state.Shards[0].Group, r.state.Shards[1].Group
	r.mustApply(t, ReportMove{Move: r.mustApply(t, OrderMove{Shard: 0, To: to}).(Ordered).Move, State: MoveDone, Bytes: -1})
	r.mustApply(t, CancelMove{Move: r.mustApply(t, OrderMove{Shard: 0, To: from}).(Ordered).Move})
	if pinned := r.state.Config().Pinned; !slices.Equal(pinned, []shardmap.ShardID{0}) {
		t.Fatalf("got the pinned shards %v, want [0]", pinned)
	}
	num := r.state.Config().Num
	// The second order has nothing to do.
	for range 2 {
		if ordered := r.mustApply(t, OrderMove{}).(Ordered); ordered.Move != 0 || ordered.Config != num+1 || len(r.state.Config().Pinned) != 0 {
			t.Errorf("unpinning returned %+v, and the config is %+v; want no move, one new config and no pins", ordered, r.state.Config())
		}
	}
	r.wantRefusal(t, OrderMove{Shard: 1 << 40}, "no shard")
}

// A queued move is cancelled when its shard is no longer assigned to the target.
func TestAQueuedMoveFollowsTheConfig(t *testing.T) {
	r := afterBringUp(t)
	from, to := r.state.Shards[0].Group, r.state.Shards[1].Group
	for _, shard := range r.state.ShardsOf(from)[:MovesPerGroup+1] {
		r.mustApply(t, OrderMove{Shard: shard, To: to})
	}
	queued := r.state.Moves[MovesPerGroup]
	if queued.Begun {
		t.Fatalf("%+v does not wait for its turn", queued)
	}
	r.mustApply(t, RemoveGroup{Group: to})
	if m, _ := r.state.Move(queued.ID); m.State != MoveCancelled {
		t.Errorf("the move still goes to a group that is being removed: %+v", m)
	}
}

// The concurrent moves of a node are limited, however many groups it leads.
func TestMovesAtANode(t *testing.T) {
	d := newDraft(afterBringUp(t).state, 1_000 /* index */, 1_000_000 /* stamp */)
	groups := slices.Clone(d.dataGroups())
	for _, g := range groups {
		g.Preferred = 1
		d.putGroup(g)
	}
	for i := range 4 * MovesPerGroup {
		d.putMove(Move{ID: OperationID(1_000 + i), Shard: shardmap.ShardID(i), From: groups[i%4].ID, To: raft.GroupID(100 + i)})
	}
	d.beginOldestMoves()
	if n := len(d.MovesUnderWay()); n != MovesPerNode {
		t.Errorf("%d moves leave one node at once", n)
	}
}

// After a failed move, the shard stays in its source group, and the planner does not try again.
func TestARefusedShardStays(t *testing.T) {
	r := afterBringUp(t)
	from, to := r.state.Shards[0].Group, r.state.Shards[1].Group
	id := r.mustApply(t, OrderMove{Shard: 0, To: to}).(Ordered).Move
	r.mustApply(t, ReportMove{Move: id, State: MoveFailed})
	if assignment := r.state.Shards[0]; assignment.Group != from || assignment.Generation != 3 {
		t.Errorf("after the failed move, the shard is assigned to %+v, want the source in generation 3", assignment)
	}
	if planned := Plan(r.state, allUp(r.state)); len(planned) != 0 {
		t.Errorf("the failed move is planned again: %+v", planned)
	}
}

// For any sequence of orders, cancellations and reports, a shard has at most one active move and its generation
// only grows. No limit is exceeded, and a move that has begun never goes back to waiting.
func TestMovesInAnyOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r := newTestCluster()
		for _, c := range smallBringUpCommands() {
			r.apply(c)
		}
		for range rapid.IntRange(1, 120).Draw(t, "steps") {
			before := r.state
			var c Command
			switch rapid.IntRange(0, 4).Draw(t, "kind") {
			case 0, 1:
				c = OrderMove{Shard: shardmap.ShardID(rapid.IntRange(0, 16).Draw(t, "shard")), To: raft.GroupID(rapid.IntRange(1, 6).Draw(t, "to"))}
			case 2:
				c = CancelMove{Move: anyMove(t, r.state)}
			default:
				c = ReportMove{Move: anyMove(t, r.state), State: MoveState(rapid.IntRange(0, 4).Draw(t, "state"))}
			}
			r.apply(c)
			checkMoves(t, before, r.state)
			if planned := Plan(r.state, allUp(r.state)); len(planned) > 0 {
				r.apply(Commit{Operations: planned})
				if again := Plan(r.state, allUp(r.state)); slices.ContainsFunc(again, func(o Operation) bool { _, ok := o.Body.(StartMove); return ok }) {
					t.Fatalf("after committing the plan %+v, the next plan %+v starts moves again", planned, again)
				}
			}
		}
	})
}

func smallBringUpCommands() []Command {
	commands := []Command{initCommand(16 /* shards */, 1 /* replicas */, 4 /* groups */)}
	r := newTestCluster()
	r.apply(commands[0])
	for range 8 {
		planned := Plan(r.state, allUp(r.state))
		if len(planned) == 0 {
			break
		}
		commands = append(commands, Commit{Operations: planned})
		r.apply(commands[len(commands)-1])
		for _, o := range r.state.Operations {
			done := Finish{Operation: o.ID, Done: true}
			commands = append(commands, done)
			r.apply(done)
		}
	}
	return commands
}

func anyMove(t *rapid.T, s *State) OperationID {
	if len(s.Moves) == 0 {
		return 0
	}
	return s.Moves[rapid.IntRange(0, len(s.Moves)-1).Draw(t, "move")].ID
}

func checkMoves(t *rapid.T, before, after *State) {
	moving := make(map[shardmap.ShardID]OperationID)
	for _, m := range after.Moves {
		if other, isMoving := moving[m.Shard]; isMoving && m.Active() {
			t.Fatalf("shard %d is in moves %d and %d", m.Shard, other, m.ID)
		}
		assignment := after.Shards[m.Shard]
		if m.Active() {
			moving[m.Shard] = m.ID
			isWrongBeforeMove := m.State == MoveOrdered && (assignment.Group != m.From || assignment.Generation != m.Generation)
			isWrongAfterMove := m.State == MoveServed && (assignment.Group != m.To || assignment.Generation != m.Generation+1)
			if isWrongBeforeMove || isWrongAfterMove {
				t.Fatalf("the assignment %+v of a shard does not match the state of its move %+v", assignment, m)
			}
		}
	}
	for i, assignment := range after.Shards {
		previous := before.Shards[i]
		movedWithinGeneration := assignment.Generation == previous.Generation && assignment.Group != previous.Group
		if assignment.Generation < previous.Generation || movedWithinGeneration {
			t.Fatalf("shard %d went from %+v to %+v", i, previous, assignment)
		}
	}
	movesOut, movesIn := make(map[raft.GroupID]int), make(map[raft.GroupID]int)
	underWay := after.MovesUnderWay()
	for _, m := range underWay {
		movesOut[m.From]++
		if movesOut[m.From] > MovesPerGroup {
			t.Fatalf("too many moves from group %d: %+v", m.From, underWay)
		}
		movesIn[m.To]++
		if movesIn[m.To] > MovesPerGroup {
			t.Fatalf("too many moves into group %d: %+v", m.To, underWay)
		}
	}
	for _, m := range underWay {
		if previous, known := before.Move(m.ID); (!known || !previous.Begun) && after.Config().Owners[m.Shard] != m.To {
			t.Fatalf("move %d begins, and shard %d is wanted at group %d: %+v", m.ID, m.Shard, after.Config().Owners[m.Shard], m)
		}
	}
	for _, m := range before.MovesUnderWay() {
		if current, ok := after.Move(m.ID); ok && current.Active() && !slices.ContainsFunc(underWay, func(u Move) bool { return u.ID == m.ID }) {
			t.Fatalf("move %d was under way and has to wait", m.ID)
		}
	}
}

// A stalled move counts toward the limits of its own groups, but not toward any others.
func TestAStalledMoveHoldsUpOnlyItsGroups(t *testing.T) {
	d := newDraft(afterBringUp(t).state, 1_000 /* index */, 1_000_000 /* stamp */)
	for i := range MovesAtOnce + 8 {
		from := raft.GroupID(100 + 2*i)
		d.putMove(Move{ID: OperationID(1_000 + i), Shard: shardmap.ShardID(i), From: from, To: from + 1})
	}
	d.beginOldestMoves()
	underWay := d.MovesUnderWay()
	if len(underWay) != MovesAtOnce {
		t.Fatalf("%d moves are under way at once", len(underWay))
	}
	for _, m := range underWay {
		if err := d.stallMove(StallMove{Move: m.ID, Stalled: true}); err != nil {
			t.Fatal(err)
		}
	}
	d.beginOldestMoves()
	if n := len(d.MovesUnderWay()); n != MovesAtOnce+8 {
		t.Errorf("%d moves are under way, %d of them stalled", n, len(underWay))
	}

	r := afterBringUp(t)
	from, to := r.state.Shards[0].Group, r.state.Shards[1].Group
	id := r.mustApply(t, OrderMove{Shard: 0, To: to}).(Ordered).Move
	r.mustApply(t, StallMove{Move: id, Stalled: true})
	if stalled := r.state.stalledGroups(); !stalled[from] || !stalled[to] || len(stalled) != 2 {
		t.Errorf("the groups with stalled moves are %v, want the source and the target", stalled)
	}
	r.mustApply(t, ReportMove{Move: id, State: MoveServed, Bytes: -1})
	if stalled := r.state.stalledGroups(); len(stalled) != 0 {
		t.Errorf("%v are stalled after a step of the move", stalled)
	}
}

// Other moves are planned, however many moves wait behind a stalled one.
func TestOthersArePlannedBesideStalledMoves(t *testing.T) {
	for _, stalled := range []bool{false, true} {
		d := newDraft(afterBringUp(t).state, 1_000 /* index */, 1_000_000 /* stamp */)
		owners := slices.Clone(d.Config().Owners)
		owners[0] = d.Shards[1].Group
		for i := range movesMax {
			shard := shardmap.ShardID(100 + i)
			owners[shard] = 101
			d.putMove(Move{ID: OperationID(1_000 + i), Shard: shard, From: 100, To: 101, Begun: i == 0, Stalled: i == 0 && stalled})
		}
		d.addConfig("a test wants it", owners, nil)
		s, _ := d.finish()
		planned := Plan(s, allUp(s))
		if starts := slices.ContainsFunc(planned, func(o Operation) bool { return o.Body.Kind() == "move" }); starts != stalled {
			t.Errorf("with stalled = %v, the plan is %+v; want a new move only if the others are stalled", stalled, planned)
		}
	}
}

func TestExplainShard(t *testing.T) {
	r := afterBringUp(t)
	text := func(x *Explanation) string { return strings.Join(x.Facts, "\n") }
	x, err := ExplainShard(r.state, Observed{}, 7)
	if err != nil || !strings.Contains(text(x), "since config 1") || len(x.Candidates) != 4 {
		t.Fatalf("ExplainShard returned %+v, %v; want 4 candidates and a fact about config 1", x, err)
	}
	from := r.state.Shards[7].Group
	to := r.state.Shards[8].Group
	id := r.mustApply(t, OrderMove{Shard: 7, To: to}).(Ordered).Move
	x, _ = ExplainShard(r.state, Observed{}, 7)
	for _, want := range []string{fmt.Sprintf("it is in group %d (generation", from), fmt.Sprintf("assigned to group %d since config 2", to), "pinned", fmt.Sprintf("move %d from group", id)} {
		if !strings.Contains(text(x), want) {
			t.Errorf("the explanation lacks %q:\n%s", want, text(x))
		}
	}
	if len(x.Events) != 1 || x.Events[0].Kind != "move" {
		t.Errorf("the explanation has the events %+v, want only that of the move", x.Events)
	}
	if _, err := ExplainShard(r.state, Observed{}, 9999); err == nil {
		t.Error("ExplainShard accepted a shard that does not exist")
	}
}

func TestOnlyAServedMoveCanBeFinished(t *testing.T) {
	d := newDraft(&State{Moves: []Move{{ID: 1}, {ID: 2, State: MoveServed}, {ID: 3, State: MoveFailed}}}, 1 /* index */, 0 /* stamp */)
	for id := range OperationID(4) {
		err := d.finishMove(FinishMove{Move: id})
		if m, _ := d.Move(id); m.Forced != (id == 2) || m.Forced != (err == nil) {
			t.Errorf("after FinishMove, move %d is %+v, and the error is %v; want success only for the served move 2", id, m, err)
		}
	}
}

// If the replicas of the config group differ, the map and its users get a new revision: the index of the entry.
func TestADifferentConfigReplicaRenewsTheMap(t *testing.T) {
	d := newDraft(&State{Nodes: []Node{{ID: 1}}, Access: Access{Revision: 3}}, 7 /* index */, 0 /* stamp */)
	d.reportFindings(ReportFindings{Node: 1, Findings: []Finding{{Number: 1, Kind: FindingDifferent, Group: raft.ConfigGroup}}})
	if m := d.Map(); m.Revision != 7 || m.Access.Revision != 7 {
		t.Errorf("the map has revision %d, and its users have %d", m.Revision, m.Access.Revision)
	}
}
