package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// archiveLock names the lock that allows only one archive at a location.
const archiveLock = "archive"

// archivePause is the time until an archive tries again after it has failed.
const archivePause = 5 * time.Second

// frozenEveryMax limits the time between records while a cluster is frozen (refuses clients). standby.Thaw may wait for one.
const frozenEveryMax = 10 * time.Second

// Archive continuously copies a cluster's Raft logs into a repository, for point-in-time restores and for standbys. At each
// interval it saves a Record of what it has copied since the last. The location is the repository's directory or bucket.
type Archive struct {
	Cluster    Cluster
	Repository *repository.Repository
	// Interval is the approximate interval between records.
	Interval time.Duration
	Options  Options
	// Save saves a record.
	Save func(context.Context, *Record) error
	// AfterSave is called after Save, once the backup lock is released.
	AfterSave func(context.Context, *Record) error
	// OnStall is called with a reason when the archive stalls, and again occasionally while it stays stalled. It is
	// called with nil when the archive resumes. It may be called concurrently.
	OnStall func(reason error, waited time.Duration)
	// OnFull is called when the location is out of space. It should delete outdated backups.
	OnFull func(context.Context)

	stalls *StallReporter
	keeper *logKeeper
	// unlock releases archiveLock. It is nil until the lock is first acquired.
	unlock func()
	// hasSavedRecord is true once this archive or an earlier one has saved a record.
	hasSavedRecord bool
	// needsLock is true if the last attempt has failed because a copy took too long without the backup lock.
	needsLock bool
	// shardMap is the cluster's map as of the last record or attempt. It is nil until the cluster has answered.
	shardMap atomic.Pointer[shardmap.Map]
}

// Run saves records until ctx ends. It continues from the archive's last record or from a later backup, if the nodes
// still have the log since then. Otherwise it first copies the states of the groups. It passes over damaged records, and
// those that depend on them. Spans tells which times can be restored.
//
// Once an archive has saved a record at the location, Run retries every failure but repository.ErrEmptied. Before that,
// it retries only failures that are likely to be temporary, such as a server or node that has stopped responding.
//
// If a standby has taken over, Run freezes the cluster, and returns an error that matches ErrOtherCluster.
func (a *Archive) Run(ctx context.Context) error {
	a.stalls = &StallReporter{Report: a.OnStall}
	err := a.runUntilReplaced(ctx)
	replaced, ok := errors.AsType[ReplacedError](err)
	if !ok {
		return err
	}
	for {
		err := Retire(ctx, a.Cluster, a.shardMap.Load(), replaced.Successor)
		if err == nil || IsPermanent(err) {
			return replaced.afterRetiring(err)
		}
		a.stalls.MarkStalled(a, fmt.Errorf("%w, but not all groups are frozen yet: %w", replaced, err))
		if tick.Sleep(ctx, time.Second) != nil {
			return replaced.afterRetiring(err)
		}
	}
}

// successorCheckEvery is how often an archive checks whether a standby has taken over. A check with each record is not
// enough, because the next record may have to wait for a lock, a group or a copy of all data.
const successorCheckEvery = 5 * time.Second

// runUntilReplaced is runAndRetry, but ends soon after a standby has taken over.
func (a *Archive) runUntilReplaced(ctx context.Context) error {
	ctx, stop := context.WithCancel(ctx)
	var replaced error
	var watching sync.WaitGroup
	watching.Go(func() {
		defer stop()
		replaced = a.awaitSuccessor(ctx)
	})
	err := a.runAndRetry(ctx)
	stop()
	watching.Wait()
	return cmp.Or(replaced, err)
}

// awaitSuccessor waits until a standby has taken over, and returns a ReplacedError. It returns nil if ctx ends first.
func (a *Archive) awaitSuccessor(ctx context.Context) error {
	for tick.Sleep(ctx, successorCheckEvery) == nil {
		if m := a.shardMap.Load(); m != nil {
			if err := checkNotReplaced(ctx, a.Repository, m.ClusterID); errors.As(err, new(ReplacedError)) {
				return err
			}
		}
	}
	return nil
}

