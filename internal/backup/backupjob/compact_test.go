package backupjob

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// TestAnArchiveDoesNotWaitForCompaction checks that records can be saved during a compaction, and that the compaction
// joins only the records that existed when it began.
func TestAnArchiveDoesNotWaitForCompaction(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	repo, err := repository.Create(ctx, dir, repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer repo.Close()
	var out strings.Builder
	release := make(chan struct{})
	compactor := &compactor{out: &out, lastStartedAt: time.Now(), open: func(ctx context.Context) (*repository.Repository, error) {
		<-release
		return repository.Open(ctx, dir, repository.Options{})
	}}
	for i := range uint64(5) {
		r := &backup.Record{Cut: 1000 * int64(1+i), Began: time.Unix(int64(i), 0),
			Groups: []backup.Group{{ID: 2, After: 1 + i, Last: 2 + i}}}
		if err := backup.Save(ctx, repo, r); err != nil {
			t.Fatal(err)
		}
		if i >= 2 {
			compactor.lastStartedAt = time.Time{} // Make a compaction due.
		}
		compactor.addRecord(ctx, r)
	}
	close(release)
	compactor.wait()
	records, err := backup.LoadRecords(ctx, repo)
	if err != nil || len(records) != 3 || records[0].Groups[0].After != 1 || records[0].Groups[0].Last != 4 ||
		out.Len() > 0 {
		t.Errorf("got %d records, error %v and output %q; want one joined record, two more and no output", len(records), err, &out)
	}
}

// A join that fails is tried again by the next compactions, but not for ever, because it holds up pruning.
func TestAFailedJoinIsRetried(t *testing.T) {
	for _, test := range []struct{ failures, wantRecords int }{{1, 1}, {2, 1}, {3, 3}} {
		ctx, dir := t.Context(), t.TempDir()
		repo, err := repository.Create(ctx, dir, repository.Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer repo.Close()
		save := func(r *backup.Record) *backup.Record {
			if err := backup.Save(ctx, repo, r); err != nil {
				t.Fatal(err)
			}
			return r
		}
		var out strings.Builder
		c := &compactor{out: &out, lastStartedAt: time.Now(), open: func(ctx context.Context) (*repository.Repository, error) {
			return repository.Open(ctx, dir, repository.Options{})
		}}
		for i := range uint64(3) {
			c.addRecord(ctx, save(&backup.Record{Cut: 1000 * int64(1+i), Began: time.Unix(int64(i), 0),
				Groups: []backup.Group{{ID: 2, After: 1 + i, Last: 2 + i}}}))
		}
		// This record has the name that the joined one needs.
		obstacle := save(&backup.Record{Cut: 3000, Began: time.Unix(0, 0), Groups: []backup.Group{{ID: 3}}})
		compact := func() {
			c.lastStartedAt = time.Time{}
			c.addRecord(ctx, &backup.Record{Groups: []backup.Group{{ID: 4}}})
			c.wait()
		}
		for range test.failures {
			compact()
		}
		if err := repo.Delete(ctx, obstacle.Name); err != nil {
			t.Fatal(err)
		}
		compact()
		if got := strings.Count(out.String(), "\n"); got != test.failures {
			t.Errorf("got the output %q, want %d failures", &out, test.failures)
		}
		if names, err := repo.Names(ctx); err != nil || len(names) != test.wantRecords {
			t.Errorf("after %d failures: got the records %q and error %v, want %d records", test.failures, names, err, test.wantRecords)
		}
	}
}
