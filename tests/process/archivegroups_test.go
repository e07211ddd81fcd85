//go:build process

package process

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestArchiveWhileGroupsChange adds a group to a cluster under load, and removes another one. An archive has every moment of that.
func TestArchiveWhileGroupsChange(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, "--shards=16")
	storeBulk(t, c.redis(0))
	all := backupSeries(t, c)
	dir := filepath.Join(t.TempDir(), "backups")
	archive := startArchive(t, c, dir, "5s")
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	runAll(ctx, &running, all)
	began := time.Now()
	wait(ctx, 2*time.Second)
	var changes [][2]time.Time
	for _, order := range [][]string{{"add"}, {"remove", "2"}} {
		from := time.Now()
		if _, stderr, code := flotilla(t, append([]string{"--server", c.servers(), "group"}, order...)...); code != 0 {
			t.Fatalf("group %v: exit %d, %s", order, code, stderr)
		}
		processes.Eventually(t, time.Minute, func() error { return groupsAre(t, c, 2, order[0] == "add") })
		changes = append(changes, [2]time.Time{from, time.Now().Add(time.Second)}) // nodes remove their replicas a little later
		wait(ctx, 2*time.Second)
	}
	waitArchived(t, dir, changes[1][1])
	archive.Terminate(time.Minute)
	stop()
	running.Wait()
	for _, n := range c.nodes {
		n.Kill()
	}
	spans := backup.Spans(backupRecords(t, dir))
	if len(spans) != 1 || spans[0].From > began.UnixMilli() || spans[0].To < changes[1][1].UnixMilli() {
		t.Fatalf("one can go back to %v, want all from %d to %d", spans, began.UnixMilli(), changes[1][1].UnixMilli())
	}
	for _, during := range changes {
		for range 2 {
			at := during[0].Add(rand.N(during[1].Sub(during[0])))
			t.Run(fmt.Sprint("at ", at.Sub(began).Round(time.Millisecond)), func(t *testing.T) {
				text := at.UTC().Format("2006-01-02T15:04:05.000Z")
				checkRestored(t, restore(t, dir, 1, "--at", text), all, at.UnixMilli())
			})
		}
	}
}

// groupsAre returns an error unless no shard moves, and a group exists or not.
func groupsAre(t *testing.T, c *cluster, id uint64, exists bool) error {
	var groups []struct{ ID uint64 }
	readJSON(t, &groups, "--server", c.servers(), "group", "list", "-o", "json")
	if has := slices.ContainsFunc(groups, func(g struct{ ID uint64 }) bool { return g.ID == id }); has != exists {
		return fmt.Errorf("the groups are %v", groups)
	}
	if _, stderr, code := flotilla(t, "--server", c.servers(), "move", "wait", "--timeout", "20s"); code != 0 {
		return fmt.Errorf("exit %d, %s", code, stderr)
	}
	return nil
}
