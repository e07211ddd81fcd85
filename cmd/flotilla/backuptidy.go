package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

// tidyEvery is how often an archive's records are joined, and outdated ones deleted.
const tidyEvery = time.Hour

// tidier joins the records of an archive and deletes outdated ones. It works beside the archive, because deleting
// thousands of files takes long.
type tidier struct {
	out  io.Writer
	keep time.Duration
	// open opens the place once more. So the tidier's lock does not concern what the archive stores meanwhile.
	open func(context.Context) (*repository.Repository, error)

	small   []*backup.Record // since it has last begun to tidy
	began   time.Time
	running sync.WaitGroup

	busy sync.Mutex       // held while it tidies; guards left
	left []*backup.Record // to be joined
}

// saved notes a record of the archive, and begins to tidy if that is due. ctx ends the work, and wait waits for that.
func (t *tidier) saved(ctx context.Context, r *backup.Record) {
	if r.HasState() {
		t.small = nil
	} else {
		t.small = append(t.small, r)
	}
	if time.Since(t.began) < tidyEvery || !t.busy.TryLock() {
		return
	}
	t.left, t.small, t.began = append(t.left, t.small...), nil, time.Now()
	t.running.Go(func() {
		defer t.busy.Unlock()
		if err := t.tidy(ctx); err != nil && ctx.Err() == nil {
			fmt.Fprintf(t.out, "The archive goes on, but could not delete what is not needed any more. "+
				"It tries again in %v: %v\n", tidyEvery, err)
		}
	})
}

func (t *tidier) wait() { t.running.Wait() }

// tidy joins records, which needs room, and deletes what is outdated.
func (t *tidier) tidy(ctx context.Context) error {
	at, err := t.open(ctx)
	if err != nil {
		return err
	}
	defer at.Close()
	return unlessInUse(ctx, at, func() error {
		small := t.left
		t.left = nil
		if err := joinRecords(ctx, at, small); err != nil || t.keep == 0 {
			return err
		}
		return pruneAndSay(ctx, t.out, at, t.keep)
	})
}

// unlessInUse calls do with the lock for backups, unless a backup is being made.
func unlessInUse(ctx context.Context, at *repository.Repository, do func() error) error {
	unlock, err := at.Lock(ctx)
	if errors.Is(err, repository.ErrInUse) {
		return nil // next time
	}
	if err != nil {
		return err
	}
	defer unlock()
	return do()
}

// joinRecords replaces records by one, because thousands would take long to read.
func joinRecords(ctx context.Context, at *repository.Repository, small []*backup.Record) error {
	there, err := at.Names(ctx)
	if err != nil {
		return err
	}
	small = slices.DeleteFunc(small, func(r *backup.Record) bool {
		_, found := slices.BinarySearch(there, r.Name)
		return !found // outdated
	})
	for _, records := range backup.Runs(small) {
		joined := backup.Join(records)
		if joined == nil {
			continue
		}
		if err := backup.Save(ctx, at, joined); err != nil {
			return err
		}
		var names []string
		for _, r := range records {
			names = append(names, r.Name)
		}
		if err := at.Delete(ctx, names...); err != nil {
			return err
		}
	}
	return nil
}
