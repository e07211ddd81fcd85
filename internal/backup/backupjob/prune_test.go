package backupjob

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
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

// saveDailyBackups saves a backup for each element of areBroken, the last one half a day ago.
func saveDailyBackups(t *testing.T, dir string, areBroken ...bool) *repository.Repository {
	repo, err := repository.Create(t.Context(), dir, repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { repo.Close() })
	for i, isBroken := range areBroken {
		ended := time.Now().Add(time.Duration(i-len(areBroken))*24*time.Hour + 12*time.Hour)
		r := &backup.Record{ClusterID: "c", Cut: ended.UnixMilli(), Ended: ended,
			Groups: []backup.Group{{ID: 2, State: repository.Stream{Bytes: 1}, HasBrokenValues: isBroken}}}
		if err := backup.Save(t.Context(), repo, r); err != nil {
			t.Fatal(err)
		}
	}
	return repo
}

func TestKeepDeletesNoLastWholeCopy(t *testing.T) {
	for _, test := range []struct {
		areBroken []bool
		want      int
	}{
		// Release 0.5.0 may have made the second backup, without a check.
		{[]bool{false, false, true, true}, 0},
		{[]bool{false, false, true, false}, 1},
		{[]bool{false, true, false, false}, 2},
	} {
		repo := saveDailyBackups(t, t.TempDir(), test.areBroken...)
		if deleted, err := deleteOutdated(t.Context(), repo, 24*time.Hour); deleted != test.want || err != nil {
			t.Errorf("of backups with broken values %v, %d were deleted (%v), want %d", test.areBroken, deleted, err, test.want)
		}
	}
}

func TestAnArchiveKeepsAllWhileTheClusterReportsBrokenValues(t *testing.T) {
	dir := t.TempDir()
	repo := saveDailyBackups(t, dir, false, false)
	a := &Archiver{Out: io.Discard, Repository: repo, Retention: time.Hour, lostShards: lostShardsWatch{hasBrokenValues: true}}
	a.freeSpace(t.Context())
	c := &compactor{out: io.Discard, retention: time.Hour, open: func(ctx context.Context) (*repository.Repository, error) {
		return repository.Create(ctx, dir, repository.Options{})
	}}
	c.mustKeepAll.Store(true)
	if err := c.compact(t.Context()); err != nil {
		t.Fatal(err)
	}
	if names, err := repo.Names(t.Context()); err != nil || len(names) != 2 {
		t.Errorf("got the records %q and the error %v, want both backups", names, err)
	}
}

func TestABackupSaysThatItHasMadeRoom(t *testing.T) {
	b := &Creation{Repository: saveDailyBackups(t, t.TempDir(), false, false), Retention: time.Hour}
	_, _ = b.pruneAndRetry(t.Context(), nil) // The records have no files, so nothing is freed, and there is no retry.
	if err := b.brokenError("name", 1); !strings.Contains(err.Error(), "Outdated backups were deleted") {
		t.Errorf("got %q, want it to mention the deleted backups", err)
	}
}
