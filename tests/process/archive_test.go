//go:build process && long

package process

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/archives"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestAnArchiveIsKilled kills an archive process under load, and then all nodes at once. Meanwhile clients write much
// more log than the nodes would normally retain. A new archive process must take over at once, without a gap. When all
// nodes are killed again, the archive must wait for them.
func TestAnArchiveIsKilled(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	storeBulk(t, c.Redis(0))
	writers := newBackupWriters(t, c)
	dir := filepath.Join(t.TempDir(), "backups")
	archive := c.StartArchive(dir, "1s")
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	runAll(ctx, &running, writers)
	pause(ctx, 2*time.Second)
	archive.Kill()
	for round := range 3 {
		for i := range 2 {
			overwriteKeys(t, c, 2*round+i)
		}
		pause(ctx, 6*time.Second) // let the nodes flush and truncate their logs
	}
	restartAll(t, c, 0 /* downtime */)
	overdueMetric := fmt.Sprintf("flotilla_archive_overdue_seconds{archive=%q}", dir)
	if overdueSeconds := c.Metric(0, overdueMetric); overdueSeconds < 10 {
		t.Errorf("a restarted node reports the archive as %v s overdue, want at least 10", overdueSeconds)
	}

	archive = launch(t, "archive", c.Args("backup", "archive", dir, "--every", "1s")...)
	// The archive first copies its backlog while the load continues, which takes a while.
	archive.WaitLine("The archive continues", 3*time.Minute)
	wait.NoError(t, func() error {
		if overdueSeconds := c.Metric(0, overdueMetric); overdueSeconds > 5 {
			return fmt.Errorf("the archive is still late by %v s", overdueSeconds)
		}
		return nil
	})
	restartAll(t, c, 30*time.Second)
	archive.WaitLine("The archive waits", wait.Deadline)
	archive.WaitLine("The archive goes on", wait.Deadline)
	pause(ctx, 3*time.Second)
	archive.Terminate(wait.Deadline)
	stop()
	running.Wait()

	spans := backup.Spans(archives.Records(t, dir))
	if len(spans) != 1 {
		t.Fatalf("the archive has the spans %v, want one without gaps", spans)
	}
	c.KillAll()
	for i := range 2 {
		cutMs := spans[0].From + rand.Int64N(spans[0].To-spans[0].From)
		cutText := backup.TimeText(cutMs)
		t.Run("at "+cutText, func(t *testing.T) {
			checkRestored(t, restore(t, dir, i+1 /* shapeIndex */, "--at", cutText), writers, cutMs)
		})
	}
}

// overwriteKeys writes 10 MB, always to the same keys.
func overwriteKeys(t *testing.T, c *processes.Cluster, seed int) {
	t.Helper()
	rdb := c.Redis(0)
	for i := range 100 {
		wait.NoError(t, func() error { return rdb.Set(t.Context(), fmt.Sprint("other:", i), bulkValue(seed+i), 0).Err() })
	}
}

// restartAll kills all nodes at once, and restarts them after the given downtime.
func restartAll(t *testing.T, c *processes.Cluster, downtime time.Duration) {
	t.Helper()
	c.KillAll()
	pause(t.Context(), downtime)
	c.StartAll()
	c.Settle()
}
