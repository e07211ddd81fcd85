package main

import (
	"fmt"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/concern"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

// TestWaitingForAllMovesReportsTheirOutcomes checks that the wait fails if a move is cancelled meanwhile. It does not
// fail if that move never began, or if a later move of the same shard followed.
func TestWaitingForAllMovesReportsTheirOutcomes(t *testing.T) {
	moves := []*flotillav1.Move{
		{Id: 1, Shard: 7, Phase: "cancelled"}, // This one ended before the wait began.
		{Id: 2, Shard: 8, Phase: "cancelled"},
		{Id: 3, Shard: 8, Phase: "done", Verified: true},
	}
	awaited := map[uint64]bool{2: true, 3: true}
	if err := checkCompleted(moves, awaited); err != nil {
		t.Error(err)
	}
	moves = append(moves, &flotillav1.Move{Id: 4, Shard: 9, Phase: "cancelled"})
	awaited[4] = true
	if err := checkCompleted(moves, awaited); err != nil {
		t.Errorf("a move that never began: got %v, want nil", err)
	}
	moves[3].Begun = "2026-01-01T00:00:00Z"
	if err := checkCompleted(moves, awaited); err == nil || !strings.Contains(err.Error(), "move 4") {
		t.Errorf("a cancelled move: got %v, want an error that names move 4", err)
	}
}

func TestMoveFinishEndsAMoveWhoseCopiesDiffer(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 2, Groups: 2})
		c.mustRun("settings set balancing off", "settings set copy-rate 1MiB", "put {row} original")
		kv := c.Client()
		for i := range 20 {
			key := fmt.Sprint("{row}", i)
			_, err := kv.Put(t.Context(), key, bitrot.Value(key, 200<<10))
			c.noError(err)
		}
		shard, sourceGroup := c.Locate("{row}")
		// The groups are 2 and 3, so this names the other one.
		targetGroup := 2 + 3 - sourceGroup
		response, err := c.ClusterClient(0).MoveShard(t.Context(), &flotillav1.MoveShardRequest{Shard: shard, ToGroup: targetGroup})
		c.noError(err)
		finish := fmt.Sprint("move finish ", response.MoveId)
		c.expect(finish+" --accept-loss", exitFailed, "does not serve")
		c.expect("move finish 9999 --accept-loss", exitFailed, "there is no move 9999")

		// Once the move shows a rate, the first key has been copied. The others take a few more seconds.
		c.await("move list", "B/s", true /* wantPresent */)
		c.Stop(0)
		bitrot.Edit(t, c.Nodes[0].DataDir, targetGroup, bitrot.Replacing("original", "tampered"))
		c.Start(0)
		c.WaitReady(0)
		c.await("status", "flotilla move finish", true /* wantPresent */)
		c.awaitConcern(concern.MoveHeld, report.Warning)
		c.expect(finish, exitFailed, "nothing was changed")
		c.mustRun("put {row} original", finish+" --accept-loss")
		c.expect(fmt.Sprint("move wait ", response.MoveId), exitOK, "")
		c.await("status", "flotilla move finish", false /* wantPresent */)
		if m := c.WaitMove(response.MoveId); m.Verified {
			t.Errorf("a forced move counts as verified: %v", m)
		}
		c.expect("get {row}", exitOK, "original")
		c.mustRun(finish+" --accept-loss --wait", "verify")
	})
}
