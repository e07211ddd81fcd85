package main

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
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
		const reason = "its only replica is damaged and has stopped, because the expiry of a key in shard 0 needs an unreadable record"
		c.expect("status", exitOK, reason)
		c.Stop(0)
		c.Start(0)
		time.Sleep(10 * time.Second)
		c.expect("status", exitOK, reason)
		c.recoverAsAdvised()
		c.mustRun("put {row}new value", "get {row}9", "verify")
	})
}

// TestAnUnreadablePageOfADeletedValueNeedsARecovery deletes a value before its damage is known.
func TestAnUnreadablePageOfADeletedValueNeedsARecovery(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createAlone()
		hash := largeValuesWithPrefix("{row}a-")[0]
		c.writeLarge(hash)
		c.flipInTables(middleOf(hash.key))
		c.expectReply("1", "DEL", hash.key)
		c.await("status", "because the removal of a deleted value's pages in shard 0 needs an unreadable record", true /* wantPresent */)
		c.expectGone(c.recoverAsAdvised()+fmt.Sprintf("%q\n", hash.key), hash.key)
		c.mustRun("put {row}new value", "get {row}9", "verify")
	})
}

// TestARecoveryAppliesALongBacklog lets one replica halt, and the other two after many more writes. The first one
// must apply these after the recovery, without bringing back a part of the hash that it has lost.
func TestARecoveryAppliesALongBacklog(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createWithRows(3)
		c.writeFillers()
		hash := largeValuesWithPrefix("{row}a-")[0]
		c.writeLarge(hash)
		const survivor, writes = 0, 500
		expiry := time.Now().Add(time.Minute)
		c.expectReply("1", "EXPIRE", "{row}2", "60")
		for node := range 3 {
			c.restartAround(node, func() {})
		}
		// The others cannot send a copy, but can apply all writes until their unreadable key expires.
		bitrot.Flip(t, c.Nodes[survivor].DataDir, rowValue(victimKey))
		bitrot.Flip(t, c.Nodes[survivor].DataDir, middleOf(hash.key))
		for node := 1; node < 3; node++ {
			bitrot.Flip(t, c.Nodes[node].DataDir, rowValue("{row}2"))
		}
		kv := c.Client()
		_, err := kv.Append(t.Context(), victimKey, []byte("+"))
		c.noError(err)
		for i := range writes {
			_, err := kv.Append(t.Context(), fmt.Sprint("log", i%10), []byte("x"))
			c.noError(err)
			if i%100 == 0 {
				_, err = kv.Do(t.Context(), "HSET", hash.key, fmt.Sprint("new", i), "v")
				c.noError(err)
			}
		}
		time.Sleep(time.Second)
		report, err := c.ClusterClient(survivor).GetNodeReport(t.Context(), &flotillav1.GetNodeReportRequest{ReplicaOf: 2})
		c.noError(err)
		if r := report.Replica; r.LastIndex < r.Applied+writes {
			t.Fatalf("the replica has applied %d of %d entries, want a backlog", r.Applied, r.LastIndex)
		}
		time.Sleep(time.Until(expiry))
		out := c.await("status", "`flotilla group recover 2 --from NODE`", true /* wantPresent */)
		if !strings.Contains(out, "have stopped, because the expiry of a key in shard 0") {
			t.Errorf("status prints %s, want the cause", out)
		}
		c.mustRun("group recover 2 --accept-loss --from " + c.Nodes[survivor].Name)
		c.await("group list", "damaged", false /* wantPresent */)
		c.Settle()
		for i := range 10 {
			c.expectReply(fmt.Sprint(writes/10), "STRLEN", fmt.Sprint("log", i))
		}
		c.expectReply("0", "EXISTS", hash.key)
		c.mustRun("get {row}9", "verify")
	})
}

// TestALoneNodeSaysWhyItIsNotReady damages a record that a group needs at its start.
func TestALoneNodeSaysWhyItIsNotReady(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createAlone()
		// The table of expiries is read at a start, and contains the names of keys.
		name := fmt.Sprintf("%x", bitrot.Value("name", 30))
		c.expectReply("OK", "SET", "{row}"+name, "v", "EX", "3600")
		location := t.TempDir()
		c.mustRun("backup create " + location)
		c.Stop(0)
		bitrot.Flip(t, c.Nodes[0].DataDir, []byte(name))
		c.Start(0)
		wait.For(t, "the reason", func() bool {
			_, body := c.HTTPGet(0, "/readyz")
			return strings.Contains(body, "the repair of its damaged replica of group 2: flotilla status")
		})
		out := c.await("status", "The group's own records are unreadable", true /* wantPresent */)
		if strings.Contains(out, "group recover 2") || !strings.Contains(out, "flotilla backup restore LOCATION") {
			t.Errorf("status prints %s, want only the advice to restore a backup", out)
		}
		c.startAnother().mustRun("backup restore "+location, "get {row}"+name)
	})
}
