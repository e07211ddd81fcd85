package topology_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// recoverGroup makes a group continue from an earlier state, and asks it for its shards.
func recoverGroup(r *topologytest.Cluster, t *testing.T, id raft.GroupID) topology.OperationID {
	t.Helper()
	g, _ := r.State.Group(id)
	for _, m := range g.Members[1:] {
		r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.SetNodeState{Node: m.Node, State: shardmap.NodeDown}}}})
	}
	r.MustApply(t, topology.RecoverGroup{Group: id, Node: g.Members[0].Node, Replica: g.Members[0].Replica})
	o, _ := r.State.PendingFor(id)
	r.MustApply(t, topology.Observe{Group: id, Epoch: o.Body.(topology.Recover).Epoch, Members: g.Members[:1]})
	r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.Settle{Group: id}}}})
	o, _ = r.State.PendingFor(id)
	return o.ID
}

// claimsOf returns the shards that the table assigns to a group, except for the skipped shard.
func claimsOf(r *topologytest.Cluster, id raft.GroupID, skipped shardmap.ShardID) (claims []topology.Claim) {
	for _, shard := range r.State.ShardsOf(id) {
		if shard != skipped {
			claims = append(claims, topology.Claim{Shard: shard, Generation: r.State.Shards[shard].Generation, Serves: true})
		}
	}
	return claims
}

// A move keeps its longest reported pause, because the leader of the target may change before the move ends.
func TestAMoveKeepsItsPause(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	id := r.MustApply(t, topology.OrderMove{Shard: 0, To: r.State.Shards[1].Group}).(topology.Ordered).Move
	r.MustApply(t, topology.ReportMove{Move: id, State: topology.MoveServed, Bytes: -1, Pause: 5000})
	r.MustApply(t, topology.ReportMove{Move: id, State: topology.MoveDone, Bytes: -1, Pause: 100})
	if m, _ := r.State.Move(id); m.Pause != 5000 {
		t.Errorf("got a pause of %d, want 5000", m.Pause)
	}
}

// A source that was rolled back stays in doubt during its move, however early it reports its shards. That is how the
// target learns of the rollback.
func TestAMoveHearsThatItsSourceWentBack(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	from, to := r.State.Shards[0].Group, r.State.Shards[1].Group
	id := r.MustApply(t, topology.OrderMove{Shard: 0, To: to}).(topology.Ordered).Move
	r.MustApply(t, topology.ReportMove{Move: id, State: topology.MoveServed, Bytes: -1})
	settle := recoverGroup(r, t, from)
	g, _ := r.State.Group(from)
	// The source was rolled back to before the hand-off.
	claims := append([]topology.Claim{{Shard: 0, Generation: 1, Serves: true}}, claimsOf(r, from, 0 /* skipped */)...)
	r.Apply(topology.ReportShards{Operation: settle, Epoch: g.Epoch, Shards: claims})
	if !r.State.Unsettled(from) {
		t.Errorf("the source is settled too early; doubts: %+v", r.State.Doubts)
	}
	r.MustApply(t, topology.ReportMove{Move: id, State: topology.MoveDone, Bytes: -1})
	if _, inDoubt := r.State.Doubt(from); !inDoubt {
		t.Error("the copy from before the hand-off is never dropped")
	}
}

// A move ends if its target was rolled back, however early the target reports its shards.
func TestAMoveEndsWhoseTargetWentBack(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	to := r.State.Shards[1].Group
	id := r.MustApply(t, topology.OrderMove{Shard: 0, To: to}).(topology.Ordered).Move
	r.MustApply(t, topology.ReportMove{Move: id, State: topology.MoveServed, Bytes: -1})
	settle := recoverGroup(r, t, to)
	g, _ := r.State.Group(to)
	r.Apply(topology.ReportShards{Operation: settle, Epoch: g.Epoch, Shards: claimsOf(r, to, 0 /* skipped */)})
	// The source has deleted its copy, so the import cannot start over.
	r.MustApply(t, topology.ReportMove{Move: id, State: topology.MoveCancelled, Bytes: -1})
	if m, _ := r.State.Move(id); m.Active() {
		t.Errorf("the move is still active: %+v", m)
	}
}

