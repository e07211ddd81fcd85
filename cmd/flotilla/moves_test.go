package main

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/concern"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

// TestMovesSayHowFastTheyGo: a move has a rate only while it copies and once it is known.
func TestMovesSayHowFastTheyGo(t *testing.T) {
	now := time.Now()
	m := &flotillav1.Move{Phase: "importing", BytesDone: 30 << 20, BytesTotal: 60 << 20, Started: now.Add(-10 * time.Second).UTC().Format(time.RFC3339Nano)}
	if got := progress(m) + rateText(m, now); got != "30.0 MiB of 60.0 MiB at 3.0 MiB/s" {
		t.Errorf("it shows %q", got)
	}
	var out bytes.Buffer
	if err := printMoves(&out, []*flotillav1.Move{m}); err != nil || !strings.Contains(out.String(), "MiB/s") {
		t.Errorf("listed is %q, %v", out.String(), err)
	}
	for _, change := range []func(*flotillav1.Move){
		func(m *flotillav1.Move) { m.Started = now.UTC().Format(time.RFC3339Nano) },
		func(m *flotillav1.Move) { m.Started = "" },
		func(m *flotillav1.Move) { m.BytesDone = -1 },
		func(m *flotillav1.Move) { m.Ended = m.Started },
		func(m *flotillav1.Move) { m.Phase = "verifying" },
	} {
		other := &flotillav1.Move{Phase: m.Phase, BytesDone: m.BytesDone, BytesTotal: m.BytesTotal, Started: m.Started}
		if change(other); rate(other, now) != -1 || rateText(other, now) != "" {
			t.Errorf("%+v goes%s", other, rateText(other, now))
		}
	}
}

// TestWaitingForAllMovesTellsWhatCameOfThem: a cancelled move is an error unless a later move
// of its shard followed.
func TestWaitingForAllMovesTellsWhatCameOfThem(t *testing.T) {
	moves := []*flotillav1.Move{
		{Id: 1, Shard: 7, Phase: "cancelled"}, // before the wait began
		{Id: 2, Shard: 8, Phase: "cancelled"},
		{Id: 3, Shard: 8, Phase: "done", Verified: true},
	}
	seen := map[uint64]bool{2: true, 3: true}
	if err := unfinished(moves, seen); err != nil {
		t.Error(err)
	}
	moves = append(moves, &flotillav1.Move{Id: 4, Shard: 9, Phase: "cancelled"})
	seen[4] = true
	if err := unfinished(moves, seen); err != nil {
		t.Errorf("one that never began: %v", err)
	}
	moves[3].Begun = "2026-01-01T00:00:00Z"
	if err := unfinished(moves, seen); err == nil || !strings.Contains(err.Error(), "move 4") {
		t.Errorf("a cancelled move: %v", err)
	}
}

// TestTheBarTakesBackWhatItShowed: it removes its lines, and the terminal cuts long ones.
func TestTheBarTakesBackWhatItShowed(t *testing.T) {
	var out bytes.Buffer
	b := &bar{out: &out}
	b.show([]string{"a", "b"})
	out.Reset()
	b.show(make([]string, barLines+3))
	if got := out.String(); strings.Count(got, lineAway) != 2 || !strings.Contains(got, "and 3 more") || !strings.HasPrefix(strings.TrimPrefix(got, lineAway+lineAway), noWrap) || !strings.HasSuffix(got, wrap) {
		t.Errorf("%q", got)
	}
	out.Reset()
	if b.clear(); strings.Count(out.String(), lineAway) != barLines+1 {
		t.Errorf("%q", out.String())
	}
	(&bar{}).show([]string{"nobody sees it"})
}

func TestMoveFinishEndsAMoveWhoseCopiesDiffer(t *testing.T) {
	operate(t, func(t *testing.T, c operated) {
		c.Found(1, cluster.Shape{Shards: 2, Groups: 2})
		c.must("settings set balancing off", "settings set copy-rate 1MiB", "put {row} original")
		kv := c.Client()
		for i := range 20 {
			key := fmt.Sprint("{row}", i)
			_, err := kv.Put(t.Context(), key, bitrot.Value(key, 200<<10))
			c.succeed(err)
		}
		shard, from := c.Locate("{row}")
		to := 2 + 3 - from
		order, err := c.Operator(0).MoveShard(t.Context(), &flotillav1.MoveShardRequest{Shard: shard, ToGroup: to})
		c.succeed(err)
		finish := fmt.Sprint("move finish ", order.MoveId)
		c.expect(finish+" --accept-loss", exitFailed, "does not serve")
		c.expect("move finish 9999 --accept-loss", exitFailed, "there is no move 9999")

		// The first key has arrived when the move shows a rate, and the others take a few more seconds.
		c.await("move list", "B/s", true)
		c.Stop(0)
		bitrot.Edit(t, c.Nodes[0].DataDir, to, bitrot.Replacing("original", "tampered"))
		c.Start(0)
		c.WaitReady(0)
		c.await("status", "flotilla move finish", true)
		c.agree(concern.MoveHeld, report.Warning)
		c.expect(finish, exitFailed, "nothing was changed")
		c.must("put {row} original", finish+" --accept-loss")
		c.expect(fmt.Sprint("move wait ", order.MoveId), exitOK, "")
		c.await("status", "flotilla move finish", false)
		if m := c.WaitMove(order.MoveId); m.Verified {
			t.Errorf("a forced move counts as verified: %v", m)
		}
		c.expect("get {row}", exitOK, "original")
		c.must(finish+" --accept-loss", "verify")
	})
}
