//go:build process && long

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

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/archives"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestArchiveWhileGroupsChange adds one group and removes another under load. The archive must be able to restore to
// any time in that period.
func TestArchiveWhileGroupsChange(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	storeBulk(t, c.Redis(0))
	writers := newBackupWriters(t, c)
	dir := filepath.Join(t.TempDir(), "backups")
	archive := c.StartArchive(dir, "5s")
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	runAll(ctx, &running, writers)
	began := time.Now()
	pause(ctx, 2*time.Second)
	var changePeriods [][2]time.Time // the start and end of each change
	for _, args := range [][]string{{"add"}, {"remove", "2"}} {
		changeBegan := time.Now()
		c.MustRun(append([]string{"group"}, args...)...)
		wait.NoError(t, func() error { return checkGroupExists(c, 2 /* id */, args[0] == "add" /* wantExists */) })
		changePeriods = append(changePeriods, [2]time.Time{changeBegan, time.Now().Add(time.Second)}) // nodes remove their replicas a little later
		pause(ctx, 2*time.Second)
	}
	archives.WaitCovers(t, dir, changePeriods[1][1])
	archive.Terminate(wait.Deadline)
	stop()
	running.Wait()
	c.KillAll()
	spans := backup.Spans(archives.Records(t, dir))
	if len(spans) != 1 || spans[0].From > began.UnixMilli() || spans[0].To < changePeriods[1][1].UnixMilli() {
		t.Fatalf("the archive has the spans %v, want one from %d to %d", spans, began.UnixMilli(), changePeriods[1][1].UnixMilli())
	}
	for _, period := range changePeriods {
		for range 2 {
			restoreTime := period[0].Add(rand.N(period[1].Sub(period[0])))
			t.Run(fmt.Sprint("at ", restoreTime.Sub(began).Round(time.Millisecond)), func(t *testing.T) {
				text := restoreTime.UTC().Format("2006-01-02T15:04:05.000Z")
				checkRestored(t, restore(t, dir, 1 /* shapeIndex */, "--at", text), writers, restoreTime.UnixMilli())
			})
		}
	}
}

// checkGroupExists returns an error unless the existence of the group matches wantExists. On success, it also waits for all
// shard moves to finish.
func checkGroupExists(c *processes.Cluster, id uint64, wantExists bool) error {
	if exists := slices.ContainsFunc(c.Map().Groups, func(g *flotillav1.Group) bool { return g.Id == id }); exists != wantExists {
		return fmt.Errorf("group %d exists: %t", id, exists)
	}
	c.MustRun("move", "wait")
	return nil
}
