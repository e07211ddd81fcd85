package backupjob

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

// TestKeepWithAClockThatIsAhead checks that the retention period is measured by the nodes' clocks. The machine that
// makes the daily backups is a year ahead of them.
func TestKeepWithAClockThatIsAhead(t *testing.T) {
	repo, err := repository.Create(t.Context(), t.TempDir(), repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer repo.Close()
	const day = 24 * time.Hour
	for age := range time.Duration(5) {
		ended := time.Now().Add(-age * day)
		r := &backup.Record{ClusterID: "c", Cut: ended.Add(-365 * day).UnixMilli(), Ended: ended,
			Groups: []backup.Group{{ID: 2, State: repository.Stream{Bytes: 1}}}}
		if err := backup.Save(t.Context(), repo, r); err != nil {
			t.Fatal(err)
		}
	}
	if deleted, err := deleteOutdated(t.Context(), repo, 2*day+day/2); deleted != 1 || err != nil {
		t.Errorf("deleted %d backups, want only the oldest: %v", deleted, err)
	}
}
