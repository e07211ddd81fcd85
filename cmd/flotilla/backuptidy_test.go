package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

// TestAnArchiveDoesNotWaitForItsTidier, which joins the records that there were when it began.
func TestAnArchiveDoesNotWaitForItsTidier(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	to, err := repository.Create(ctx, dir, repository.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer to.Close()
	var out strings.Builder
	slow := make(chan struct{})
	tidier := &tidier{out: &out, began: time.Now(), open: func(ctx context.Context) (*repository.Repository, error) {
		<-slow
		return repository.Open(ctx, dir, repository.Options{})
	}}
	for i := range uint64(5) {
		r := &backup.Record{Cut: 1000 * int64(1+i), Began: time.Unix(int64(i), 0),
			Groups: []backup.Group{{ID: 2, After: 1 + i, Last: 2 + i}}}
		if err := backup.Save(ctx, to, r); err != nil {
			t.Fatal(err)
		}
		if i >= 2 {
			tidier.began = time.Time{} // it is due
		}
		tidier.saved(ctx, r)
	}
	close(slow)
	tidier.wait()
	records, err := backup.Records(ctx, to)
	if err != nil || len(records) != 3 || records[0].Groups[0].After != 1 || records[0].Groups[0].Last != 4 ||
		out.Len() > 0 {
		t.Errorf("%d records (%v), want three joined into one, and two more. It said %q", len(records), err, &out)
	}
}
