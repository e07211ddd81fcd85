package main

import (
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestARestoreIsEitherCompletedOrAbandoned races an abandon against the last steps of a restore. Both send one
// request per second. In each round, the abandon gets half a second more of a head start. Exactly one of them must
// succeed.
func TestARestoreIsEitherCompletedOrAbandoned(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		dir, keys := t.TempDir(), []string{"a", "b", "c", "d", "e", "f"}
		for _, key := range keys {
			c.mustRun("put " + key + " 1")
		}
		c.mustRun("backup create " + dir)
		other := testCluster{Cluster: nodetest.NewSeparateCluster(t), t: t}
		other.Bootstrap(1, cluster.Shape{Shards: smallShape.Shards, Groups: 2})
		outcomes := make(map[bool]bool)
		for offset := range time.Duration(9) {
			var abandonErr error
			restoreErr := other.withBackup(dir, func(b *backup.RebuiltCluster, target backup.Cluster) error {
				var abandoning sync.WaitGroup
				defer abandoning.Wait()
				var checksumRequests atomic.Int64
				checksumRequestsTotal := int64(2 * smallShape.Shards) // A restore requests each shard's checksum before and after writing it.
				slowCluster := hookedCluster{Cluster: target, afterCall: func(any) { time.Sleep(time.Second) }}
				_, err := b.Load(t.Context(), hookedCluster{Cluster: target, afterCall: func(request any) {
					if _, ok := request.(*flotillav1.SumRequest); ok && checksumRequests.Add(1) == checksumRequestsTotal {
						abandoning.Go(func() { abandonErr = backup.Abandon(t.Context(), b.Name, slowCluster) })
						time.Sleep(offset*time.Second/2 + time.Second/4)
					} else if checksumRequests.Load() == checksumRequestsTotal {
						time.Sleep(time.Second)
					}
				}}, nil)
				return err
			})
			isRestored := restoreErr == nil
			outcomes[isRestored] = true
			if isRestored == (abandonErr == nil) {
				t.Fatalf("offset %d: the restore ends with %v, and the abandon with %v; want exactly one to succeed", offset, restoreErr, abandonErr)
			}
			for _, key := range keys {
				if found := other.run(t.Context(), "get "+key, nil, io.Discard) == exitOK; found != isRestored {
					t.Fatalf("offset %d: key %s found: %t, but the restore ends with %v", offset, key, found, restoreErr)
				}
				other.mustRun("put "+key+" 2", "del "+key)
			}
		}
		if len(outcomes) != 2 {
			t.Errorf("the same command has won every round, want both outcomes: %v", outcomes)
		}
	})
}

func TestARestoreOfSomeKeysNoticesANewWrite(t *testing.T) { writeDuringRestore(t, 1) }

func TestARestoreOfSomeKeysKeepsAWriteAfterItsLastCheck(t *testing.T) { writeDuringRestore(t, 2) }

// writeDuringRestore writes a key after a restore has checked its shard a number of times. The restore must fail, and
// keep the write.
func writeDuringRestore(t *testing.T, afterChecks int64) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		c.mustRun("del old")
		shard, _ := c.Locate("old")
		var checks atomic.Int64
		write := func(request any) {
			if q, ok := request.(*flotillav1.ListKeysRequest); ok && uint64(q.Shard) == shard && checks.Add(1) == afterChecks {
				c.run(t.Context(), "put old newer", nil, io.Discard)
			}
		}
		if c.withBackup(dir, func(b *backup.RebuiltCluster, target backup.Cluster) error {
			_, err := b.LoadKeys(t.Context(), backup.LiveRestore{}, hookedCluster{Cluster: target, afterCall: write}, nil)
			return err
		}) == nil {
			t.Error("the restore succeeded, want an error")
		}
		c.expect("get old", exitOK, "newer")
	})
}

func TestEachRestoreGivesHigherVersions(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		var lastVersion uint64
		for range 2 {
			time.Sleep(time.Second)
			other := c.startAnother()
			other.mustRun("backup restore " + dir)
			item, err := other.Client().Get(t.Context(), "old")
			if err != nil || item.Version <= lastVersion {
				t.Fatalf("version %d, %v; want one above %d", item.Version, err, lastVersion)
			}
			lastVersion = item.Version + 500_000 // Clients may write this many times before the next restore.
		}
	})
}
