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

func TestANewLeaderContinuesRepairs(t *testing.T) {
	r := settledCluster(t)
	r.apply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.SetNodeState{Node: 4, State: shardmap.NodeDown}}}})
	// Each index is a second, so the node has now been down for longer than replace-after.
	r.index += 600
	r.apply(t, topology.PauseMoves{})
	// firstPlanOfATerm returns the queue and the plan of a reconciler that remembers nothing.
	firstPlanOfATerm := func() ([]planner.Copy, []topology.Operation) {
		in := r.input(NewReconciler(), time.Unix(1, 0), allUp(r.state))
		in.Alive = func(id raft.NodeID) bool { return id != 4 }
		o := NewReconciler().observe(in)
		return planner.Queue(r.state, o), planner.Plan(r.state, o)
	}
	comesUp := func(o topology.Operation) bool { _, is := o.Body.(topology.SetNodeState); return is }
	if queue, planned := firstPlanOfATerm(); len(queue) > 0 || slices.ContainsFunc(planned, comesUp) {
		t.Fatalf("before any repair, the queue is %+v and the plan is %+v; want the node to stay down, and to get its time anew", queue, planned)
	}

	lost := allUp(r.state)
	lost.Nodes[3] = topology.ObservedNode{ID: 4, Silent: time.Hour}
	r.apply(t, topology.Commit{Operations: planner.Plan(r.state, lost)})
	queue, _ := firstPlanOfATerm()
	isNoRepair := func(c planner.Copy) bool { return c.Urgency != planner.UrgencyRepair || c.Wait != planner.Runs }
	if len(queue) != 3 || slices.ContainsFunc(queue, isNoRepair) {
		t.Errorf("the new leader has the queue %+v, want three repairs that run", queue)
	}
}

func TestEndingMovesComeFromTheNewestPhase(t *testing.T) {
	s, report := new(topology.State), new(flotillav1.NodeReport)
	for i, phase := range []string{phaseImporting, phaseCatchingUp, phaseHandingOff, phaseImporting, phaseCatchingUp} {
		s.Moves = append(s.Moves, topology.Move{ID: topology.OperationID(i + 1), Begun: true})
		report.Moves = append(report.Moves, &flotillav1.MoveReport{Id: uint64(i + 1), Phase: phase})
	}
	polled := map[topology.OperationID]*sendState{
		2: {},
		4: {progress: moveProgress{hasReport: true, phase: phaseCatchingUp}},
		5: {progress: moveProgress{hasReport: true, phase: phaseImporting}},
	}
	if got, want := endingMoves(s, []*flotillav1.NodeReport{report}, polled), []topology.OperationID{2, 3, 4}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestOnlyMovesThatHaveCopiedAreObserved(t *testing.T) {
	s := &topology.State{Moves: []topology.Move{{ID: 1, Begun: true}, {ID: 2, Begun: true}}}
	reports := []*flotillav1.NodeReport{
		{Moves: []*flotillav1.MoveReport{{Id: 2, BytesDone: 70, BytesTotal: 90}, {Id: 9, BytesDone: 5}}},
		{Moves: []*flotillav1.MoveReport{{Id: 1}, {Id: 2, BytesTotal: -1}}},
	}
	if got, want := observedImports(s, reports), []topology.ObservedImport{{Move: 2, ReceivedBytes: 70, TotalBytes: 90}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestAPauseKeepsItsLengthWhenTheClocksAreSetBack(t *testing.T) {
	r := settledCluster(t)
	// Each index is a second, so the pause is ordered while the clocks are an hour ahead.
	r.index += 3600
	r.apply(t, topology.PauseMoves{For: time.Minute})
	var timer holdTimer
	commandsAt := func(nowMs int64) []topology.Command {
		var out TurnOutput
		timer.expire(TurnInput{State: r.state, Now: time.UnixMilli(nowMs)}, &out)
		return out.Commands
	}
	if got := commandsAt(r.state.Time - 500); len(got) > 0 {
		t.Errorf("a leader whose clock is a little behind proposes %v", got)
	}
	if got := commandsAt(r.state.Time - time.Hour.Milliseconds()); len(got) != 1 {
		t.Errorf("after the clocks were set back, the leader proposes %v; want an entry that corrects the times", got)
	}
	if got := commandsAt(r.state.Time - time.Hour.Milliseconds() + 1); len(got) > 0 {
		t.Errorf("after an entry that has corrected nothing, the leader at once proposes %v", got)
	}
}
