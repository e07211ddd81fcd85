package topology_test

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestOrderMove(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	from := r.State.Shards[7].Group
	to := from%5 + 1
	if to == raft.ConfigGroup {
		to = 2
	}
	r.WantRefusal(t, topology.OrderMove{Shard: 7, To: from}, "already")
	r.WantRefusal(t, topology.OrderMove{Shard: 512, To: to}, "the shards are 0 to 511")
	r.WantRefusal(t, topology.OrderMove{Shard: 7, To: 99}, "the groups are 2-5")
	r.WantRefusal(t, topology.OrderMove{Shard: 7, To: raft.ConfigGroup}, "config group")
	r.WantRefusal(t, topology.CancelMove{Move: 999}, "no move 999")

	ordered := r.MustApply(t, topology.OrderMove{Shard: 7, To: to}).(topology.Ordered)
	m, ok := r.State.Move(ordered.Move)
	if !ok || m.Shard != 7 || m.From != from || m.To != to || m.Generation != 1 || m.State != topology.MoveOrdered {
		t.Fatalf("the order returned %+v, and the move is %+v; want an ordered move of shard 7 in generation 1", ordered, m)
	}
	if c := r.State.Config(); c.Num != 2 || ordered.Config != 2 || c.Owners[7] != to || !slices.Equal(c.Pinned, []shardmap.ShardID{7}) {
		t.Errorf("config %d assigns shard 7 to group %d and pins %v, want config 2 with the shard pinned to the target", c.Num, c.Owners[7], c.Pinned)
	}
	if r.State.Shards[7].Group != from {
		t.Error("the table says that the shard has moved")
	}
	r.WantRefusal(t, topology.OrderMove{Shard: 7, To: from}, fmt.Sprintf("move cancel %d", m.ID))

	r.MustApply(t, topology.ReportMove{Move: m.ID, State: topology.MoveServed, Pause: 1500, Bytes: 70})
	if assignment := r.State.Shards[7]; assignment.Group != to || assignment.Generation != 2 {
		t.Errorf("served by the target, the shard is %+v", assignment)
	}
	r.WantRefusal(t, topology.CancelMove{Move: m.ID}, fmt.Sprintf("flotilla shard move 7 %d", from))
	r.WantRefusal(t, topology.OrderMove{Shard: 7, To: from}, "still being verified")
	r.MustApply(t, topology.ReportMove{Move: m.ID, State: topology.MoveDone, Bytes: -1})
	m, _ = r.State.Move(m.ID)
	if m.State != topology.MoveDone || m.Ended == 0 || m.Pause != 1500 || m.Bytes != 70 {
		t.Errorf("the move is %+v, want it done, with the pause and the bytes of the first report", m)
	}
	lastEvent := r.State.LastEvent
	r.MustApply(t, topology.ReportMove{Move: m.ID, State: topology.MoveDone})
	if r.State.LastEvent != lastEvent {
		t.Error("a repeated report produced an event")
	}
}

func TestCancelMove(t *testing.T) {
	for _, isTooLate := range []bool{false, true} {
		r := topologytest.AfterBringUp(t, planner.Plan)
		from, to := r.State.Shards[0].Group, r.State.Shards[1].Group
		id := r.MustApply(t, topology.OrderMove{Shard: 0, To: to}).(topology.Ordered).Move
		r.MustApply(t, topology.CancelMove{Move: id})
		r.MustApply(t, topology.CancelMove{Move: id})
		if c := r.State.Config(); c.Num != 3 || c.Owners[0] != from || len(c.Pinned) != 0 {
			t.Errorf("config %d assigns the shard to group %d, and pins %v", c.Num, c.Owners[0], c.Pinned)
		}
		endState, wantGroup, generation := topology.MoveCancelled, from, shardmap.Generation(1)
		if isTooLate {
			endState, wantGroup, generation = topology.MoveDone, to, 2
		}
		r.MustApply(t, topology.ReportMove{Move: id, State: endState})
		if assignment := r.State.Shards[0]; assignment.Group != wantGroup || assignment.Generation != generation {
			t.Errorf("cancelled too late: %v; the shard has the wrong assignment %+v", isTooLate, assignment)
		}
		if planned := planner.Plan(r.State, topologytest.AllUp(r.State)); len(planned) != 0 {
			t.Errorf("late %v: got the plan %+v, want none", isTooLate, planned)
		}
	}
}

