package shardctrler

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

func TestTheCopyMeter(t *testing.T) {
	a, b, c := copyKey{group: 2, shard: 1}, copyKey{group: 2, shard: 2}, copyKey{group: 3, node: 4}
	type copies = map[copyKey]copySize
	var m copyMeter
	for i, step := range []struct {
		what             string
		open             copies
		done, left, rate uint64
	}{
		{"the start", copies{a: {100, 0}, b: {100, 0}, c: {100, 0}}, 0, 300, 0},
		{"a copy runs", copies{a: {100, 50}, b: {100, 0}, c: {100, 0}}, 50, 250, 50},
		{"a report is missing", copies{a: {100, 0}, b: {100, 0}, c: {100, 0}}, 50, 250, 25},
		{"the data was compressed", copies{a: {100, 300}, b: {100, 0}, c: {100, 0}}, 300, 615, 100},
		{"one arrives, and one is given up", copies{c: {100, 100}}, 400, 200, 100},
		{"a copy begins again", copies{c: {100, 10}}, 400, 290, 80},
		{"the end", copies{}, 0, 0, 0},
	} {
		p := m.update(time.Unix(int64(i), 0), step.open, func(key copyKey) bool { return key != b })
		if p.DoneBytes != step.done || p.LeftBytes != step.left || p.BytesPerS != step.rate {
			t.Errorf("%s: %v, want %d done and %d left at %d", step.what, p, step.done, step.left, step.rate)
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
		t.Errorf("the concerns are %v", all)
	}
}
