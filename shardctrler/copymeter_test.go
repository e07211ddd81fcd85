package shardctrler

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestTheCopyMeter(t *testing.T) {
	a, b, c := copyKey{group: 2, shard: 1}, copyKey{group: 2, shard: 2}, copyKey{group: 3, node: 4}
	type copies = map[copyKey]copySize
	var m copyMeter
	// The steps are one second apart. Each open copy has {stored, received} GiB. The last three numbers are the
	// expected GiB done, left and per second. Copy b is the one that is given up.
	for i, step := range []struct {
		what             string
		open             copies
		done, left, rate uint64
	}{
		{"the start", copies{a: {100, 0}, b: {100, 0}, c: {100, 0}}, 0, 300, 0},
		{"a copy runs", copies{a: {100, 50}, b: {100, 0}, c: {100, 0}}, 50, 250, 50},
		{"a report is missing", copies{a: {100, 0}, b: {100, 0}, c: {100, 0}}, 50, 250, 25},
		{"the data was compressed", copies{a: {100, 300}, b: {100, 0}, c: {100, 0}}, 300, 200, 100},
		{"one arrives, and one is given up", copies{c: {100, 100}}, 400, 200, 100},
		{"a copy begins again", copies{c: {100, 10}}, 400, 290, 80},
		{"it repeats what it had", copies{c: {100, 90}}, 400, 210, 67},
		{"it gets further", copies{c: {100, 120}}, 420, 180, 60},
		{"the end", copies{}, 0, 0, 0},
	} {
		open := make(map[copyKey]copyState)
		for key, size := range step.open {
			open[key] = copyState{copySize: copySize{size.stored << 30, size.received << 30}}
		}
		p := m.update(time.Unix(int64(i), 0), open, func(key copyKey) bool { return key != b }, noActivity)
		gib := func(bytes uint64) uint64 { return (bytes + 1<<29) >> 30 }
		if gib(p.DoneBytes) != step.done || gib(p.LeftBytes) != step.left || gib(p.BytesPerS) != step.rate {
			t.Errorf("%s: %v, want %d done and %d left at %d", step.what, p, step.done, step.left, step.rate)
		}
	}
}

// The size on a disk says little about a copy, because data is compressed, and small shards are assumed to be equal.
func TestACopyThatOutgrowsItsEstimate(t *testing.T) {
	for _, total := range []int64{1000, 0} {
		var m copyMeter
		for second := range int64(10) {
			open := map[copyKey]copyState{{group: 2}: {copySize: copySize{stored: 50, received: 100 * (second + 1)}, total: total}}
			p := m.update(time.Unix(second, 0), open, nil, noActivity)
			if want := max(0, total-100*(second+1)); int64(p.LeftBytes) != want || p.Underestimated != (total == 0) {
				t.Errorf("a total of %d, after %d s: got %v, want %d bytes left, and a lower bound only without a total", total, second, p, want)
			}
		}
	}
}

func TestASmallCopySaysLittleAboutALargeOne(t *testing.T) {
	open := map[copyKey]copyState{{group: 2}: {copySize: copySize{stored: 16 << 10}, total: 1 << 20}, {group: 3, node: 1}: {copySize: copySize{stored: 1 << 30}}}
	if p := new(copyMeter).update(time.Unix(0, 0), open, nil, noActivity); p.LeftBytes > 3<<29 {
		t.Errorf("got %v, want about 1 GiB left", p)
	}
}

// copyingCluster has a shard that moves from group 2 to group 3, whose only replica is on node 1.
func copyingCluster() *topology.State {
	return &topology.State{
		Shards: []shardmap.Assignment{{Group: 2}},
		Groups: []topology.Group{{ID: 3, Members: []shardmap.Member{{Replica: 1, Node: 1}}}},
		Moves:  []topology.Move{{ID: 7, From: 2, To: 3, State: topology.MoveOrdered}},
	}
}

// progressAfter shows a meter one report a second, and returns its last result.
func progressAfter(s *topology.State, seconds int64, report func(second int64) *flotillav1.NodeReport) (p *flotillav1.CopyProgress) {
	var m copyMeter
	for second := range seconds + 1 {
		copies := runningCopies(s, nil, []*flotillav1.NodeReport{report(second)})
		p = m.update(time.Unix(second, 0), copies.openCopies, copies.hasArrived, copies.work)
	}
	return p
}

