package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestOnlyTheTimeWithCopiesCounts(t *testing.T) {
	second := func(n float64) time.Time { return time.Unix(0, 0).Add(time.Duration(n * float64(time.Second))) }
	var work moveWork
	previous := moveSample{at: second(0)}
	for i, stage := range []string{"", "", "copying", "verifying", "", "", "copying", ""} {
		sample := moveSample{at: second(float64(i + 1)), stage: stage, cpu: previous.cpu + time.Millisecond, bytesWritten: previous.bytesWritten + 10}
		work.add(previous, sample)
		previous = sample
	}
	if work.periods.total() != 5*time.Second || work.cpu != 5*time.Millisecond || work.bytesWritten != 50 {
		t.Errorf("got %v, %v of CPU and %d bytes, want five of the eight intervals", work.periods.total(), work.cpu, work.bytesWritten)
	}
	if got, want := work.stagesText(), "copying 4.0 s, verifying 1.0 s"; got != want {
		t.Errorf("got the stages %q, want %q", got, want)
	}
	for due, want := range map[float64]bool{1.9: false, 2: true, 3: true, 4.9: true, 5: false, 6.5: true, 8: false} {
		if got := len(timedRequests{{due: second(due)}}.latenciesDuring(work.periods)) == 1; got != want {
			t.Errorf("a request that was due after %v s counts: %t, want %t", due, got, want)
		}
	}
}

func TestMovesAreComparedWithTheirOwnBaseline(t *testing.T) {
	loaded, idle := moveRow{"same", 1000, 200}, moveRow{"same", 1000, 0}
	result := func(row moveRow, side string, seconds, p99 time.Duration) moveResult {
		return moveResult{moveRow: row, side: side, bytes: 1e8, took: seconds * time.Second, cpu: seconds * time.Second, bytesWritten: 6e8,
			elapsed: (seconds + 10) * time.Second, p99: p99 * time.Millisecond}
	}
	var out strings.Builder
	printMoveResults(&out, []moveResult{
		result(loaded, sideBefore, 20, 70), result(idle, sideBefore, 10, 0), result(loaded, sideNew, 5, 35), result(idle, sideNew, 2, 0),
	})
	const want = `| same | 1000 | 100 | 200 | before | 30.0 | 5.0 | 200 | 70.0 | - | - | 6.0 |  |
| same | 1000 | 100 | 200 | new | 15.0 (0.50x) | 20.0 (4.00x) | 50 (0.25x) | 35.0 (0.50x) | - | - | 6.0 |  |
| same | 1000 | 100 | 0 | before | 20.0 | 10.0 | 100 | - | - | - | 6.0 |  |
| same | 1000 | 100 | 0 | new | 12.0 (0.60x) | 50.0 (5.00x) | 20 (0.20x) | - | - | - | 6.0 |  |
`
	if !strings.HasSuffix(out.String(), want) {
		t.Errorf("got:%s\nwant:\n%s", &out, want)
	}
}

func TestEachFigureOfAMoveIsTheMedianOfItsRounds(t *testing.T) {
	round := func(side string, seconds, rest time.Duration) moveResult {
		return moveResult{side: side, elapsed: seconds, notes: seconds.String(), took: rest, cpu: 2 * rest, p99: 3 * rest,
			bytesWritten: int64(4 * rest), copiedToLeast: float64(5 * rest), throughput: float64(6 * rest)}
	}
	got := mediansOfMoves([]moveResult{round(sideBefore, 9, 9), round(sideNew, 1, 5), round(sideNew, 7, 6), round(sideNew, 2, 1)})
	if want := []moveResult{round(sideBefore, 9, 9), round(sideNew, 2, 5)}; !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// scriptedMover takes a second for each poll.
type scriptedMover struct {
	mover
	states []moveState
}

func (m *scriptedMover) processes() servers { return nil }

func (m *scriptedMover) poll(context.Context) (state moveState, _ error) {
	time.Sleep(time.Second)
	state, m.states = m.states[0], m.states[1:]
	return state, nil
}

func TestGrowthHasTwoTimes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		untilPlaced, all, err := follow(t.Context(), &scriptedMover{states: []moveState{
			{}, {stage: "replicas"}, {isPlaced: true, copied: 1.5}, {isPlaced: true}, {stage: "replicas"}, {isDone: true, copied: 2},
		}})
		text := func(w moveWork) string {
			return fmt.Sprint(w.elapsed.Truncate(time.Second), w.stageTimes["replicas"].Truncate(time.Second), w.copied)
		}
		if text(untilPlaced) != "3s 2s 1.5" || text(all) != "6s 4s 2" || err != nil {
			t.Errorf("got %q, %q and %v", text(untilPlaced), text(all), err)
		}
	})
}

func TestPlacementCountsEveryCopyThatWasMade(t *testing.T) {
	// A map has two shards in one group. Each replica has the ID of its node.
	revision := uint64(0)
	mapWith := func(learner uint64, voters ...uint64) *flotillav1.ShardMap {
		g := &flotillav1.Group{Id: firstGroup}
		for _, id := range append(voters, learner) {
			if id != 0 {
				g.Members = append(g.Members, &flotillav1.GroupMember{ReplicaId: id, NodeId: id, Learner: id == learner})
			}
		}
		revision++
		return &flotillav1.ShardMap{Revision: revision, Groups: []*flotillav1.Group{g}, Shards: []*flotillav1.Assignment{{Group: g.Id}, {Group: g.Id}},
			Nodes: []*flotillav1.Node{{Id: 1, Name: "n1"}, {Id: 2, Name: "n2"}, {Id: 3, Name: "n3"}}}
	}
	p := newPlacement(mapWith(0, 1))
	for _, step := range []struct {
		shardMap *flotillav1.ShardMap
		want     string
	}{
		{mapWith(2, 1), "1 false false"}, {mapWith(3, 1), "2 false false"}, {mapWith(0, 1, 3), "2 true false"}, {mapWith(0, 3), "2 true true"},
	} {
		p.observe(step.shardMap)
		if got := fmt.Sprint(p.copied(), p.haveTheirShare([]string{"n3"}), p.areEmpty([]string{"n1"})); got != step.want {
			t.Errorf("revision %d: got %q, want %q", step.shardMap.Revision, got, step.want)
		}
	}
}