// Cancelling a move restores the earlier pin. An order without a target group removes the pin.
func TestUnpin(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	from, to := r.State.Shards[0].Group, r.State.Shards[1].Group
	r.MustApply(t, topology.ReportMove{Move: r.MustApply(t, topology.OrderMove{Shard: 0, To: to}).(topology.Ordered).Move, State: topology.MoveDone, Bytes: -1})
	r.MustApply(t, topology.CancelMove{Move: r.MustApply(t, topology.OrderMove{Shard: 0, To: from}).(topology.Ordered).Move})
	if pinned := r.State.Config().Pinned; !slices.Equal(pinned, []shardmap.ShardID{0}) {
		t.Fatalf("got the pinned shards %v, want [0]", pinned)
	}
	num := r.State.Config().Num
	// The second order has nothing to do.
	for range 2 {
		if ordered := r.MustApply(t, topology.OrderMove{}).(topology.Ordered); ordered.Move != 0 || ordered.Config != num+1 || len(r.State.Config().Pinned) != 0 {
			t.Errorf("unpinning returned %+v, and the config is %+v; want no move, one new config and no pins", ordered, r.State.Config())
		}
	}
	r.WantRefusal(t, topology.OrderMove{Shard: 1 << 40}, "no shard")
}

// A queued move is cancelled when its shard is no longer assigned to the target.
func TestAQueuedMoveFollowsTheConfig(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	from, to := r.State.Shards[0].Group, r.State.Shards[1].Group
	for _, shard := range r.State.ShardsOf(from)[:topology.MovesPerGroup+1] {
		r.MustApply(t, topology.OrderMove{Shard: shard, To: to})
	}
	queued := r.State.Moves[topology.MovesPerGroup]
	if queued.Begun {
		t.Fatalf("%+v does not wait for its turn", queued)
	}
	r.MustApply(t, topology.RemoveGroup{Group: to})
	if m, _ := r.State.Move(queued.ID); m.State != topology.MoveCancelled {
		t.Errorf("the move still goes to a group that is being removed: %+v", m)
	}
}

// The concurrent moves of a node are limited, however many groups it leads.
func TestMovesAtANode(t *testing.T) {
	d := topology.NewDraft(topologytest.AfterBringUp(t, planner.Plan).State, 1_000 /* index */, 1_000_000 /* stamp */)
	groups := slices.Clone(d.DataGroups())
	for _, g := range groups {
		g.Preferred = 1
		d.PutGroup(g)
	}
	for i := range 4 * topology.MovesPerGroup {
		d.PutMove(topology.Move{ID: topology.OperationID(1_000 + i), Shard: shardmap.ShardID(i), From: groups[i%4].ID, To: raft.GroupID(100 + i)})
	}
	d.BeginOldestMoves()
	if n := len(d.MovesUnderWay()); n != topology.MovesPerNode {
		t.Errorf("%d moves leave one node at once", n)
	}
}

// After a failed move, the shard stays in its source group, and the planner does not try again.
func TestARefusedShardStays(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	from, to := r.State.Shards[0].Group, r.State.Shards[1].Group
	id := r.MustApply(t, topology.OrderMove{Shard: 0, To: to}).(topology.Ordered).Move
	r.MustApply(t, topology.ReportMove{Move: id, State: topology.MoveFailed})
	if assignment := r.State.Shards[0]; assignment.Group != from || assignment.Generation != 3 {
		t.Errorf("after the failed move, the shard is assigned to %+v, want the source in generation 3", assignment)
	}
	if planned := planner.Plan(r.State, topologytest.AllUp(r.State)); len(planned) != 0 {
		t.Errorf("the failed move is planned again: %+v", planned)
	}
}

// For any sequence of orders, cancellations and reports, a shard has at most one active move and its generation
// only grows. No limit is exceeded, and a move that has begun never goes back to waiting.
func TestMovesInAnyOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r := topologytest.NewCluster()
		for _, c := range smallBringUpCommands() {
			r.Apply(c)
		}
		for range rapid.IntRange(1, 120).Draw(t, "steps") {
			before := r.State
			var c topology.Command
			switch rapid.IntRange(0, 4).Draw(t, "kind") {
			case 0, 1:
				c = topology.OrderMove{Shard: shardmap.ShardID(rapid.IntRange(0, 16).Draw(t, "shard")), To: raft.GroupID(rapid.IntRange(1, 6).Draw(t, "to"))}
			case 2:
				c = topology.CancelMove{Move: anyMove(t, r.State)}
			default:
				c = topology.ReportMove{Move: anyMove(t, r.State), State: topology.MoveState(rapid.IntRange(0, 4).Draw(t, "state"))}
			}
			r.Apply(c)
			checkMoves(t, before, r.State)
			if planned := planner.Plan(r.State, topologytest.AllUp(r.State)); len(planned) > 0 {
				r.Apply(topology.Commit{Operations: planned})
				if again := planner.Plan(r.State, topologytest.AllUp(r.State)); slices.ContainsFunc(again,
					func(o topology.Operation) bool { _, ok := o.Body.(topology.StartMove); return ok }) {
					t.Fatalf("after committing the plan %+v, the next plan %+v starts moves again", planned, again)
				}
			}
		}
	})
}

