package shardctrler

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// pendingBirths returns a cluster with two pending Birth operations.
func pendingBirths(t *testing.T) *testCluster {
	t.Helper()
	r := newTestCluster(t, 3 /* nodes */, 16 /* shards */, 3 /* replicas */, 2 /* groups */)
	r.apply(t, topology.Commit{Operations: planner.Plan(r.state, allUp(r.state))})
	// End the growth of the config group, which is not under test.
	for _, o := range r.state.Operations {
		c := o.Body.(topology.ChangeMembership)
		r.apply(t, topology.Observe{Group: 1, Epoch: 3, Members: c.Members[:1]})
	}
	for _, o := range planner.Plan(r.state, allUp(r.state)) {
		if _, ok := o.Body.(topology.Birth); ok {
			r.apply(t, topology.Commit{Operations: []topology.Operation{o}})
		}
	}
	if len(r.state.Operations) != 2 {
		t.Fatalf("the pending operations are %+v, want two Birth operations", r.state.Operations)
	}
	return r
}

// input returns the input of a turn in which the cluster looks as observed. Nodes that the observation omits have
// just become silent.
func (r *testCluster) input(reconciler *Reconciler, now time.Time, observed topology.Observed) TurnInput {
	in := TurnInput{Now: now, State: r.state, Alive: func(id raft.NodeID) bool {
		return slices.ContainsFunc(observed.Nodes, func(n topology.ObservedNode) bool { return n.ID == id && n.Alive })
	}}
	for _, n := range r.state.Nodes {
		reconciler.heardAt[n.ID] = now.Add(-aliveFor)
	}
	for _, n := range observed.Nodes {
		in.Reports = append(in.Reports, &flotillav1.NodeReport{NodeId: uint64(n.ID), Ready: n.Ready, Cores: uint32(n.Cores)})
	}
	for _, g := range observed.Groups {
		st := GroupStatus{Group: g.ID, Leader: raft.Member{Node: g.Leader}, Term: g.Term, Unsettled: g.Joint,
			Membership: raft.Membership{Epoch: g.Epoch}, Lag: make(map[raft.ReplicaID]int64)}
		for _, m := range g.Members {
			members := &st.Membership.Voters
			if m.Learner {
				members = &st.Membership.Learners
			}
			*members = append(*members, raft.Member{Replica: m.Replica, Node: m.Node})
			st.Lag[m.Replica] = m.Lag
		}
		if g.ID == raft.ConfigGroup {
			in.Config = st
		} else {
			in.Reports[0].Groups = append(in.Reports[0].Groups, groupReport(st, true /* born */))
		}
	}
	return in
}

// turn runs a turn of the reconciler in which the cluster looks as observed.
func (r *testCluster) turn(reconciler *Reconciler, now time.Time, observed topology.Observed, results ...SendResult) TurnOutput {
	in := r.input(reconciler, now, observed)
	in.Results = results
	return reconciler.Turn(in)
}

