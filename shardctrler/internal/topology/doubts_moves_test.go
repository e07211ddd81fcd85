package topology

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// recoverGroup makes a group continue from an earlier state, and asks it for its shards.
func (r *testCluster) recoverGroup(t *testing.T, id raft.GroupID) OperationID {
	t.Helper()
	g, _ := r.state.Group(id)
	for _, m := range g.Members[1:] {
		r.mustApply(t, Commit{Operations: []Operation{{Body: SetNodeState{m.Node, shardmap.NodeDown}}}})
	}
	r.mustApply(t, RecoverGroup{Group: id, Node: g.Members[0].Node, Replica: g.Members[0].Replica})
	o, _ := r.state.PendingFor(id)
	r.mustApply(t, Observe{Group: id, Epoch: o.Body.(Recover).Epoch, Members: g.Members[:1]})
	r.mustApply(t, Commit{Operations: []Operation{{Body: Settle{Group: id}}}})
	o, _ = r.state.PendingFor(id)
	return o.ID
}

// claims returns the shards that the table assigns to a group, except for the skipped shard.
func (r *testCluster) claims(id raft.GroupID, skipped shardmap.ShardID) (claims []Claim) {
	for _, shard := range r.state.ShardsOf(id) {
		if shard != skipped {
			claims = append(claims, Claim{Shard: shard, Generation: r.state.Shards[shard].Generation, Serves: true})
		}
	}
	return claims
}

// A move keeps its longest reported pause, because the leader of the target may change before the move ends.
func TestAMoveKeepsItsPause(t *testing.T) {
	r := afterBringUp(t)
	id := r.mustApply(t, OrderMove{Shard: 0, To: r.state.Shards[1].Group}).(Ordered).Move
	r.mustApply(t, ReportMove{Move: id, State: MoveServed, Bytes: -1, Pause: 5000})
	r.mustApply(t, ReportMove{Move: id, State: MoveDone, Bytes: -1, Pause: 100})
	if m, _ := r.state.Move(id); m.Pause != 5000 {
		t.Errorf("got a pause of %d, want 5000", m.Pause)
	}
}

// A source that was rolled back stays in doubt during its move, however early it reports its shards. That is how the
// target learns of the rollback.
func TestAMoveHearsThatItsSourceWentBack(t *testing.T) {
	r := afterBringUp(t)
	from, to := r.state.Shards[0].Group, r.state.Shards[1].Group
	id := r.mustApply(t, OrderMove{Shard: 0, To: to}).(Ordered).Move
	r.mustApply(t, ReportMove{Move: id, State: MoveServed, Bytes: -1})
	settle := r.recoverGroup(t, from)
	g, _ := r.state.Group(from)
	// The source was rolled back to before the hand-off.
	claims := append([]Claim{{Shard: 0, Generation: 1, Serves: true}}, r.claims(from, 0 /* skipped */)...)
	r.apply(ReportShards{Operation: settle, Epoch: g.Epoch, Shards: claims})
	if !r.state.Unsettled(from) {
		t.Errorf("the source is settled too early; doubts: %+v", r.state.Doubts)
	}
	r.mustApply(t, ReportMove{Move: id, State: MoveDone, Bytes: -1})
	if _, inDoubt := r.state.doubt(from); !inDoubt {
		t.Error("the copy from before the hand-off is never dropped")
	}
}

// A move ends if its target was rolled back, however early the target reports its shards.
func TestAMoveEndsWhoseTargetWentBack(t *testing.T) {
	r := afterBringUp(t)
	to := r.state.Shards[1].Group
	id := r.mustApply(t, OrderMove{Shard: 0, To: to}).(Ordered).Move
	r.mustApply(t, ReportMove{Move: id, State: MoveServed, Bytes: -1})
	settle := r.recoverGroup(t, to)
	g, _ := r.state.Group(to)
	r.apply(ReportShards{Operation: settle, Epoch: g.Epoch, Shards: r.claims(to, 0 /* skipped */)})
	// The source has deleted its copy, so the import cannot start over.
	r.mustApply(t, ReportMove{Move: id, State: MoveCancelled, Bytes: -1})
	if m, _ := r.state.Move(id); m.Active() {
		t.Errorf("the move is still active: %+v", m)
	}
}

