package shardctrler

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

func TestALeaderThatMustHandOverIsHeldBriefly(t *testing.T) {
	for cause, hold := range map[topology.Command]time.Duration{
		topology.SetSpeed{Node: 1, Speed: topology.Slow}: 5 * time.Second,
		topology.MaintainNode{Node: 1, For: time.Hour}:   5 * time.Second,
		topology.MaintainNode{Node: 2, For: time.Hour}:   transferHold,
	} {
		run, r, now := settledCluster(t), NewReconciler(), time.Unix(1_000, 0)
		run.apply(t, cause)
		run.turn(r, now.Add(-newLeaderGrace), allUp(run.state))
		r.holdLeader(now, topology.TransferLeader{Group: 1, Epoch: run.state.Groups[0].Epoch, To: 3})
		for _, elapsed := range []time.Duration{0, hold - time.Millisecond, hold} {
			run.turn(r, now.Add(elapsed), allUp(run.state))
			if isHeld := r.observed.Groups[0].Hold; isHeld != (elapsed < hold) {
				t.Errorf("%+v: node 1 is held after %v: %t", cause, elapsed, isHeld)
			}
		}
	}
}

func TestALeaderIsHeldBrieflyIfTheMembersHaveChanged(t *testing.T) {
	run, r, now := settledCluster(t), NewReconciler(), time.Unix(1_000, 0)
	run.turn(r, now.Add(-newLeaderGrace), allUp(run.state))
	r.holdLeader(now, topology.TransferLeader{Group: 1, Epoch: run.state.Groups[0].Epoch - 1, To: 3})
	for _, elapsed := range []time.Duration{0, transferHoldBrief} {
		run.turn(r, now.Add(elapsed), allUp(run.state))
		if isHeld := r.observed.Groups[0].Hold; isHeld != (elapsed == 0) {
			t.Errorf("the leader is held after %v: %t", elapsed, isHeld)
		}
	}
}

func TestLinksAreBuiltOnlyForNewReports(t *testing.T) {
	run, r := settledCluster(t), NewReconciler()
	in := run.input(r, time.Unix(1_000, 0), allUp(run.state))
	r.Turn(in)
	first := r.links.links
	if r.Turn(in); r.links.links != first {
		t.Error("the links were built again from the same reports")
	}
	in.Reports[1] = run.input(r, in.Now, allUp(run.state)).Reports[1]
	if r.Turn(in); r.links.links == first {
		t.Error("a new report was ignored")
	}
}