func TestACopyThatKeepsFailingMakesNoProgress(t *testing.T) {
	s := copyingCluster()
	s.Moves = nil
	for name, test := range map[string]struct {
		// received returns the bytes that the current attempt has received. It is negative while no snapshot runs.
		received func(second int64) int64
		// done is the expected number of bytes done, and idle is the expected idle time in seconds.
		done, idle int64
	}{
		"it fails once":                 {func(s int64) int64 { return 1 + s%700 }, 700, 0},
		"it fails every 100 s":          {func(s int64) int64 { return 1 + s%100 }, 100, 851},
		"it pauses after every failure": {func(s int64) int64 { return s%100 - 10 }, 0, 851},
	} {
		p := progressAfter(s, 1050, func(second int64) *flotillav1.NodeReport {
			r := &flotillav1.NodeReport{Groups: []*flotillav1.GroupStatus{{Id: 3, Replicas: []*flotillav1.ReplicaStatus{{NodeId: 1, Damaged: true}}}}}
			if received := test.received(second); received >= 0 {
				r.Snapshots = []*flotillav1.SnapshotProgress{{Group: 3, ReplicaId: 1, ReceivedBytes: received}}
			}
			return r
		})
		if int64(p.DoneBytes) != test.done || p.IdleMs != 1000*test.idle || p.Activity != flotillav1.CopyProgress_ACTIVITY_REPEATING {
			t.Errorf("%s: got %v, want a repetition with %d bytes done that is idle for %d s", name, p, test.done, test.idle)
		}
	}
}

func TestALargeMoveIsNotIdleAfterItsCopy(t *testing.T) {
	for _, test := range []struct {
		report *flotillav1.MoveReport
		want   activity
	}{
		{&flotillav1.MoveReport{Phase: phaseCatchingUp, BytesDone: 990}, flotillav1.CopyProgress_ACTIVITY_CATCHING_UP},
		{&flotillav1.MoveReport{Phase: phaseHandingOff, BytesDone: 1000}, flotillav1.CopyProgress_ACTIVITY_CATCHING_UP},
		{&flotillav1.MoveReport{Phase: phaseCatchingUp, WaitingFor: "a digest", Comparing: true}, flotillav1.CopyProgress_ACTIVITY_COMPARING},
		{&flotillav1.MoveReport{Phase: phaseVerifying, BytesDone: 5}, flotillav1.CopyProgress_ACTIVITY_COMPARING},
		{&flotillav1.MoveReport{Phase: phaseCatchingUp, BytesDone: 990, WaitingFor: "group 2 to answer"}, noActivity},
	} {
		test.report.Id = 7
		p := progressAfter(copyingCluster(), 100, func(second int64) *flotillav1.NodeReport {
			if second == 0 {
				return &flotillav1.NodeReport{Moves: []*flotillav1.MoveReport{{Id: 7, Phase: phaseImporting, BytesDone: 1000}}}
			}
			return &flotillav1.NodeReport{Moves: []*flotillav1.MoveReport{test.report}}
		})
		if p.Activity != test.want || (p.IdleMs > 0) != (test.want == noActivity) || p.DoneBytes != 1000 {
			t.Errorf("%v: got %v, want %v", test.report, p, test.want)
		}
	}
}

func TestABusyMoveDoesNotHideAStuckReplica(t *testing.T) {
	move, replica := copyKey{group: 2, shard: 1}, copyKey{group: 3, node: 4}
	for _, work := range []activity{flotillav1.CopyProgress_ACTIVITY_CATCHING_UP, flotillav1.CopyProgress_ACTIVITY_COMPARING} {
		var m copyMeter
		// The replica is only expected for 100 s. Then it is ordered, but receives nothing.
		for second := range int64(200) {
			received := int64(1000)
			if work == flotillav1.CopyProgress_ACTIVITY_CATCHING_UP {
				received += second
			}
			open := map[copyKey]copyState{move: {copySize: copySize{received: received}, firstPassDone: true}, replica: {isForecast: second <= 100}}
			p := m.update(time.Unix(second, 0), open, nil, work)
			if want := 1000 * max(0, second-100); p.IdleMs != want {
				t.Fatalf("%v, after %d s: got %d ms of idle time, want %d", work, second, p.IdleMs, want)
			}
		}
	}
}

func TestAFailedMoveIsAConcernUntilItsShardMovesAgain(t *testing.T) {
	now := time.Now()
	s := &topology.State{Moves: []topology.Move{
		{ID: 1, Shard: 1, State: topology.MoveFailed, Ended: now.Add(-2 * time.Hour).UnixMilli()},
		{ID: 2, Shard: 2, State: topology.MoveFailed, Ended: now.UnixMilli()},
		{ID: 3, Shard: 3, State: topology.MoveFailed, Ended: now.UnixMilli()},
		{ID: 4, Shard: 2, State: topology.MoveDone, Ended: now.UnixMilli()},
	}}
	if all := NewReconciler().oversee(s, now).Concerns; len(all) != 1 || all[0].Move != 3 {
		t.Errorf("the concerns are %v, want only one, for move 3", all)
	}
}
