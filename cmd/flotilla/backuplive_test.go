package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// keepExisting selects all keys, as --keep-existing alone does.
var keepExisting = backup.LiveRestore{Keys: backup.KeySelection{AllDatabases: true}, KeepExisting: true}

// A staged list takes several requests to restore.
const (
	stagedItems     = 160
	stagedItemBytes = 10_000
)

func stagedItem(i int) string { return fmt.Sprintf("%0*d", stagedItemBytes, i) }

func (c testCluster) writeStagedList(key string) {
	args := []string{"RPUSH", key}
	for i := range stagedItems {
		args = append(args, stagedItem(i))
	}
	c.expectReply(fmt.Sprint(stagedItems), args...)
}

// checkStagedList returns an error unless the items are exactly those of a staged list.
func checkStagedList(items []string) error {
	for i := range max(len(items), stagedItems) {
		if i >= len(items) || items[i] != stagedItem(i) {
			return fmt.Errorf("a list of %d items is wrong at item %d", len(items), i)
		}
	}
	return nil
}

func readList(ctx context.Context, kv *client.Client, key string) ([]string, error) {
	r, err := kv.Do(ctx, "LRANGE", key, 0, -1)
	if err != nil {
		return nil, err
	}
	return r.Strings()
}

func (c testCluster) listItems(key string) []string {
	kv := c.Client()
	defer kv.Close()
	items, err := readList(c.t.Context(), kv, key)
	if err != nil {
		c.t.Errorf("reading %s: %v", key, err)
	}
	return items
}

// expectNoOrphanedPages waits until unfinished stages have expired. It then stops the cluster, and checks that each page
// in the stores of the first node belongs to its key.
func (c testCluster) expectNoOrphanedPages() {
	time.Sleep(5*time.Minute + 10*time.Second)
	groups := c.Map().Groups[1:]
	for _, node := range c.RunningNodes() {
		c.Stop(node)
	}
	// A stored key begins with its kind, its shard and its incarnation. A record begins with its version and its expiry.
	const nameOffset, valueOffset = 1 + 4 + 8, 8 + 8
	for _, g := range groups {
		bitrot.Edit(c.t, c.Nodes[0].DataDir, g.Id, func(r *statestore.Replica) error {
			heads, pageOwners := make(map[string]bool), make(map[string]bool)
			iter := r.NewIter([]byte("k"), []byte("l"))
			for ok := iter.First(); ok; ok = iter.Next() {
				name, value := iter.Key()[nameOffset:], iter.Value()[valueOffset:]
				switch {
				case keyname.IsPage(name):
					pageOwners[fmt.Sprintf("%q, ID %016x", keyname.Owner(name), keyname.PageCollection(name))] = true
				case keyname.IsAncillary(name):
					c.t.Errorf("the marker %q is left", name)
				default:
					heads[fmt.Sprintf("%q, ID %.8x", name, value)] = true
				}
			}
			for owner := range pageOwners {
				if !heads[owner] {
					c.t.Errorf("no key refers to the pages of %s", owner)
				}
			}
			return iter.Close()
		})
	}
}

// restoreWithHook restores keys of the last backup, and calls afterStaging after each request that stages pages.
func (c testCluster) restoreWithHook(ctx context.Context, dir string, r backup.LiveRestore, afterStaging func()) (counts backup.LiveCounts, err error) {
	hook := func(request any) {
		if q, ok := request.(*flotillav1.InsertKeysRequest); ok && !q.Parts[0].Last {
			afterStaging()
		}
	}
	err = c.withBackup(dir, func(b *backup.RebuiltCluster, target backup.Cluster) error {
		counts, err = b.LoadKeys(ctx, r, hookedCluster{Cluster: target, afterCall: hook}, nil)
		return err
	})
	return counts, err
}