// A group that was rolled back may have an old copy of a shard that is now moving back into it. That copy must not
// block the move.
func TestAnOldCopyDoesNotBlockAMove(t *testing.T) {
	r := afterBringUp(t)
	a, b := r.state.Shards[0].Group, r.state.Shards[1].Group
	firstMove := r.mustApply(t, OrderMove{Shard: 0, To: b}).(Ordered).Move
	r.mustApply(t, ReportMove{Move: firstMove, State: MoveDone, Bytes: -1})
	r.mustApply(t, OrderMove{Shard: 0, To: a})
	// Group a, the target, is told that b has the shard. Group b, the source, is told no owner, and so keeps its copy.
	for group, want := range map[raft.GroupID]raft.GroupID{a: b, b: 0} {
		if table, _ := r.state.SettleTable(group); table[0].Group != want {
			t.Errorf("group %d is told that the shard is at %d, not %d", group, table[0].Group, want)
		}
	}
}

// settleGroup asks a group for its shards. The group reports the shards that the table assigns to it, except for
// the skipped shard. It also reports the given claims.
func (r *testCluster) settleGroup(t *testing.T, id raft.GroupID, skipped shardmap.ShardID, claims ...Claim) {
	t.Helper()
	r.mustApply(t, Commit{Operations: []Operation{{Body: Settle{Group: id}}}})
	o, _ := r.state.PendingFor(id)
	g, _ := r.state.Group(id)
	r.mustApply(t, ReportShards{Operation: o.ID, Epoch: g.Epoch, Shards: append(claims, r.claims(id, skipped)...)})
}

// Two groups and the table were rolled back to different times. The group with the older copy reports first, and
// matches the table. It must be checked again when the newer copy turns up.
func TestAnOlderCopyIsFoundLater(t *testing.T) {
	r := afterBringUp(t)
	a, b := r.state.Shards[0].Group, r.state.Shards[1].Group
	r.mustApply(t, TakeOver{ClusterID: "new", From: r.state.ClusterID})
	r.settleGroup(t, a, 0 /* skipped */, Claim{Shard: 0, Generation: 1, Serves: true})
	r.settleGroup(t, b, 0 /* skipped */, Claim{Shard: 0, Generation: 2, Serves: true})
	if assignment := r.state.Shards[0]; assignment.Group != b || assignment.Generation != 2 {
		t.Fatalf("the shard is assigned to %+v, want the newer copy", assignment)
	}
	if !r.state.Unsettled(a) {
		t.Errorf("group %d is not checked again, and would keep serving its old copy", a)
	}
}

// A shard is not created again while some group may still have it. When it is created again, its generation is above
// all earlier ones.
func TestAShardIsNotRecreatedWhileAGroupMayHaveIt(t *testing.T) {
	r := afterBringUp(t)
	a, b := r.state.Shards[0].Group, r.state.Shards[1].Group
	r.mustApply(t, TakeOver{ClusterID: "new", From: r.state.ClusterID})
	r.settleGroup(t, a, 0 /* skipped */)
	r.wantRefusal(t, RemakeShard{Shard: 0}, "has not reported its shards")
	for _, g := range r.state.dataGroups() {
		if g.ID != a {
			r.settleGroup(t, g.ID, 0 /* skipped */)
		}
	}
	r.wantRefusal(t, RemakeShard{Shard: 1}, "not known to be lost")
	r.mustApply(t, RemakeShard{Shard: 0})
	if x, err := ExplainDecision(r.state, r.state.LastDecision); err != nil || !strings.HasSuffix(x.Facts[0], ": shard remake 0") {
		t.Errorf("the order is explained as %+v, %v", x, err)
	}
	if assignment := r.state.Shards[0]; assignment.Group != a || assignment.Generation < 100 {
		t.Errorf("the shard is assigned to %+v, but an old map may name group %d in a later generation", assignment, b)
	}
	r.settleGroup(t, a, 0 /* skipped */, Claim{Shard: 0, Generation: r.state.Shards[0].Generation, Serves: true})
	if len(r.state.Doubts) > 0 {
		t.Errorf("got the doubts %+v, want none", r.state.Doubts)
	}
}

