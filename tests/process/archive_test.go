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

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestAnArchiveIsKilled kills an archive under load, and then all nodes at once. Meanwhile clients write much more than nodes keep otherwise. A new
// archive takes over at once, and nothing is missing. Then all nodes are killed once more, and it waits for them.
func TestAnArchiveIsKilled(t *testing.T) {
	t.Parallel()
	c := processes.Found(t, 3, cluster.Shape{Shards: 16})
	storeBulk(t, c.Redis(0))
	all := backupSeries(t, c)
	dir := filepath.Join(t.TempDir(), "backups")
	archive := startArchive(t, c, dir, "1s")
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	runAll(ctx, &running, all)
	pause(ctx, 2*time.Second)
	archive.Kill()
	for round := range 3 {
		for i := range 2 {
			storeOther(t, c, 2*round+i)
		}
		pause(ctx, 6*time.Second) // the nodes flush, and delete log
	}
	restartAll(t, c, 0)
	overdue := fmt.Sprintf("flotilla_archive_overdue_seconds{archive=%q}", dir)
	if late := c.Metric(0, overdue); late < 10 {
		t.Errorf("the archive is late by %v s, says a node that was restarted", late)
	}

	archive = launch(t, "archive", c.Args("backup", "archive", dir, "--every", "1s")...)
	archive.WaitLine("The archive continues", 3*time.Minute) // it first copies what clients have written, beside their load
	wait.NoError(t, func() error {
		if late := c.Metric(0, overdue); late > 5 {
			return fmt.Errorf("the archive is still late by %v s", late)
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

	spans := backup.Spans(backupRecords(t, dir))
	if len(spans) != 1 {
		t.Fatalf("something is missing: %v", spans)
	}
	c.KillAll()
	for i := range 2 {
		cut := spans[0].From + rand.Int64N(spans[0].To-spans[0].From)
		at := backup.TimeText(cut)
		t.Run("at "+at, func(t *testing.T) { checkRestored(t, restore(t, dir, i+1, "--at", at), all, cut) })
	}
}

// storeOther writes 10 MB over the same keys.
func storeOther(t *testing.T, c *processes.Cluster, seed int) {
	t.Helper()
	to := c.Redis(0)
	for i := range 100 {
		wait.NoError(t, func() error { return to.Set(t.Context(), fmt.Sprint("other:", i), bulk(seed+i), 0).Err() })
	}
}

// restartAll kills all nodes at once, and starts them again after some time.
func restartAll(t *testing.T, c *processes.Cluster, away time.Duration) {
	t.Helper()
	c.KillAll()
	pause(t.Context(), away)
	c.StartAll()
	c.Settle()
}