// runAndRetry saves records until ctx ends or a permanent error occurs.
func (a *Archive) runAndRetry(ctx context.Context) error {
	a.keeper = newLogKeeper(a.Cluster, a.Interval)
	keeperCtx, stop := context.WithCancel(ctx)
	keeperDone := make(chan struct{})
	go func() {
		defer close(keeperDone)
		a.keeper.run(keeperCtx)
	}()
	defer func() {
		stop()
		<-keeperDone
		if a.unlock != nil {
			a.unlock()
		}
	}()
	for {
		err := a.run(ctx)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		isFull := a.OnFull != nil && repository.IsFull(err) && IsOwner(ctx, a.Cluster, a.Repository)
		a.needsLock = errors.Is(err, repository.ErrNeedsLock)
		isFatal := !a.hasSavedRecord && !isFull && !a.needsLock && !(a.unlock != nil && errors.Is(err, repository.ErrUnavailable))
		if isFatal || errors.Is(err, ErrOtherCluster) || errors.Is(err, repository.ErrEmptied) {
			return err
		}
		a.stalls.MarkStalled(a, err)
		if isFull {
			a.OnFull(ctx)
		}
		if err := tick.Sleep(ctx, archivePause); err != nil {
			return err
		}
	}
}

// run saves records until something fails.
func (a *Archive) run(ctx context.Context) error {
	// Check the owner before locking, because a successor's archive would hold the lock.
	if err := a.checkOwner(ctx); err != nil {
		return err
	}
	if err := a.lock(ctx); err != nil {
		return cmp.Or(a.checkOwner(ctx), err)
	}
	lock := newStateLock(a.Repository)
	if err := a.takeFirst(ctx, lock); err != nil {
		return err
	}
	defer func() { lock.release(lock.begunCopies()) }()
	listing, err := ListRecords(ctx, a.Repository)
	if err != nil {
		return err
	}
	a.noteEarlierArchive(listing.Records)
	s, err := startSeries(ctx, a.Cluster, a.Repository, listing.Records, a.stalls)
	if err != nil {
		return err
	}
	defer s.stop()
	if s.repositoryID, err = a.Repository.ID(ctx); err != nil {
		return err
	}
	a.keeper.setArchive(a.Repository.String() + "@" + s.repositoryID)
	s.pace = newRateLimiter(a.Options.BytesPerSecond)
	s.options = a.Options
	s.isArchive = true
	s.lock = lock
	if len(s.resumeFrom) > 0 && s.resumeFrom[0].Archived {
		a.keeper.setRecord(s.resumeFrom[0], s.m)
	}
	previous := new(Record)
	// A take-over may have seen a freeze even in a record that cannot be restored.
	if latest := resumeCandidates(RecordsOf(s.clusterID, listing.Records)); len(latest) > 0 {
		previous = latest[0]
	}
	var rights freezeRights
	for {
		began := time.Now()
		rights.refresh(ctx, a.Cluster, s.m)
		r, err := s.next()
		if err == nil {
			err = a.followFreeze(ctx, previous, r)
		}
		if err == nil {
			r.Archived = true
			r.CannotFreeze = rights.areMissing
			err = a.Save(ctx, r)
		}
		if err != nil {
			return s.cause(err)
		}
		a.hasSavedRecord = true
		previous = r
		a.shardMap.Store(s.m)
		lock.release(s.recordedCopies)
		a.keeper.setRecord(r, s.m)
		a.stalls.MarkResumed(a)
		if err := a.AfterSave(ctx, r); err != nil {
			return s.cause(err)
		}
		interval := a.Interval
		if r.isClosed() {
			interval = min(interval, frozenEveryMax)
		}
		if err := s.waitUntil(began.Add(interval)); err != nil {
			return s.cause(err)
		}
	}
}

// takeFirst acquires the backup lock at the beginning of an attempt. It waits for another process only if the last attempt
// has failed without the lock.
func (a *Archive) takeFirst(ctx context.Context, lock *stateLock) error {
	isHeld, err := lock.try(ctx)
	if isHeld || err != nil || !a.needsLock {
		return err
	}
	defer a.stalls.MarkResumed(lock)
	a.stalls.MarkStalled(lock, errors.New("a running backup has the lock that the archive needs for a long copy"))
	return lock.await(ctx)
}

// checkOwner makes sure that the location belongs to the cluster. An archive never takes it back from another one.
func (a *Archive) checkOwner(ctx context.Context) error {
	m, err := a.Cluster.Map(ctx)
	if err == nil {
		a.shardMap.Store(m)
		err = takeOwnership(ctx, a.Cluster, m, a.Repository, Options{})
	}
	if err != nil && !a.hasSavedRecord && !errors.Is(err, ErrOtherCluster) {
		// If the records cannot be read, hasSavedRecord stays false and the archive ends with err.
		listing, _ := ListRecords(ctx, a.Repository)
		a.noteEarlierArchive(listing.Records)
	}
	return err
}

// noteEarlierArchive sets a.hasSavedRecord if an earlier archive has saved one of the records.
func (a *Archive) noteEarlierArchive(records []*Record) {
	a.hasSavedRecord = a.hasSavedRecord || slices.ContainsFunc(records, func(r *Record) bool { return r.Archived })
}