// All nodes with a replica of a group are lost. Its shards are created again without keys in other groups, and then
// the group is deleted.
func TestAGroupThatIsLostWhole(t *testing.T) {
	r := newTestCluster()
	r.apply(initCommand(16 /* shards */, 1 /* replicas */, 4 /* groups */))
	r.apply(Register{Registration: registrationOf("b")})
	r.mustApply(t, Commit{Operations: Plan(r.state, allUp(r.state))})
	r.mustApply(t, Commit{Operations: Plan(r.state, allUp(r.state))})
	for _, o := range r.state.Operations {
		r.mustApply(t, Finish{Operation: o.ID, Done: true})
	}
	groups := r.state.dataGroups()
	lostGroup := groups[slices.IndexFunc(groups, func(g Group) bool { return g.Members[0].Node == 2 })].ID
	r.mustApply(t, Commit{Operations: []Operation{{Body: SetNodeState{2, shardmap.NodeDown}}}})
	lost := r.state.ShardsOf(lostGroup)
	r.wantRefusal(t, RemakeShard{Shard: lost[0]}, "group remove")
	r.mustApply(t, RemoveGroup{Group: lostGroup})
	// Start the moves out of the lost group.
	for _, o := range Plan(r.state, Observed{}) {
		if _, ok := o.Body.(StartMove); ok {
			r.mustApply(t, Commit{Operations: []Operation{o}})
		}
	}
	for _, shard := range lost {
		r.mustApply(t, RemakeShard{Shard: shard})
	}
	for _, doubt := range r.state.Doubts {
		if doubt.Group != lostGroup {
			r.settleGroup(t, doubt.Group, 99 /* no such shard, so none is skipped */)
		}
	}
	if n := len(r.state.ShardsOf(lostGroup)); n > 0 || len(r.state.MovingShards()) > 0 {
		t.Errorf("%d shards are left, and these are moving: %+v", n, r.state.MovingShards())
	}
	r.mustApply(t, Commit{Operations: []Operation{{Body: DestroyGroup{Group: lostGroup}}}})
	if len(r.state.Doubts) > 0 {
		t.Errorf("got the doubts %+v, want none", r.state.Doubts)
	}
}

// A shard can be served again after the table has forgotten its move and the target was rolled back to before it
// received the shard.
func TestAShardThatWasHandedOffToNobody(t *testing.T) {
	// served says whether the table already shows the target as serving the shard.
	for _, served := range []bool{false, true} {
		r := afterBringUp(t)
		a, b := r.state.Shards[0].Group, r.state.Shards[1].Group
		id := r.mustApply(t, OrderMove{Shard: 0, To: b}).(Ordered).Move
		if served {
			r.mustApply(t, ReportMove{Move: id, State: MoveServed, Bytes: -1})
		}
		r.mustApply(t, TakeOver{ClusterID: "new", From: r.state.ClusterID})
		handedOff := Claim{Shard: 0, Generation: 1, HandedOff: true}
		r.settleGroup(t, a, 0 /* skipped */, handedOff)
		r.wantRefusal(t, RemakeShard{Shard: 0}, "lost")
		for _, g := range r.state.dataGroups() {
			if g.ID != a {
				r.settleGroup(t, g.ID, 0 /* skipped */)
			}
		}
		o, _ := r.state.PendingFor(a)
		g, _ := r.state.Group(a)
		r.mustApply(t, ReportShards{Operation: o.ID, Epoch: g.Epoch, Shards: append(r.claims(a, 0 /* skipped */), handedOff)})
		if served {
			// Group b reports again, because the table assigned the shard to it.
			r.settleGroup(t, b, 0 /* skipped */)
		}
		r.mustApply(t, RemakeShard{Shard: 0})
		assignment := r.state.Shards[0]
		if _, remake := r.state.SettleTable(a); assignment.Group != a || len(remake) != 1 {
			t.Fatalf("the shard is assigned to %+v, and the shards to remake are %v", assignment, remake)
		}
		r.settleGroup(t, a, 0 /* skipped */, Claim{Shard: 0, Generation: assignment.Generation, Serves: true})
		if len(r.state.Doubts) > 0 {
			t.Errorf("got the doubts %+v, want none", r.state.Doubts)
		}
	}
}

// Two groups that have each handed off a shard do not wait for each other forever, although either could have
// received the other's shard.
func TestTwoGroupsThatHandedOffToNobody(t *testing.T) {
	r := afterBringUp(t)
	r.mustApply(t, TakeOver{ClusterID: "new", From: r.state.ClusterID})
	groups := r.state.dataGroups()
	shards := make(map[raft.GroupID]shardmap.ShardID)
	for _, g := range groups {
		shards[g.ID] = r.state.ShardsOf(g.ID)[0]
	}
	for range 2 {
		for _, g := range groups {
			if _, inDoubt := r.state.doubt(g.ID); inDoubt && r.state.Unsettled(g.ID) {
				r.settleGroup(t, g.ID, shards[g.ID], Claim{Shard: shards[g.ID], Generation: 1, HandedOff: true})
			}
		}
	}
	for _, g := range groups {
		if doubt, _ := r.state.doubt(g.ID); !doubt.Settled || !slices.Equal(doubt.Missing, []shardmap.ShardID{shards[g.ID]}) {
			t.Errorf("group %d is not settled after two reports: %+v", g.ID, doubt)
		}
		r.mustApply(t, RemakeShard{Shard: shards[g.ID]})
	}
}
