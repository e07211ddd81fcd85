package backupjob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// compactEvery is the interval at which an archive's records are joined and outdated ones are deleted.
const compactEvery = time.Hour

// joinTriesMax is how many compactions try to join a run of records. After that the records stay separate, which only
// makes reading them slower. Without a limit, a run that can never be joined would prevent all pruning.
const joinTriesMax = 3

// compactor merges (joins) the small records of an archive, each of which describes one increment of that continuous
// backup, and deletes outdated ones. It runs in the background, because deleting thousands of files is slow.
type compactor struct {
	out       io.Writer
	retention time.Duration
	// mustKeepAll suspends the deletion of outdated records.
	mustKeepAll atomic.Bool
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
	// pending holds the runs that are still to be joined.
	pending []*pendingRun
}

// pendingRun is a run of consecutive records that one record will replace, because reading thousands would be slow.
type pendingRun struct {
	records []*backup.Record
	// isSaved is true once the joined record is stored. A retry then only deletes the records.
	isSaved  bool
	failures int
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
	for _, records := range backup.SplitIntoRuns(c.newRecords) {
		c.pending = append(c.pending, &pendingRun{records: records})
	}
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
		if err := c.joinPending(ctx, repo); err != nil || c.retention == 0 || c.mustKeepAll.Load() {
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

// joinPending joins the pending runs, and returns the first error. A run that fails stays pending; see joinTriesMax.
func (c *compactor) joinPending(ctx context.Context, repo *repository.Repository) error {
	existing, err := repo.Names(ctx)
	if err != nil {
		return err
	}
	var firstErr error
	var failed []*pendingRun
	for _, run := range c.pending {
		if err := run.join(ctx, repo, existing); err != nil {
			firstErr = cmp.Or(firstErr, err)
			run.failures++
			if run.failures < joinTriesMax {
				failed = append(failed, run)
			}
		}
	}
	c.pending = failed
	return firstErr
}

// join replaces the run with one record. The argument existing has the sorted names of all stored records.
func (p *pendingRun) join(ctx context.Context, repo *repository.Repository, existing []string) error {
	p.records = slices.DeleteFunc(p.records, func(r *backup.Record) bool {
		_, found := slices.BinarySearch(existing, r.Name)
		return !found // The record was deleted as outdated, or by an earlier attempt.
	})
	if !p.isSaved {
		joined := backup.Join(p.records)
		if joined == nil {
			return nil
		}
		if err := backup.Save(ctx, repo, joined); err != nil {
			return err
		}
		p.isSaved = true
	}
	var names []string
	for _, r := range p.records {
		names = append(names, r.Name)
	}
	return repo.Delete(ctx, names...)
}