// followFreeze updates the location's ownership file on behalf of a Thaw that cannot reach the location. It runs
// before the new record r is saved. If a freeze has ended since the previous record, it calls RevokeFreeze, so that no
// take-over can still rely on that freeze. It also sets r.Exported if the file says that the cluster was exported to
// Redis. The file keeps saying so until the cluster serves again.
func (a *Archive) followFreeze(ctx context.Context, previous, r *Record) error {
	switch {
	case previous.Frozen && !r.Frozen, previous.isClosed() && !r.isClosed():
		_, err := RevokeFreeze(ctx, a.Repository, r.ClusterID, !r.isClosed() /* forgetExport */)
		r.Exported = errors.Is(err, ErrExported)
		if !r.Exported {
			return err
		}
	case r.isClosed():
		o, err := a.Repository.Ownership(ctx)
		r.Exported = o.ExportedTo != ""
		return err
	}
	return nil
}

// rightsCheckEvery is how often an archive checks whether its user could freeze the cluster.
const rightsCheckEvery = 10 * time.Minute

// freezeRights caches whether the archive's user may freeze the cluster.
type freezeRights struct {
	areMissing bool
	checkedAt  time.Time
}

func (r *freezeRights) refresh(ctx context.Context, cluster Cluster, m *shardmap.Map) {
	if time.Since(r.checkedAt) < rightsCheckEvery {
		return
	}
	r.checkedAt = time.Now()
	// Use a short timeout, so that a dead node does not hold up the next record.
	ctx, cancel := context.WithTimeout(ctx, describeTimeout/4)
	defer cancel()
	if responses, _ := Describe(ctx, cluster, m); len(responses) > 0 {
		r.areMissing = !responses[0].GetMayFreeze()
	}
}

// lock acquires archiveLock, unless the archive still has it.
func (a *Archive) lock(ctx context.Context) error {
	if a.Repository.Holds(archiveLock) {
		return nil
	}
	if a.unlock != nil {
		a.unlock()
	}
	unlock, err := a.Repository.LockAs(ctx, archiveLock, func(reason error) { a.stalls.MarkStalled(archiveLock, reason) })
	if err == nil {
		a.unlock = unlock
		a.stalls.MarkResumed(archiveLock)
	}
	return err
}

// cause returns the reason why the series was canceled, or err if it was not canceled.
func (s *series) cause(err error) error {
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	return err
}

// EndArchive unregisters an archive that will not continue. The nodes stop retaining logs for it, and no longer report
// it as late. The location need not exist. If an archive is still running at another location with the same name, it
// registers again. If the location is a directory and shows that a standby has taken over, EndArchive first freezes
// the cluster.
func EndArchive(ctx context.Context, cluster Cluster, location string) error {
	m, err := cluster.Map(ctx)
	if err != nil {
		return err
	}
	// This is the last chance to notice a successor, because neither an archive nor Thaw will check this location
	// again.
	if repo, err := (Location{}).OrDirectory(location).Open(ctx); err == nil {
		defer repo.Close()
		if replaced, ok := errors.AsType[ReplacedError](checkNotReplaced(ctx, repo, m.ClusterID)); ok {
			if err := Retire(ctx, cluster, m, replaced.Successor); err != nil && !IsPermanent(err) {
				return replaced.afterRetiring(err)
			}
		}
	}
	return tellNodes(ctx, cluster, m, &flotillav1.KeepLogRequest{ClusterId: m.ClusterID, Archive: location, Ended: true})
}

// newGroupsEvery is how often an archive checks for new groups. It must start copying their logs before the first
// entries are compacted.
const newGroupsEvery = time.Second

// newGroupsPauseFactor is the minimum pause between two checks, as a multiple of the last check's duration. The shard
// map of a large cluster has megabytes.
const newGroupsPauseFactor = 50

// waitUntil waits until the next record is due. Meanwhile it starts copying any new groups.
func (s *series) waitUntil(until time.Time) error {
	interval := newGroupsEvery
	for left := time.Until(until); left > 0; left = time.Until(until) {
		if err := tick.Sleep(s.ctx, min(left, interval)); err != nil {
			return err
		}
		began := time.Now()
		m, err := s.cluster.Map(s.ctx)
		interval = max(newGroupsEvery, newGroupsPauseFactor*time.Since(began))
		if err != nil {
			// The next record fetches the map again, and waits for it if necessary.
			continue
		}
		s.m = m
		s.startCopies()
	}
	return s.ctx.Err()
}
