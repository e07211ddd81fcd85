// Package archives reads the backups and archives that a test's commands have written to a directory. It is separate
// from package processes, so that the modules which only start processes do not need the S3 client.
package archives

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// WaitCovers waits until the archive in dir covers the given time.
func WaitCovers(t testing.TB, dir string, target time.Time) {
	t.Helper()
	wait.NoError(t, func() error {
		if !slices.ContainsFunc(Records(t, dir), func(r *backup.Record) bool { return r.Archived && r.Cut >= target.UnixMilli() }) {
			return fmt.Errorf("the archive does not have %s", backup.TimeText(target.UnixMilli()))
		}
		return nil
	})
}

// Records returns the records of all backups and archives in the directory dir.
func Records(t testing.TB, dir string) []*backup.Record {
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