func smallBringUpCommands() []topology.Command {
	commands := []topology.Command{topologytest.InitCommand(16 /* shards */, 1 /* replicas */, 4 /* groups */)}
	r := topologytest.NewCluster()
	r.Apply(commands[0])
	for range 8 {
		planned := planner.Plan(r.State, topologytest.AllUp(r.State))
		if len(planned) == 0 {
			break
		}
		commands = append(commands, topology.Commit{Operations: planned})
		r.Apply(commands[len(commands)-1])
		for _, o := range r.State.Operations {
			done := topology.Finish{Operation: o.ID, Done: true}
			commands = append(commands, done)
			r.Apply(done)
		}
	}
	return commands
}

func anyMove(t *rapid.T, s *topology.State) topology.OperationID {
	if len(s.Moves) == 0 {
		return 0
	}
	return s.Moves[rapid.IntRange(0, len(s.Moves)-1).Draw(t, "move")].ID
}

func checkMoves(t *rapid.T, before, after *topology.State) {
	moving := make(map[shardmap.ShardID]topology.OperationID)
	for _, m := range after.Moves {
		if other, isMoving := moving[m.Shard]; isMoving && m.Active() {
			t.Fatalf("shard %d is in moves %d and %d", m.Shard, other, m.ID)
		}
		assignment := after.Shards[m.Shard]
		if m.Active() {
			moving[m.Shard] = m.ID
			isWrongBeforeMove := m.State == topology.MoveOrdered && (assignment.Group != m.From || assignment.Generation != m.Generation)
			isWrongAfterMove := m.State == topology.MoveServed && (assignment.Group != m.To || assignment.Generation != m.Generation+1)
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
		if movesOut[m.From] > topology.MovesPerGroup {
			t.Fatalf("too many moves from group %d: %+v", m.From, underWay)
		}
		movesIn[m.To]++
		if movesIn[m.To] > topology.MovesPerGroup {
			t.Fatalf("too many moves into group %d: %+v", m.To, underWay)
		}
	}
	for _, m := range underWay {
		if previous, known := before.Move(m.ID); (!known || !previous.Begun) && after.Config().Owners[m.Shard] != m.To {
			t.Fatalf("move %d begins, and shard %d is wanted at group %d: %+v", m.ID, m.Shard, after.Config().Owners[m.Shard], m)
		}
	}
	for _, m := range before.MovesUnderWay() {
		if current, ok := after.Move(m.ID); ok && current.Active() && !slices.ContainsFunc(underWay, func(u topology.Move) bool { return u.ID == m.ID }) {
			t.Fatalf("move %d was under way and has to wait", m.ID)
		}
	}
}

// A stalled move counts toward the limits of its own groups, but not toward any others.
func TestAStalledMoveHoldsUpOnlyItsGroups(t *testing.T) {
	d := topology.NewDraft(topologytest.AfterBringUp(t, planner.Plan).State, 1_000 /* index */, 1_000_000 /* stamp */)
	for i := range topology.MovesAtOnce + 8 {
		from := raft.GroupID(100 + 2*i)
		d.PutMove(topology.Move{ID: topology.OperationID(1_000 + i), Shard: shardmap.ShardID(i), From: from, To: from + 1})
	}
	d.BeginOldestMoves()
	underWay := d.MovesUnderWay()
	if len(underWay) != topology.MovesAtOnce {
		t.Fatalf("%d moves are under way at once", len(underWay))
	}
	for _, m := range underWay {
		if err := d.StallMove(topology.StallMove{Move: m.ID, Stalled: true}); err != nil {
			t.Fatal(err)
		}
	}
	d.BeginOldestMoves()
	if n := len(d.MovesUnderWay()); n != topology.MovesAtOnce+8 {
		t.Errorf("%d moves are under way, %d of them stalled", n, len(underWay))
	}
}
