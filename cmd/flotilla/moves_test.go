package main

import (
	"fmt"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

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
		serve := fmt.Sprint("shard serve ", shard)
		c.expect("get {row}", exitFailed, "data is damaged")
		c.expect("status --check", exitFailed, "flotilla "+serve)
		c.expect("shard serve 2", exitFailed, "there is no shard 2")
		c.mustRun(serve, serve+" --wait -o json")
		c.expect("get {row}", exitOK, "tampered")
		c.await("status", "quarantine", false /* wantPresent */)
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
