package topology_test

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func atLevel6(t *testing.T) *topologytest.Cluster {
	r := topologytest.AfterBringUp(t, planner.Plan)
	r.State.Level = protocol.Level6
	return r
}

// wantHoldsStored checks that the holds survive a restart, and that the latest decision replays.
func wantHoldsStored(r *topologytest.Cluster, t *testing.T) {
	t.Helper()
	if got := restoredState(r, t).Holds; !reflect.DeepEqual(got, r.State.Holds) {
		t.Errorf("after a restart the holds are %+v, want %+v", got, r.State.Holds)
	}
	if difference, err := planner.Replay(&r.State.Decisions[len(r.State.Decisions)-1]); difference != "" || err != nil {
		t.Errorf("the replay differs: %s, %v", difference, err)
	}
}

// beginMove orders a move of a shard, and lets it begin whatever the limits are.
func beginMove(r *topologytest.Cluster, t *testing.T, shard shardmap.ShardID) topology.OperationID {
	groups := r.State.ServingGroups()
	to := groups[(slices.Index(groups, r.State.Shards[shard].Group)+1)%len(groups)]
	id := r.MustApply(t, topology.OrderMove{Shard: shard, To: to}).(topology.Ordered).Move
	r.State.Moves[len(r.State.Moves)-1].Begun = true
	return id
}

func TestHoldsNeedLevel6(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	r.State.Level = protocol.Level5
	for _, c := range []topology.Command{topology.PauseMoves{}, topology.ResumeMoves{}, topology.CancelAllMoves{}, topology.ExpireHolds{}} {
		r.WantRefusal(t, c, "feature level 6")
	}
	r.MustApply(t, topology.CancelMove{Move: beginMove(r, t, 3)})
	if !r.State.Holds.IsZero() {
		t.Errorf("got %+v at level 5", r.State.Holds)
	}
}

func TestPauseLastsUntilItsTimeOrResume(t *testing.T) {
	r := atLevel6(t)
	r.WantRefusal(t, topology.PauseMoves{For: -time.Hour}, "want 1s to 365d")
	r.WantRefusal(t, topology.CancelAllMoves{For: 400 * topology.Day}, "want 1s to 365d")
	r.MustApply(t, topology.UserOrder{User: "ann", Order: topology.PauseMoves{}})
	want := shardmap.Period{Since: r.State.Time, User: "ann"}
	wantHoldsStored(r, t)
	revision := r.State.Revision
	r.MustApply(t, topology.PauseMoves{})
	r.MustApply(t, topology.ExpireHolds{Now: 1 << 60})
	if got := r.State.Map().Holds.Pause; got != want || r.State.Revision != revision {
		t.Fatalf("got %+v at revision %d, want %+v at %d", got, r.State.Revision, want, revision)
	}

	r.MustApply(t, topology.PauseMoves{For: time.Hour})
	until := r.State.Time + time.Hour.Milliseconds()
	r.MustApply(t, topology.ExpireHolds{Now: until - 1})
	if got := r.State.Holds.Pause; got.Since != want.Since || r.State.Holds.NextExpiry() != until {
		t.Fatalf("got %+v, want it from %d until %d", got, want.Since, until)
	}
	r.MustApply(t, topology.ExpireHolds{Now: until})
	if !r.State.Holds.IsZero() {
		t.Fatalf("got %+v after the time was up", r.State.Holds)
	}

	r.MustApply(t, topology.PauseMoves{})
	r.MustApply(t, topology.CancelAllMoves{})
	for range 2 {
		r.MustApply(t, topology.ResumeMoves{})
	}
	if _, isStored := r.State.Record(topology.KeyOfKind(topology.RecordHolds)); isStored {
		t.Errorf("got %+v after resuming", r.State.Holds)
	}
}

