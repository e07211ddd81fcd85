package shardctrler

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestALearnerStallsOnlyWithoutProgress(t *testing.T) {
	const never = -1
	type progress = flotillav1.SnapshotProgress
	for name, c := range map[string]struct {
		reportAt func(second int64) (lag int64, p *progress)
		// stallsAt is the second at which the learner is expected to count as stalled.
		stallsAt int64
	}{
		"nothing happens":       {func(s int64) (int64, *progress) { return 1000 + s, nil }, 60},
		"a copy of hours":       {func(s int64) (int64, *progress) { return 1000 + s, &progress{ReceivedBytes: s / 50} }, never},
		"it waits for its turn": {func(s int64) (int64, *progress) { return 1000 + s, &progress{Queued: true} }, never},
		"a copy that stops":     {func(s int64) (int64, *progress) { return 1000 + s, &progress{ReceivedBytes: min(s, 100)} }, 160},
		"attempts that fail":    {func(s int64) (int64, *progress) { return 1000 + s, &progress{ReceivedBytes: s % 10} }, 99},
		"a long copy that begins again": {func(s int64) (int64, *progress) {
			return 1000 + s, &progress{ReceivedBytes: s % 4000}
		}, never},
		"a long copy that stops": {func(s int64) (int64, *progress) {
			return 1000 + s, &progress{ReceivedBytes: min(s, 3000)}
		}, 3300},
		"the lag shrinks after a copy, but stays above the initial lag": {func(s int64) (int64, *progress) {
			if s < 500 {
				return 1000 + 100*s, &progress{ReceivedBytes: s}
			}
			return 50_000 - s, nil
		}, never},
	} {
		var r Reconciler
		stallsAt := int64(never)
		for s := int64(0); s < 10_000 && stallsAt == never; s++ {
			lag, p := c.reportAt(s)
			// This snapshot is for another learner.
			report := &flotillav1.NodeReport{Snapshots: []*progress{{Group: 2, ReplicaId: 5, Queued: true}}}
			if p != nil {
				p.Group, p.ReplicaId = 2, 4
				report.Snapshots = append(report.Snapshots, p)
			}
			groups := []topology.ObservedGroup{{ID: 2, Members: []topology.ObservedMember{{Member: shardmap.Member{Replica: 4, Learner: true}, Lag: lag}}}}
			r.markStalled(time.Unix(s, 0), groups, []*flotillav1.NodeReport{nil, report}, new(topology.Holds))
			if groups[0].Members[0].Stalled {
				stallsAt = s
			}
		}
		if stallsAt != c.stallsAt {
			t.Errorf("%s: stalled after %d s, want %d", name, stallsAt, c.stallsAt)
		}
	}
}

func TestEntriesInFlightDoNotCountAsLag(t *testing.T) {
	self, learner := raft.Member{Replica: 1, Node: 1}, raft.Member{Replica: 2, Node: 2}
	st := GroupStatus{Group: 2, Leader: self, Membership: raft.Membership{Voters: []raft.Member{self}, Learners: []raft.Member{learner}},
		Lag: map[raft.ReplicaID]int64{2: 500}, UnderWay: map[raft.ReplicaID]int64{2: 480}}
	report := groupReport(st, true /* born */)
	if shownLag, plannerLag := report.Replicas[1].MatchLag, observedGroup(report).Members[1].Lag; shownLag != 500 || plannerLag != 20 {
		t.Errorf("a status shows a lag of %d, and the planner sees %d", shownLag, plannerLag)
	}
}

// A held snapshot may be given up, so its next attempt counts from the beginning.
func TestAHeldLearnerDoesNotStall(t *testing.T) {
	var r Reconciler
	for s := int64(0); s < 10_000; s++ {
		holds, received := new(topology.Holds), s%1000
		if received >= 200 {
			holds.Replicas, received = []raft.ReplicaKey{{Group: 2, Replica: 4}}, 0
		}
		report := &flotillav1.NodeReport{Snapshots: []*flotillav1.SnapshotProgress{{Group: 2, ReplicaId: 4, ReceivedBytes: received}}}
		groups := []topology.ObservedGroup{{ID: 2, Members: []topology.ObservedMember{{Member: shardmap.Member{Replica: 4, Learner: true}, Lag: 1000 + s}}}}
		r.markStalled(time.Unix(s, 0), groups, []*flotillav1.NodeReport{report}, holds)
		if groups[0].Members[0].Stalled {
			t.Fatalf("stalled after %d s", s)
		}
	}
}

func TestThePlannerSeesTheDiskSpaceOfALearner(t *testing.T) {
	var r Reconciler
	for _, step := range []struct {
		name              string
		received, written int64
		isCatchingUp      bool
		want              int64
	}{
		{name: "a compressed snapshot", received: 1000, written: 100, want: 100},
		{name: "it has failed"},
		{name: "the next attempt", received: 500, written: 50, want: 50},
		{name: "it is installed", isCatchingUp: true, want: 50},
	} {
		snapshot := &flotillav1.SnapshotProgress{Group: 2, ReplicaId: 4, ReceivedBytes: step.received, WrittenBytes: step.written}
		learner := topology.ObservedMember{Member: shardmap.Member{Replica: 4, Learner: true}, CatchingUp: step.isCatchingUp}
		groups := []topology.ObservedGroup{{ID: 2, Members: []topology.ObservedMember{learner}}}
		r.markStalled(time.Unix(0, 0), groups, []*flotillav1.NodeReport{{Snapshots: []*flotillav1.SnapshotProgress{snapshot}}}, new(topology.Holds))
		if got := groups[0].Members[0].WrittenBytes; got != step.want {
			t.Errorf("%s: the planner sees %d bytes, want %d", step.name, got, step.want)
		}
	}
}