func TestKeepExistingUndoesADelete(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		dir, values := t.TempDir(), largeValuesWithPrefix("user:")
		c.writeLarge(values...)
		c.redis([]string{"MSET", "user:1", "old", "user:7", "old", "other", "old"}, []string{"SELECT", "3"}, []string{"SET", "user:3", "old"})
		c.mustRun("backup create "+dir, "del --prefix user: --yes", "del other", "put user:7 new", "put user:8 new")
		c.redis([]string{"SELECT", "3"}, []string{"FLUSHDB"})

		restore := "backup restore " + dir
		for _, flags := range []string{"", " --dry-run", " --prefix user:", " --prefix user: --dry-run", " --shards 0-3"} {
			c.expect(restore+flags, exitFailed, "add --keep-existing")
		}
		c.expect(restore+" --keep-existing --at=", exitUsage, "--at is empty")
		c.expect(restore+" --keep-existing --database 4", exitOK, "has no keys of database 4")
		c.expect(restore+" --keep-existing --shards 4", exitFailed, "has the shards 0 to 3")
		c.expect(restore+" --keep-existing --shards=", exitUsage, "--shards is empty")
		c.expect(restore+" --keep-existing --prefix user: --dry-run", exitOK, "would restore 7 keys, 2.1 MiB, and keep 1 existing keys of database 0")
		c.expectReply("2", "DBSIZE")

		c.expect(restore+" --keep-existing --prefix user:", exitOK, "7 keys, 2.1 MiB in")
		c.expectWhole(values...)
		c.expectReply("9", "DBSIZE")
		c.expect("get user:7", exitOK, "new")

		c.expect(restore+" --keep-existing", exitOK, "; kept 8 existing keys of all databases")
		c.expect("get other", exitOK, "old")
		if r := c.redis([]string{"SELECT", "3"}, []string{"GET", "user:3"})[1]; string(r.Data) != "old" {
			t.Errorf("database 3 has %q", r.Data)
		}
		events := c.expect("events --people", exitOK, "restored: keys of database 0 with a prefix from backup")
		if !strings.Contains(events, "restored: keys of all databases from backup") {
			t.Errorf("the second restore has no event:\n%s", events)
		}
		c.mustRun("verify")
		c.startAnother().expect(restore+" --dry-run", exitOK, "would restore 10 keys")
	})
}

func TestRemadeShardsAreFilled(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		lost, dir := c.createGroupToLose(8), t.TempDir()
		c.mustRun("backup create " + dir)
		c.lose(&lost)
		_, advice, _ := strings.Cut(c.expect("shard remake --all --yes", exitOK, ""), "from a backup: flotilla ")
		restore := strings.Replace(advice, "LOCATION", dir, 1)
		c.awaitRemoval(lost)
		c.mustRun("del "+lost.lostKey, "del "+lost.keptKey)
		c.expect(strings.Replace(restore, "--keep-existing", "", 1), exitOK, ": 1 keys")
		c.mustRun("put " + lost.lostKey + " new")
		c.expect(restore, exitOK, "kept 1 existing keys of all databases in 4 of 8 shards")
		c.expect("get "+lost.lostKey, exitOK, "new")
		c.expectReply("1", "DBSIZE")
	})
}

func TestALiveRestoreIsRunAgainAfterAKill(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		dir := t.TempDir()
		c.writeStagedList("{a}first")
		c.writeStagedList("{a}second")
		c.mustRun("backup create "+dir, "del --prefix {a} --yes")
		ctx, kill := context.WithCancel(t.Context())
		defer kill()
		_, err := c.restoreWithHook(ctx, dir, keepExisting, func() {
			if len(c.listItems("{a}first")) > 0 {
				kill()
			}
		})
		if err == nil || len(c.listItems("{a}second")) > 0 {
			t.Fatalf("the restore was not interrupted within the second list: %v", err)
		}
		// Even without --keep-existing: the first list counts as equal, although its pages have another ID.
		c.expect("backup restore --prefix {a} "+dir, exitOK, ": 2 keys")
		c.noError(checkStagedList(c.listItems("{a}first")), checkStagedList(c.listItems("{a}second")))
		c.expectNoOrphanedPages()
	})
}

