package processes

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// StartArchive starts flotilla backup archive for the directory dir, and waits until it has begun.
func (c *Cluster) StartArchive(dir, interval string) *Process {
	c.t.Helper()
	archive := Launch(c.t, c.binary(), "archive", c.Args("backup", "archive", dir, "--every", interval)...)
	archive.WaitLine("The archive begins", wait.Deadline)
	return archive
}

// WaitArchived waits until the archive in dir covers the given time.
func WaitArchived(t testing.TB, dir string, target time.Time) {
	t.Helper()
	wait.NoError(t, func() error {
		if !slices.ContainsFunc(BackupRecords(t, dir), func(r *backup.Record) bool { return r.Archived && r.Cut >= target.UnixMilli() }) {
			return fmt.Errorf("the archive does not have %s", backup.TimeText(target.UnixMilli()))
		}
		return nil
	})
}

// BackupRecords returns the records of all backups and archives in the directory dir.
func BackupRecords(t testing.TB, dir string) []*backup.Record {
	t.Helper()
	repo, err := repository.Open(t.Context(), dir, repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer repo.Close()
	records, err := backup.LoadRecords(t.Context(), repo)
	if err != nil {
		t.Fatal(err)
	}
	return records
}
