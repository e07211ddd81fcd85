package backupjob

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

// compactEvery is the interval at which an archive's records are joined and outdated ones are deleted.
const compactEvery = time.Hour

// compactor joins the small records of an archive and deletes outdated ones. It runs in the background, because
// deleting thousands of files is slow.
type compactor struct {
	out       io.Writer
	retention time.Duration
	// open returns a second handle on the location, so that the compactor's lock does not affect the archive's
	// writes.
	open func(context.Context) (*repository.Repository, error)

	// newRecords holds the records that were saved since the last compaction began. A record with a state resets it,
	// because such a record cannot be joined.
	newRecords    []*backup.Record
	lastStartedAt time.Time
	running       sync.WaitGroup

	// busy is held during a compaction. It guards pending.
	busy sync.Mutex
	// pending holds the records that are still to be joined.
	pending []*backup.Record
}

// addRecord registers a new record, and starts a compaction if one is due. Canceling ctx stops the compaction, and the
// method wait blocks until it has stopped.
func (c *compactor) addRecord(ctx context.Context, r *backup.Record) {
	if r.HasState() {
		c.newRecords = nil
	} else {
		c.newRecords = append(c.newRecords, r)
	}
	if time.Since(c.lastStartedAt) < compactEvery || !c.busy.TryLock() {
		return
	}
	c.pending = append(c.pending, c.newRecords...)
	c.newRecords = nil
	c.lastStartedAt = time.Now()
	c.running.Go(func() {
		defer c.busy.Unlock()
		if err := c.compact(ctx); err != nil && ctx.Err() == nil {
			fmt.Fprintf(c.out, "The archive goes on, but could not delete what is not needed any more. "+
				"It tries again in %v: %v\n", compactEvery, err)
		}
	})
}

func (c *compactor) wait() { c.running.Wait() }

// compact joins the pending records, which needs free space, and then deletes outdated records.
func (c *compactor) compact(ctx context.Context) error {
	repo, err := c.open(ctx)
	if err != nil {
		return err
	}
	defer repo.Close()
	return withLockIfFree(ctx, repo, func() error {
		small := c.pending
		c.pending = nil
		if err := joinRecords(ctx, repo, small); err != nil || c.retention == 0 {
			return err
		}
		return pruneAndPrint(ctx, c.out, repo, c.retention)
	})
}

// withLockIfFree calls the function work while holding the location's lock. It does nothing if a backup holds the lock.
func withLockIfFree(ctx context.Context, repo *repository.Repository, work func() error) error {
	unlock, err := repo.Lock(ctx)
	if errors.Is(err, repository.ErrInUse) {
		return nil // A later call tries again.
	}
	if err != nil {
		return err
	}
	defer unlock()
	return work()
}

// joinRecords replaces each run of consecutive records with one record, because reading thousands would be slow.
func joinRecords(ctx context.Context, repo *repository.Repository, records []*backup.Record) error {
	existing, err := repo.Names(ctx)
	if err != nil {
		return err
	}
	records = slices.DeleteFunc(records, func(r *backup.Record) bool {
		_, found := slices.BinarySearch(existing, r.Name)
		return !found // The record was deleted as outdated.
	})
	for _, run := range backup.SplitIntoRuns(records) {
		joined := backup.Join(run)
		if joined == nil {
			continue
		}
		if err := backup.Save(ctx, repo, joined); err != nil {
			return err
		}
		var names []string
		for _, r := range run {
			names = append(names, r.Name)
		}
		if err := repo.Delete(ctx, names...); err != nil {
			return err
		}
	}
	return nil
}
