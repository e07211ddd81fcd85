package topology

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func atLevel6(t *testing.T) *testCluster {
	r := afterBringUp(t)
	r.state.Level = protocol.Level6
	return r
}

// wantHoldsStored checks that the holds survive a restart, and that the latest decision replays.
func (r *testCluster) wantHoldsStored(t *testing.T) {
	t.Helper()
	if got := r.restored(t).Holds; !reflect.DeepEqual(got, r.state.Holds) {
		t.Errorf("after a restart the holds are %+v, want %+v", got, r.state.Holds)
	}
	if difference, err := r.state.Decisions[len(r.state.Decisions)-1].Replay(); difference != "" || err != nil {
		t.Errorf("the replay differs: %s, %v", difference, err)
	}
}

// beginMove orders a move of a shard, and lets it begin whatever the limits are.
func (r *testCluster) beginMove(t *testing.T, shard shardmap.ShardID) OperationID {
	groups := r.state.servingGroups()
	to := groups[(slices.Index(groups, r.state.Shards[shard].Group)+1)%len(groups)]
	id := r.mustApply(t, OrderMove{Shard: shard, To: to}).(Ordered).Move
	r.state.Moves[len(r.state.Moves)-1].Begun = true
	return id
}

func TestHoldsNeedLevel6(t *testing.T) {
	r := afterBringUp(t)
	r.state.Level = protocol.Level5
	for _, c := range []Command{PauseMoves{}, ResumeMoves{}, CancelAllMoves{}, ExpireHolds{}} {
		r.wantRefusal(t, c, "feature level 6")
	}
	r.mustApply(t, CancelMove{Move: r.beginMove(t, 3)})
	if !r.state.Holds.isZero() {
		t.Errorf("got %+v at level 5", r.state.Holds)
	}
}

func TestPauseLastsUntilItsTimeOrResume(t *testing.T) {
	r := atLevel6(t)
	r.wantRefusal(t, PauseMoves{For: -time.Hour}, "want 1s to 365d")
	r.wantRefusal(t, CancelAllMoves{For: 400 * day}, "want 1s to 365d")
	r.mustApply(t, UserOrder{User: "ann", Order: PauseMoves{}})
	want := shardmap.Period{Since: r.state.Time, User: "ann"}
	r.wantHoldsStored(t)
	revision := r.state.Revision
	r.mustApply(t, PauseMoves{})
	r.mustApply(t, ExpireHolds{Now: 1 << 60})
	if got := r.state.Map().Holds.Pause; got != want || r.state.Revision != revision {
		t.Fatalf("got %+v at revision %d, want %+v at %d", got, r.state.Revision, want, revision)
	}

	r.mustApply(t, PauseMoves{For: time.Hour})
	until := r.state.Time + time.Hour.Milliseconds()
	r.mustApply(t, ExpireHolds{Now: until - 1})
	if got := r.state.Holds.Pause; got.Since != want.Since || r.state.Holds.NextExpiry() != until {
		t.Fatalf("got %+v, want it from %d until %d", got, want.Since, until)
	}
	r.mustApply(t, ExpireHolds{Now: until})
	if !r.state.Holds.isZero() {
		t.Fatalf("got %+v after the time was up", r.state.Holds)
	}

	r.mustApply(t, PauseMoves{})
	r.mustApply(t, CancelAllMoves{})
	for range 2 {
		r.mustApply(t, ResumeMoves{})
	}
	if _, isStored := r.state.record(recordKey{kind: recordHolds}); isStored {
		t.Errorf("got %+v after resuming", r.state.Holds)
	}
}