func TestAListThatIsClearedOrWrittenDuringItsRestore(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		dir := t.TempDir()
		c.writeStagedList("list")
		c.mustRun("backup create "+dir, "del list")
		clear := func() {
			// A clear skips the shards in which it finds no key.
			c.run(t.Context(), "put li{list} 1", nil, io.Discard)
			c.run(t.Context(), "del --prefix li --yes", nil, io.Discard)
		}
		if _, err := c.restoreWithHook(t.Context(), dir, keepExisting, clear); !strings.Contains(fmt.Sprint(err), "was cleared 8 times") {
			t.Errorf("a restore beside endless clears returned %v", err)
		}

		var stagings atomic.Int64
		counts, err := c.restoreWithHook(t.Context(), dir, keepExisting, func() {
			if stagings.Add(1) == 2 {
				clear()
			}
		})
		c.noError(err, checkStagedList(c.listItems("list")))
		if counts.Missing.Keys != 1 {
			t.Errorf("counts %+v, want one restored key", counts)
		}

		c.mustRun("del list")
		counts, err = c.restoreWithHook(t.Context(), dir, keepExisting, sync.OnceFunc(func() { c.redis([]string{"RPUSH", "list", "new"}) }))
		if items := c.listItems("list"); err != nil || len(items) != 1 || counts.Existing.Keys != 1 || counts.Missing.Keys != 0 {
			t.Errorf("counts %+v (%v) and %d items, want only the client's item", counts, err, len(items))
		}
		c.expectNoOrphanedPages()
	})
}

// TestAStandbyFollowsALiveRestore spreads the stage of a list over several records of the archive.
func TestAStandbyFollowsALiveRestore(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		dir := t.TempDir()
		c.writeStagedList("list")
		c.mustRun("backup create "+dir, "del list")
		location := c.startArchive()
		standby, _ := c.startStandby(location)
		_, err := c.restoreWithHook(t.Context(), dir, keepExisting, func() { time.Sleep(5 * time.Second) })
		c.noError(err)
		c.mustRun("freeze")
		standby.mustRun("take-over " + location)
		c.noError(checkStagedList(standby.listItems("list")))
		standby.expectNoOrphanedPages()
	})
}

// TestAStandbyThatStartsDuringALiveRestoreGetsAllPages starts the standby when some pages are staged. They belong to
// no key yet, so its first copy leaves them out.
func TestAStandbyThatStartsDuringALiveRestoreGetsAllPages(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		dir := t.TempDir()
		c.writeStagedList("list")
		c.mustRun("backup create "+dir, "del list")
		location := c.startArchive()
		standby := c.startAnother()
		var hasStarted atomic.Bool
		_, err := c.restoreWithHook(t.Context(), dir, keepExisting, func() {
			if hasStarted.CompareAndSwap(false, true) {
				time.Sleep(5 * time.Second) // The archive stores the pages.
				standby.startJob("follow --temp " + t.TempDir() + " " + location).await("and follows it")
			}
		})
		c.noError(err)
		c.mustRun("freeze")
		standby.mustRun("take-over " + location)
		c.noError(checkStagedList(standby.listItems("list")))
		standby.expectNoOrphanedPages()
	})
}

func TestALiveRestoreBringsReceiptsBack(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		dir, once := t.TempDir(), []string{"ONCE", "payment", "600", "INCRBY", "counter", "41"}
		c.expectReply("41", once...)
		c.mustRun("backup create " + dir)
		c.expectReply("OK", "FLUSHALL")
		c.expect("backup restore --keep-existing "+dir, exitOK, ": 1 keys")
		c.expectReply("41", once...)
		c.expectReply("41", "GET", "counter")
	})
}

// TestAKeyThatExpiresSoonStopsNoRestore checks that such a key is not mistaken for a new one. The restore would then compare
// again, and find a key that a client has changed after its return.
func TestAKeyThatExpiresSoonStopsNoRestore(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		dir := t.TempDir()
		c.mustRun("put {a}brief 1 --ttl 5m", "put {a}counter 1", "backup create "+dir, "del {a}counter")
		increment := func(request any) {
			if _, isInsert := request.(*flotillav1.InsertKeysRequest); isInsert {
				c.run(t.Context(), "incr {a}counter", nil, io.Discard)
			}
		}
		c.noError(c.withBackup(dir, func(b *backup.RebuiltCluster, target backup.Cluster) error {
			_, err := b.LoadKeys(t.Context(), backup.LiveRestore{}, hookedCluster{Cluster: target, afterCall: increment}, nil)
			return err
		}))
		c.expect("get {a}counter", exitOK, "2")
	})
}
