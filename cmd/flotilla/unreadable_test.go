package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

func TestBackgroundWorkSaysWhatItCannotRead(t *testing.T) {
	const reason = "all replicas of group 2 are damaged"
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 2})
		c.writeRows()
		c.writeFillers()
		c.flipInTables(rowValue(victimKey))

		// The first backup finds the damage by itself. The second one learns of it from the status.
		began := time.Now()
		out := c.expect("backup create "+t.TempDir(), exitFailed, "flotilla: "+reason)
		if took := time.Since(began); strings.Count(out, "The backup waits: "+reason) != 1 || took > 40*time.Second {
			t.Errorf("got %s after %v, want the reason once while it waits, and an end after half a minute", out, took)
		}
		c.expect("backup create "+t.TempDir(), exitFailed, "group 2 cannot be copied: its only replica has unreadable records")
		if out := c.runArchive(t.TempDir()); strings.Count(out, reason) != 1 {
			t.Errorf("the archive prints %s, want the reason once", out)
		}

		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if _, err := c.Client().Mirror(ctx, "{row}"); err == nil || !strings.Contains(err.Error(), "data is damaged: a watched key") {
			t.Errorf("a mirror: got %v, want the reason", err)
		}

		c.mustRun("shard move 0 3")
		c.await("move list", "data is damaged: shard 0 cannot be read", true /* wantPresent */)
		c.MoveShard(2, 3 /* toGroup */)
		c.recoverAsAdvised()
		c.await("move list", "importing", false /* wantPresent */)
		c.Settle()
		c.mustRun("get {row}9", "verify", "backup create "+t.TempDir())
	})
}

// TestAValueWithAnUnreadablePageIsNotDeleted checks that the removal of its pages does not halt the group.
func TestAValueWithAnUnreadablePageIsNotDeleted(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createAlone()
		hash, other := largeValuesWithPrefix("{row}a-")[0], largeValuesWithPrefix("{row}b-")[0]
		c.writeLarge(hash, other)
		c.flipInTables(middleOf(hash.key))
		c.expect("verify", exitFailed, "unreadable records")
		c.expectReply("data is damaged", "DEL", hash.key)
		c.expectReply("data is damaged", "SET", hash.key, "new")
		c.expectReply("1", "DEL", other.key)
		time.Sleep(time.Second)
		c.expectReply("OK", "SET", "{row}new", "value")
		c.expect("status", exitOK, "its only replica has unreadable records")
	})
}

// TestAnUnreadableKeyThatExpiresNeedsARecovery checks the way out. All replicas must remove an expired key at the same
// entry, so none of them can skip it.
func TestAnUnreadableKeyThatExpiresNeedsARecovery(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createAlone()
		c.expectReply("1", "EXPIRE", victimKey, "30")
		c.flipInTables(rowValue(victimKey))
		time.Sleep(40 * time.Second)
		c.expect("status", exitOK, "its only replica is damaged and has stopped")
		c.recoverAsAdvised()
		c.mustRun("put {row}new value", "get {row}9", "verify")
	})
}