func TestReconcilerSendsUntilAccepted(t *testing.T) {
	run := pendingBirths(t)
	r := NewReconciler()
	now := time.Unix(1_000, 0)
	noReports := topology.Observed{}
	out := run.turn(r, now, noReports)
	if len(out.Sends) != 2 || len(out.Commands) != 0 {
		t.Fatalf("the first turn returned %+v, want two sends and no command", out)
	}
	firstSend := out.Sends[0]
	id, shards := topology.OperationID(firstSend.Request.OperationId), firstSend.Request.GetBirth().GetShards()
	g, _ := run.state.Group(raft.GroupID(firstSend.Request.Group))
	if firstSend.To != g.Preferred || len(shards) != 8 {
		t.Errorf("sent to %d with %d shards, preferred is %d", firstSend.To, len(shards), g.Preferred)
	}
	// An operation is not sent again while an attempt is running.
	if out = run.turn(r, now.Add(time.Hour), noReports); len(out.Sends) != 0 {
		t.Fatalf("while the attempts are running, got the sends %+v, want none", out.Sends)
	}
	// A response that names the leader causes an immediate retry there.
	out = run.turn(r, now, noReports, SendResult{Operation: id, Leader: 7, Detail: "not here"})
	if len(out.Sends) != 1 || out.Sends[0].To != 7 {
		t.Fatalf("after a response that names node 7 as the leader, got the sends %+v, want one to that node", out.Sends)
	}
	// Other failures back off, and set the time of the next turn.
	out = run.turn(r, now, noReports, SendResult{Operation: id, Detail: "nobody"})
	if len(out.Sends) != 0 || !out.Next.After(now) || out.Next.Sub(now) > sendBackoffQuick {
		t.Fatalf("after a failure, the turn returned %+v, want no send, and the next turn after a short backoff", out)
	}
	// A leader hint causes an immediate retry.
	in := run.input(r, now, noReports)
	in.Hints = []LeaderHint{{Group: g.ID, Node: 3}}
	out = r.Turn(in)
	if len(out.Sends) != 1 || out.Sends[0].To != 3 {
		t.Fatalf("after a hint that node 3 leads, the turn returned %+v, want one send to that node", out)
	}
	out = run.turn(r, now, noReports, SendResult{Operation: id, Accepted: true, Detail: "born"})
	if len(out.Commands) != 1 || out.Commands[0] != (topology.Finish{Operation: id, Done: true, Detail: "born"}) {
		t.Fatalf("after the operation was accepted, got the commands %+v, want one Finish", out.Commands)
	}
	// If the Finish is lost, the operation is sent again, but only after resendAfter.
	if out = run.turn(r, now, noReports); len(out.Sends) != 0 {
		t.Fatalf("before resendAfter has passed, got the sends %+v, want none", out.Sends)
	}
	if out = run.turn(r, now.Add(resendAfter), noReports); len(out.Sends) != 1 {
		t.Fatalf("after resendAfter, got the sends %+v, want one", out.Sends)
	}
	// A new reconciler remembers nothing, and sends all operations.
	if out = run.turn(NewReconciler(), now, noReports); len(out.Sends) != 2 {
		t.Fatalf("a new reconciler has the sends %+v, want both operations", out.Sends)
	}
	// An operation that has ended is forgotten, and a late response to it is ignored.
	run.apply(t, topology.Finish{Operation: id, Done: true})
	out = run.turn(r, now, noReports, SendResult{Operation: id, Accepted: true})
	if len(out.Commands) != 0 || r.attempts[id] != nil {
		t.Fatalf("after the operation has ended, the turn returned %+v, want no command, and the operation forgotten", out)
	}
}

func TestBackoffGrowsAndIsBounded(t *testing.T) {
	a := new(sendState)
	var last time.Duration
	for a.failures = 1; a.failures < 200; a.failures++ {
		d := a.backoff()
		if d < last || d <= 0 || d > sendBackoffMax || (a.failures <= quickRetries && d > sendBackoffQuick) {
			t.Fatalf("the backoff after failure %d is %v, and the previous one was %v; want it to grow within its limits", a.failures, d, last)
		}
		last = d
	}
	if last != sendBackoffMax {
		t.Errorf("the backoff ends at %v, want sendBackoffMax", last)
	}
}

// The reconciler records a group's membership only if its epoch is new and it is not in a joint phase.
func TestReconcilerRecordsOnlyNewMemberships(t *testing.T) {
	run := pendingBirths(t)
	o := allUp(run.state)
	r := NewReconciler()
	if out := run.turn(r, time.Unix(1, 0), o); len(out.Commands) != 1 {
		// The only expected command is the plan to grow the config group.
		t.Fatalf("without a change: got %+v, want one command", out.Commands)
	}
	o.Groups[1].Epoch++
	out := run.turn(r, time.Unix(1, 0), o)
	if c, ok := out.Commands[0].(topology.Observe); !ok || len(out.Commands) != 1 || c.Group != 2 || c.Epoch != 2 || len(c.Members) != 3 {
		t.Fatalf("after a new epoch: got %+v, want one Observe", out.Commands)
	}
	o.Groups[1].Joint = true
	for _, c := range run.turn(r, time.Unix(1, 0), o).Commands {
		if _, ok := c.(topology.Observe); ok {
			t.Fatalf("a joint phase was reported: %+v", c)
		}
	}
}