// A group that was rolled back may have an old copy of a shard that is now moving back into it. That copy must not
// block the move.
func TestAnOldCopyDoesNotBlockAMove(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	a, b := r.State.Shards[0].Group, r.State.Shards[1].Group
	firstMove := r.MustApply(t, topology.OrderMove{Shard: 0, To: b}).(topology.Ordered).Move
	r.MustApply(t, topology.ReportMove{Move: firstMove, State: topology.MoveDone, Bytes: -1})
	r.MustApply(t, topology.OrderMove{Shard: 0, To: a})
	// Group a, the target, is told that b has the shard. Group b, the source, is told no owner, and so keeps its copy.
	for group, want := range map[raft.GroupID]raft.GroupID{a: b, b: 0} {
		if table, _ := r.State.SettleTable(group); table[0].Group != want {
			t.Errorf("group %d is told that the shard is at %d, not %d", group, table[0].Group, want)
		}
	}
}

// settleGroup asks a group for its shards. The group reports the shards that the table assigns to it, except for
// the skipped shard. It also reports the given claims.
func settleGroup(r *topologytest.Cluster, t *testing.T, id raft.GroupID, skipped shardmap.ShardID, claims ...topology.Claim) {
	t.Helper()
	r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.Settle{Group: id}}}})
	o, _ := r.State.PendingFor(id)
	g, _ := r.State.Group(id)
	r.MustApply(t, topology.ReportShards{Operation: o.ID, Epoch: g.Epoch, Shards: append(claims, claimsOf(r, id, skipped)...)})
}

// Two groups and the table were rolled back to different times. The group with the older copy reports first, and
// matches the table. It must be checked again when the newer copy turns up.
func TestAnOlderCopyIsFoundLater(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	a, b := r.State.Shards[0].Group, r.State.Shards[1].Group
	r.MustApply(t, topology.TakeOver{ClusterID: "new", From: r.State.ClusterID})
	settleGroup(r, t, a, 0 /* skipped */, topology.Claim{Shard: 0, Generation: 1, Serves: true})
	settleGroup(r, t, b, 0 /* skipped */, topology.Claim{Shard: 0, Generation: 2, Serves: true})
	if assignment := r.State.Shards[0]; assignment.Group != b || assignment.Generation != 2 {
		t.Fatalf("the shard is assigned to %+v, want the newer copy", assignment)
	}
	if !r.State.Unsettled(a) {
		t.Errorf("group %d is not checked again, and would keep serving its old copy", a)
	}
}

// A shard is not created again while some group may still have it. When it is created again, its generation is above
// all earlier ones.
func TestAShardIsNotRecreatedWhileAGroupMayHaveIt(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	a, b := r.State.Shards[0].Group, r.State.Shards[1].Group
	r.MustApply(t, topology.TakeOver{ClusterID: "new", From: r.State.ClusterID})
	settleGroup(r, t, a, 0 /* skipped */)
	r.WantRefusal(t, topology.RemakeShard{Shard: 0}, "has not reported its shards")
	for _, g := range r.State.DataGroups() {
		if g.ID != a {
			settleGroup(r, t, g.ID, 0 /* skipped */)
		}
	}
	r.WantRefusal(t, topology.RemakeShard{Shard: 1}, "not known to be lost")
	r.MustApply(t, topology.RemakeShard{Shard: 0})
	if x, err := planner.ExplainDecision(r.State, r.State.LastDecision); err != nil || !strings.HasSuffix(x.Facts[0], ": shard remake 0") {
		t.Errorf("the order is explained as %+v, %v", x, err)
	}
	if assignment := r.State.Shards[0]; assignment.Group != a || assignment.Generation < 100 {
		t.Errorf("the shard is assigned to %+v, but an old map may name group %d in a later generation", assignment, b)
	}
	settleGroup(r, t, a, 0 /* skipped */, topology.Claim{Shard: 0, Generation: r.State.Shards[0].Generation, Serves: true})
	if len(r.State.Doubts) > 0 {
		t.Errorf("got the doubts %+v, want none", r.State.Doubts)
	}
}