func TestPauseKeepsItsLengthWhenClocksAreSetBack(t *testing.T) {
	r := atLevel6(t)
	applyAt(r, 100*topology.Day, topology.PauseMoves{For: time.Hour})
	applyAt(r, topology.Day, topology.ExpireHolds{})
	if got, want := r.State.Holds.Pause, (shardmap.Period{Since: topology.Day.Milliseconds(), Until: (topology.Day + time.Hour).Milliseconds()}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestPauseEndsAlthoughTheLeadersClockIsBehind(t *testing.T) {
	r := atLevel6(t)
	applyAt(r, 100*topology.Day, topology.PauseMoves{For: time.Hour})
	applyAt(r, 100*topology.Day+time.Hour, topology.ExpireHolds{Now: topology.Day.Milliseconds()})
	if r.State.Holds.Pause.IsOn() {
		t.Errorf("the pause %+v lasts beyond the time of the entry", r.State.Holds.Pause)
	}
}

func TestMarksEndWithTheirCopies(t *testing.T) {
	r := atLevel6(t)
	commit := func(b topology.Body) error {
		return r.Apply(topology.Commit{Operations: []topology.Operation{{Body: b}}}).(topology.Committed).Refused[0]
	}
	move := beginMove(r, t, 3)
	g := r.State.DataGroups()[0]
	free := r.State.Nodes[slices.IndexFunc(r.State.Nodes, func(n topology.Node) bool { return !g.HasMember(n.ID) })]
	members := append(slices.Clone(g.Members), shardmap.Member{Node: free.ID, Learner: true})
	if err := commit(topology.ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: members}); err != nil {
		t.Fatal(err)
	}
	learner := raft.ReplicaKey{Group: g.ID, Replica: g.LastReplica + 1}
	voter := raft.ReplicaKey{Group: g.ID, Replica: g.Members[0].Replica}
	hold := topology.HoldCopies{Held: true, Moves: []topology.OperationID{move, 9999}, Replicas: []raft.ReplicaKey{voter, learner}}
	want := shardmap.Holds{Moves: []uint64{uint64(move)}, Replicas: []raft.ReplicaKey{learner}}
	for _, held := range []bool{true, false, true} {
		hold.Held = held
		if first, second := commit(hold), commit(hold); first != nil || second == nil {
			t.Fatalf("got %v and then %v, want the operation to take effect once", first, second)
		}
		if got := r.State.Map().Holds; reflect.DeepEqual(got, want) != held || r.State.Holds.IsZero() == held {
			t.Fatalf("the map has %+v after %+v", got, hold)
		}
	}
	if got := restoredState(r, t).Holds; !reflect.DeepEqual(got, r.State.Holds) {
		t.Errorf("after a restart the holds are %+v, want %+v", got, r.State.Holds)
	}

	r.MustApply(t, topology.ReportMove{Move: move, State: topology.MoveDone})
	members[len(members)-1] = shardmap.Member{Replica: learner.Replica, Node: free.ID}
	r.MustApply(t, topology.Observe{Group: g.ID, Epoch: g.Epoch + 1, Members: members})
	if !r.State.Holds.IsZero() {
		t.Errorf("got %+v after the copies have ended", r.State.Holds)
	}
}

func TestCancelAllLeavesEveryShardWhereItIs(t *testing.T) {
	r := atLevel6(t)
	settled, served := beginMove(r, t, 1), beginMove(r, t, 2)
	r.MustApply(t, topology.ReportMove{Move: settled, State: topology.MoveDone})
	r.MustApply(t, topology.ReportMove{Move: served, State: topology.MoveServed})
	running := beginMove(r, t, 3)
	leaving := r.State.Shards[0].Group
	r.MustApply(t, topology.RemoveGroup{Group: leaving})
	r.MustApply(t, topology.DrainNode{Node: 2})
	pinnedBefore := r.State.Config().Pinned

	r.MustApply(t, topology.CancelAllMoves{})
	wantHoldsStored(r, t)
	for shard, owner := range r.State.Owners() {
		if owner != r.State.Shards[shard].Group {
			t.Fatalf("shard %d is in group %d and assigned to group %d", shard, r.State.Shards[shard].Group, owner)
		}
	}
	if got, want := r.State.Config().Pinned, topology.WithoutShard(pinnedBefore, 3); !slices.Equal(got, want) {
		t.Errorf("the pinned shards are %v, want %v", got, want)
	}
	for id, want := range map[topology.OperationID]bool{served: false, running: true} {
		if m, _ := r.State.Move(id); m.Cancel != want {
			t.Errorf("got %+v, want Cancel to be %v", m, want)
		}
	}
	if g, _ := r.State.Group(leaving); g.Leaving {
		t.Errorf("group %d is still being removed", leaving)
	}
	if h := r.State.Holds; !h.CancelsDrain(2) || h.Cancellation.Until != r.State.Time+topology.CancelledFor.Milliseconds() {
		t.Errorf("got %+v, want the drain of node 2 cancelled for %v", h, topology.CancelledFor)
	}

	config := r.State.Config().Num
	r.MustApply(t, topology.CancelAllMoves{})
	if got := r.State.Config().Num; got != config {
		t.Errorf("the repeated order has made config %d", got)
	}
	r.MustApply(t, topology.DrainNode{Node: 2})
	if r.State.Holds.CancelsDrain(2) {
		t.Error("the drain stays cancelled although it was ordered again")
	}
}

// A later config may want a shard back in the group that it is still leaving.
func TestCancelAllEndsAMoveThatIsNoLongerWanted(t *testing.T) {
	r := atLevel6(t)
	id := beginMove(r, t, 3)
	r.State.Config().Owners[3] = r.State.Shards[3].Group
	r.MustApply(t, topology.CancelAllMoves{})
	if m, _ := r.State.Move(id); !m.Cancel {
		t.Errorf("got %+v, want it cancelled", m)
	}
}

func TestAMoveThatHasGivenUpCanBeCancelled(t *testing.T) {
	for _, level := range []uint32{protocol.Level5, protocol.Level6} {
		r := atLevel6(t)
		r.State.Level = level
		from := r.State.Shards[3].Group
		id := beginMove(r, t, 3)
		r.MustApply(t, topology.ReportMove{Move: id, State: topology.MoveCancelled})
		r.MustApply(t, topology.CancelMove{Move: id})
		if stays := r.State.Owners()[3] == from; stays != (level == protocol.Level6) {
			t.Errorf("level %d: the shard is assigned to its source again: %t", level, stays)
		}
	}
}

func TestAForgottenMoveIsNotCancelledBeforeItsGroupsReport(t *testing.T) {
	r := atLevel6(t)
	id := beginMove(r, t, 3)
	r.MustApply(t, topology.TakeOver{From: r.State.ClusterID, ClusterID: "recovered"})
	r.WantRefusal(t, topology.CancelMove{Move: id}, "after a recovery")
}