// A leader transfer is given up after transferTimeout, and the next one is planned only after transferHold.
func TestAFailedTransferIsGivenUpAndRetriedLater(t *testing.T) {
	run := settledCluster(t)
	g := run.state.Groups[1]
	o := allUp(run.state)
	for _, m := range g.Members {
		if m.Node != g.Preferred {
			o.Groups[1].Leader = m.Node
		}
	}
	r := NewReconciler()
	now := time.UnixMilli(run.state.Time)
	// No transfer is planned while the leader is new. The same node in a new term counts as new too.
	if out := run.turn(r, now, o); len(out.Commands) != 0 {
		t.Fatalf("with a new leader, got the commands %+v, want none", out.Commands)
	}
	now = now.Add(newLeaderGrace)
	o.Groups[1].Term++
	if out := run.turn(r, now, o); len(out.Commands) != 0 {
		t.Fatalf("at the start of a new term, got the commands %+v, want none", out.Commands)
	}
	now = now.Add(newLeaderGrace)
	out := run.turn(r, now, o)
	run.apply(t, out.Commands[0])
	now = time.UnixMilli(run.state.Time)
	out = run.turn(r, now, o)
	if len(out.Sends) != 1 || out.Sends[0].To != o.Groups[1].Leader {
		t.Fatalf("got the sends %+v, want one to the current leader", out.Sends)
	}
	id := topology.OperationID(out.Sends[0].Request.OperationId)
	afterTimeout := now.Add(transferTimeout + time.Second)
	out = run.turn(r, afterTimeout, o, SendResult{Operation: id, Detail: "no"})
	if f, ok := out.Commands[0].(topology.Finish); !ok || f.Done {
		t.Fatalf("after transferTimeout, got the commands %+v, want a Finish that gives up", out.Commands)
	}
	run.apply(t, out.Commands[0])
	if out = run.turn(r, afterTimeout, o); len(out.Commands) != 0 {
		t.Fatalf("just after giving up, got the commands %+v, want none", out.Commands)
	}
	if out = run.turn(r, afterTimeout.Add(transferHold), o); len(out.Commands) != 1 {
		t.Fatalf("after transferHold, got the commands %+v, want a new transfer", out.Commands)
	}
}

func TestSendsAreBounded(t *testing.T) {
	run := newTestCluster(t, 1 /* nodes */, 256 /* shards */, 1 /* replicas */, 200 /* groups */)
	run.apply(t, topology.Commit{Operations: planner.Plan(run.state, allUp(run.state))})
	run.apply(t, topology.Commit{Operations: planner.Plan(run.state, allUp(run.state))})
	out := run.turn(NewReconciler(), time.Unix(1, 0), topology.Observed{})
	if len(run.state.Operations) != 200 || len(out.Sends) != sendsMax {
		t.Fatalf("%d of %d operations were sent, want sendsMax of 200", len(out.Sends), len(run.state.Operations))
	}
	for _, s := range out.Sends {
		if s.To != raft.NodeID(1) {
			t.Fatalf("an operation was sent to node %d, want node 1", s.To)
		}
	}
}

// An uncommitted membership is not reported, because it can be lost together with the leader.
func TestAnUncommittedMembershipIsNotReported(t *testing.T) {
	r := settledCluster(t)
	for _, unsettled := range []bool{true, false} {
		st := GroupStatus{Group: 2, IsLeader: true, Leader: raft.Member{Replica: 1, Node: 1}, Term: 1, Unsettled: unsettled,
			Membership: raft.Membership{Epoch: 9, Voters: []raft.Member{{Replica: 1, Node: 1}}}}
		observed := observedGroup(groupReport(st, true /* born */))
		if commands := topology.MembershipCommands(r.state, topology.Observed{Groups: []topology.ObservedGroup{observed}}); (len(commands) == 0) != unsettled {
			t.Errorf("with unsettled = %v, got the commands %+v, want an Observe only for a committed membership", unsettled, commands)
		}
	}
}

// The target of a move skips the comparison with the source only if the source may have been rolled back to before
// the move. A source that has lost some other shard is still compared.
func TestAMoveSkipsTheComparisonOnlyIfItsSourceIsInDoubt(t *testing.T) {
	for _, doubt := range []topology.Doubt{{Group: 2}, {Group: 2, Settled: true, Missing: []shardmap.ShardID{9}}, {Group: 3}} {
		s := &topology.State{Doubts: []topology.Doubt{doubt}}
		if lost := importRequest(s, topology.Move{ID: 1, From: 2, To: 4}).GetImportShard().GetSourceLost(); lost != (doubt.Group == 2 && !doubt.Settled) {
			t.Errorf("with %+v the source counts as lost: %v", doubt, lost)
		}
	}
}