// All nodes with a replica of a group are lost. Its shards are created again without keys in other groups, and then
// the group is deleted.
func TestAGroupThatIsLostWhole(t *testing.T) {
	r := topologytest.NewCluster()
	r.Apply(topologytest.InitCommand(16 /* shards */, 1 /* replicas */, 4 /* groups */))
	r.Apply(topology.Register{Registration: topologytest.RegistrationOf("b")})
	r.MustApply(t, topology.Commit{Operations: planner.Plan(r.State, topologytest.AllUp(r.State))})
	r.MustApply(t, topology.Commit{Operations: planner.Plan(r.State, topologytest.AllUp(r.State))})
	for _, o := range r.State.Operations {
		r.MustApply(t, topology.Finish{Operation: o.ID, Done: true})
	}
	groups := r.State.DataGroups()
	lostGroup := groups[slices.IndexFunc(groups, func(g topology.Group) bool { return g.Members[0].Node == 2 })].ID
	r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.SetNodeState{Node: 2, State: shardmap.NodeDown}}}})
	lost := r.State.ShardsOf(lostGroup)
	r.WantRefusal(t, topology.RemakeShard{Shard: lost[0]}, "group remove")
	r.MustApply(t, topology.RemoveGroup{Group: lostGroup})
	// Start the moves out of the lost group.
	for _, o := range planner.Plan(r.State, topology.Observed{}) {
		if _, ok := o.Body.(topology.StartMove); ok {
			r.MustApply(t, topology.Commit{Operations: []topology.Operation{o}})
		}
	}
	for _, shard := range lost {
		r.MustApply(t, topology.RemakeShard{Shard: shard})
	}
	for _, doubt := range r.State.Doubts {
		if doubt.Group != lostGroup {
			settleGroup(r, t, doubt.Group, 99 /* no such shard, so none is skipped */)
		}
	}
	if n := len(r.State.ShardsOf(lostGroup)); n > 0 || len(r.State.MovingShards()) > 0 {
		t.Errorf("%d shards are left, and these are moving: %+v", n, r.State.MovingShards())
	}
	r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.DestroyGroup{Group: lostGroup}}}})
	if len(r.State.Doubts) > 0 {
		t.Errorf("got the doubts %+v, want none", r.State.Doubts)
	}
}

// A shard can be served again after the table has forgotten its move and the target was rolled back to before it
// received the shard.
func TestAShardThatWasHandedOffToNobody(t *testing.T) {
	// served says whether the table already shows the target as serving the shard.
	for _, served := range []bool{false, true} {
		r := topologytest.AfterBringUp(t, planner.Plan)
		a, b := r.State.Shards[0].Group, r.State.Shards[1].Group
		id := r.MustApply(t, topology.OrderMove{Shard: 0, To: b}).(topology.Ordered).Move
		if served {
			r.MustApply(t, topology.ReportMove{Move: id, State: topology.MoveServed, Bytes: -1})
		}
		r.MustApply(t, topology.TakeOver{ClusterID: "new", From: r.State.ClusterID})
		handedOff := topology.Claim{Shard: 0, Generation: 1, HandedOff: true}
		settleGroup(r, t, a, 0 /* skipped */, handedOff)
		r.WantRefusal(t, topology.RemakeShard{Shard: 0}, "lost")
		for _, g := range r.State.DataGroups() {
			if g.ID != a {
				settleGroup(r, t, g.ID, 0 /* skipped */)
			}
		}
		o, _ := r.State.PendingFor(a)
		g, _ := r.State.Group(a)
		r.MustApply(t, topology.ReportShards{Operation: o.ID, Epoch: g.Epoch, Shards: append(claimsOf(r, a, 0 /* skipped */), handedOff)})
		if served {
			// Group b reports again, because the table assigned the shard to it.
			settleGroup(r, t, b, 0 /* skipped */)
		}
		r.MustApply(t, topology.RemakeShard{Shard: 0})
		assignment := r.State.Shards[0]
		if _, remake := r.State.SettleTable(a); assignment.Group != a || len(remake) != 1 {
			t.Fatalf("the shard is assigned to %+v, and the shards to remake are %v", assignment, remake)
		}
		settleGroup(r, t, a, 0 /* skipped */, topology.Claim{Shard: 0, Generation: assignment.Generation, Serves: true})
		if len(r.State.Doubts) > 0 {
			t.Errorf("got the doubts %+v, want none", r.State.Doubts)
		}
	}
}

// Two groups that have each handed off a shard do not wait for each other forever, although either could have
// received the other's shard.
func TestTwoGroupsThatHandedOffToNobody(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	r.MustApply(t, topology.TakeOver{ClusterID: "new", From: r.State.ClusterID})
	groups := r.State.DataGroups()
	shards := make(map[raft.GroupID]shardmap.ShardID)
	for _, g := range groups {
		shards[g.ID] = r.State.ShardsOf(g.ID)[0]
	}
	for range 2 {
		for _, g := range groups {
			if _, inDoubt := r.State.Doubt(g.ID); inDoubt && r.State.Unsettled(g.ID) {
				settleGroup(r, t, g.ID, shards[g.ID], topology.Claim{Shard: shards[g.ID], Generation: 1, HandedOff: true})
			}
		}
	}
	for _, g := range groups {
		if doubt, _ := r.State.Doubt(g.ID); !doubt.Settled || !slices.Equal(doubt.Missing, []shardmap.ShardID{shards[g.ID]}) {
			t.Errorf("group %d is not settled after two reports: %+v", g.ID, doubt)
		}
		r.MustApply(t, topology.RemakeShard{Shard: shards[g.ID]})
	}
}