func TestPauseKeepsItsLengthWhenClocksAreSetBack(t *testing.T) {
	r := atLevel6(t)
	r.applyAt(100*day, PauseMoves{For: time.Hour})
	r.applyAt(day, ExpireHolds{})
	if got, want := r.state.Holds.Pause, (shardmap.Period{Since: day.Milliseconds(), Until: (day + time.Hour).Milliseconds()}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestPauseEndsAlthoughTheLeadersClockIsBehind(t *testing.T) {
	r := atLevel6(t)
	r.applyAt(100*day, PauseMoves{For: time.Hour})
	r.applyAt(100*day+time.Hour, ExpireHolds{Now: day.Milliseconds()})
	if r.state.Holds.Pause.IsOn() {
		t.Errorf("the pause %+v lasts beyond the time of the entry", r.state.Holds.Pause)
	}
}

func TestMarksEndWithTheirCopies(t *testing.T) {
	r := atLevel6(t)
	commit := func(b Body) error { return r.apply(Commit{Operations: []Operation{{Body: b}}}).(Committed).Refused[0] }
	move := r.beginMove(t, 3)
	g := r.state.dataGroups()[0]
	free := r.state.Nodes[slices.IndexFunc(r.state.Nodes, func(n Node) bool { return !hasMember(g, n.ID) })]
	members := append(slices.Clone(g.Members), shardmap.Member{Node: free.ID, Learner: true})
	if err := commit(ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: members}); err != nil {
		t.Fatal(err)
	}
	learner := raft.ReplicaKey{Group: g.ID, Replica: g.LastReplica + 1}
	voter := raft.ReplicaKey{Group: g.ID, Replica: g.Members[0].Replica}
	hold := HoldCopies{Held: true, Moves: []OperationID{move, 9999}, Replicas: []raft.ReplicaKey{voter, learner}}
	want := shardmap.Holds{Moves: []uint64{uint64(move)}, Replicas: []raft.ReplicaKey{learner}}
	for _, held := range []bool{true, false, true} {
		hold.Held = held
		if first, second := commit(hold), commit(hold); first != nil || second == nil {
			t.Fatalf("got %v and then %v, want the operation to take effect once", first, second)
		}
		if got := r.state.Map().Holds; reflect.DeepEqual(got, want) != held || r.state.Holds.isZero() == held {
			t.Fatalf("the map has %+v after %+v", got, hold)
		}
	}
	if got := r.restored(t).Holds; !reflect.DeepEqual(got, r.state.Holds) {
		t.Errorf("after a restart the holds are %+v, want %+v", got, r.state.Holds)
	}

	r.mustApply(t, ReportMove{Move: move, State: MoveDone})
	members[len(members)-1] = shardmap.Member{Replica: learner.Replica, Node: free.ID}
	r.mustApply(t, Observe{Group: g.ID, Epoch: g.Epoch + 1, Members: members})
	if !r.state.Holds.isZero() {
		t.Errorf("got %+v after the copies have ended", r.state.Holds)
	}
}

func TestCancelAllLeavesEveryShardWhereItIs(t *testing.T) {
	r := atLevel6(t)
	settled, served := r.beginMove(t, 1), r.beginMove(t, 2)
	r.mustApply(t, ReportMove{Move: settled, State: MoveDone})
	r.mustApply(t, ReportMove{Move: served, State: MoveServed})
	running := r.beginMove(t, 3)
	leaving := r.state.Shards[0].Group
	r.mustApply(t, RemoveGroup{Group: leaving})
	r.mustApply(t, DrainNode{Node: 2})
	pinnedBefore := r.state.Config().Pinned

	r.mustApply(t, CancelAllMoves{})
	r.wantHoldsStored(t)
	for shard, owner := range r.state.owners() {
		if owner != r.state.Shards[shard].Group {
			t.Fatalf("shard %d is in group %d and assigned to group %d", shard, r.state.Shards[shard].Group, owner)
		}
	}
	if got, want := r.state.Config().Pinned, withoutShard(pinnedBefore, 3); !slices.Equal(got, want) {
		t.Errorf("the pinned shards are %v, want %v", got, want)
	}
	for id, want := range map[OperationID]bool{served: false, running: true} {
		if m, _ := r.state.Move(id); m.Cancel != want {
			t.Errorf("got %+v, want Cancel to be %v", m, want)
		}
	}
	if g, _ := r.state.Group(leaving); g.Leaving {
		t.Errorf("group %d is still being removed", leaving)
	}
	if h := r.state.Holds; !h.CancelsDrain(2) || h.Cancellation.Until != r.state.Time+CancelledFor.Milliseconds() {
		t.Errorf("got %+v, want the drain of node 2 cancelled for %v", h, CancelledFor)
	}

	config := r.state.Config().Num
	r.mustApply(t, CancelAllMoves{})
	if got := r.state.Config().Num; got != config {
		t.Errorf("the repeated order has made config %d", got)
	}
	r.mustApply(t, DrainNode{Node: 2})
	if r.state.Holds.CancelsDrain(2) {
		t.Error("the drain stays cancelled although it was ordered again")
	}
}

// A later config may want a shard back in the group that it is still leaving.
func TestCancelAllEndsAMoveThatIsNoLongerWanted(t *testing.T) {
	r := atLevel6(t)
	id := r.beginMove(t, 3)
	r.state.Config().Owners[3] = r.state.Shards[3].Group
	r.mustApply(t, CancelAllMoves{})
	if m, _ := r.state.Move(id); !m.Cancel {
		t.Errorf("got %+v, want it cancelled", m)
	}
}

// regroupingFleet returns a cluster whose planner has just planned the moves into new groups.
func regroupingFleet(t *testing.T) *fleet {
	initCmd := autoGroups(64)
	initCmd.Level = protocol.Level6
	f := newFleet(t, initCmd, 64*mb, machines(3, "a", 2, 1<<40))
	f.join(machines(3, "a", 2, 1<<40)...)
	for f.state.MovesToPlan() == 0 {
		if !f.step() {
			t.Fatal("the planner does not regroup")
		}
	}
	for len(f.state.MovingShards()) == 0 {
		f.mustOrder(Commit{Operations: Plan(f.state, f.plannerInput())})
		if len(f.state.MovingShards()) == 0 && !f.step() {
			t.Fatal("the planner moves no shard")
		}
	}
	return f
}

func TestPlannerLeavesShardsOfCancelledMovesAlone(t *testing.T) {
	f := regroupingFleet(t)
	var cancelled []Move
	for _, m := range f.state.Moves {
		if m.Active() && len(cancelled) < 8 {
			cancelled = append(cancelled, m)
		}
	}
	for _, m := range cancelled {
		f.mustOrder(CancelMove{Move: m.ID})
		f.mustOrder(ReportMove{Move: m.ID, State: MoveCancelled})
	}
	f.settle()
	for _, m := range cancelled {
		if got := f.state.Shards[m.Shard].Group; got != m.From {
			t.Errorf("shard %d has moved from group %d to group %d", m.Shard, m.From, got)
		}
	}
	f.mustOrder(ExpireHolds{Now: f.state.Time + CancelledFor.Milliseconds()})
	if !f.state.Holds.isZero() {
		t.Errorf("got %+v after the time was up", f.state.Holds)
	}
}

func TestBalancingOffWithdrawsMovesThatHaveNotBegun(t *testing.T) {
	f := regroupingFleet(t)
	begun := f.state.MovesUnderWay()
	want := slices.Clone(f.state.Shards)
	for _, m := range begun {
		want[m.Shard].Group = m.To
	}
	if len(begun) == len(f.state.MovingShards())+f.state.MovesToPlan() {
		t.Fatal("all moves have begun")
	}
	f.mustOrder(Set{Name: SettingBalancing})
	f.settle()
	for shard, assignment := range f.state.Shards {
		if assignment.Group != want[shard].Group {
			t.Errorf("shard %d is in group %d, want %d", shard, assignment.Group, want[shard].Group)
		}
	}

	f.mustOrder(Set{Name: SettingBalancing, Number: 1})
	f.settle()
	for _, id := range f.state.servingGroups() {
		if len(f.state.ShardsOf(id)) == 0 {
			t.Errorf("group %d stays empty with balancing on", id)
		}
	}

	// The moves for an operator's order go on.
	leaving := f.state.Shards[0].Group
	f.mustOrder(RemoveGroup{Group: leaving})
	f.mustOrder(Set{Name: SettingBalancing})
	f.settle()
	if _, exists := f.state.Group(leaving); exists {
		t.Errorf("group %d was not removed", leaving)
	}
}

func TestAPauseDoesNotKeepARecoveredGroupInDoubt(t *testing.T) {
	for _, side := range []string{"source", "target"} {
		f := newSlowFleet(t, 3 /* nodes */, 3 /* replicas */, 1 /* groups */)
		f.addGroups(1)
		running := copiesWhere(f.rest(), runs)
		f.mustOrder(PauseMoves{})
		if held := copiesWhere(f.rest(), isHeld); len(held) != len(running) || len(f.state.MovingShards()) <= len(held) {
			t.Fatalf("%d of %d moves are held, want %d", len(held), len(f.state.MovingShards()), len(running))
		}

		g, _ := f.state.Group(map[string]raft.GroupID{"source": running[0].From, "target": running[0].Group}[side])
		survivor := g.Members[0]
		f.mustOrder(RecoverGroup{Group: g.ID, Node: survivor.Node, Replica: survivor.Replica})
		f.mustOrder(Observe{Group: g.ID, Epoch: g.Epoch + RecoverEpochs, Members: g.Members})
		f.mustOrder(Commit{Operations: Plan(f.state, f.input())})
		if held := f.state.Holds.Moves; len(held) > 0 {
			t.Fatalf("the moves %v stay held after the recovery of their %s", held, side)
		}
		f.finish(running...)
		if left := len(f.state.MovingShards()); left > 0 {
			t.Errorf("%d moves keep their recovered %s in doubt", left, side)
		}
	}
}

func TestAMoveThatHasGivenUpCanBeCancelled(t *testing.T) {
	for _, level := range []uint32{protocol.Level5, protocol.Level6} {
		r := atLevel6(t)
		r.state.Level = level
		from := r.state.Shards[3].Group
		id := r.beginMove(t, 3)
		r.mustApply(t, ReportMove{Move: id, State: MoveCancelled})
		r.mustApply(t, CancelMove{Move: id})
		if stays := r.state.owners()[3] == from; stays != (level == protocol.Level6) {
			t.Errorf("level %d: the shard is assigned to its source again: %t", level, stays)
		}
	}
}

func TestAForgottenMoveIsNotCancelledBeforeItsGroupsReport(t *testing.T) {
	r := atLevel6(t)
	id := r.beginMove(t, 3)
	r.mustApply(t, TakeOver{From: r.state.ClusterID, ClusterID: "recovered"})
	r.wantRefusal(t, CancelMove{Move: id}, "after a recovery")
}
