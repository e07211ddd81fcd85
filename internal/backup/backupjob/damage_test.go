package backupjob

import (
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// TestARunningArchiveNoticesThatItNeedsADamagedRecord expects an error, because that makes an archive start again.
func TestARunningArchiveNoticesThatItNeedsADamagedRecord(t *testing.T) {
	dir, now := t.TempDir(), time.Now()
	repo := saveDailyBackups(t, dir)
	base := &backup.Record{ClusterID: "c", Cut: 1000, Groups: []backup.Group{{ID: 2, State: repository.Stream{Bytes: 1}, Index: 5, After: 5, Last: 5}}}
	r := &backup.Record{ClusterID: "c", Cut: 2000, Groups: []backup.Group{{ID: 2, After: 5, Last: 6}}, Users: new(backup.RecordedUsers)}
	for _, record := range []*backup.Record{base, r} {
		if err := backup.Save(t.Context(), repo, record); err != nil {
			t.Fatal(err)
		}
	}
	// With these fields, afterSave calls no cluster and starts no compaction.
	a := &Archiver{Out: io.Discard, Repository: repo, rememberedAt: now, compactor: &compactor{lastStartedAt: now},
		lostShards: lostShardsWatch{checkedAt: now, areLost: true}}
	if err := a.afterSave(t.Context(), r); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(filepath.Join(dir, "records", base.Name), 20); err != nil {
		t.Fatal(err)
	}
	if err := a.afterSave(t.Context(), r); err != nil {
		t.Errorf("got %v, want no check of all records after each one", err)
	}
	a.checkedAt = a.checkedAt.Add(-checkRecordsEvery)
	if err := a.afterSave(t.Context(), r); err == nil {
		t.Error("the archive goes on, although its records cannot be restored")
	}
}
