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
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// archiveLock is the purpose of the lock that only one archive at a place has.
const archiveLock = "archive"

// archivePause is the time until an archive tries again after it has failed.
const archivePause = 5 * time.Second

// frozenEveryMax limits the time between records of a frozen cluster, because Thaw may wait for the next one.
const frozenEveryMax = 10 * time.Second

// Archive adds to a repository what happens in a cluster.
type Archive struct {
	Cluster Cluster
	To      *repository.Repository
	Every   time.Duration // how often a record is saved, about
	Options Options
	Save    func(context.Context, *Record) error // saves a record
	Saved   func(context.Context, *Record) error // is called after that, without the lock for backups
	// Waits is called with the reason why the archive cannot go on, once and then seldom, and with nil when it goes on. It may be called by several
	// goroutines.
	Waits func(reason error, waited time.Duration)
	Full  func(context.Context) // deletes what is outdated, because there is no room

	waits  *waiting
	keeper *logKeeper
	unlock func() // of archiveLock; nil: not yet
	begun  bool   // there is a record
	// shardMap is the cluster's map as of the last record or attempt. It is nil until the cluster has answered.
	shardMap atomic.Pointer[shardmap.Map]
}

// Run saves records until ctx ends. It continues the last one of the archive, as far as the nodes still have the log since then, or a later
// backup. Otherwise it copies the states of the groups first. Spans tells which times there are.
//
// Whatever fails after the first record is tried again, also if an earlier archive has saved that. Before that, only what may be over soon is: a server
// or nodes that were reached, and do not answer any more.
//
// If a standby has taken over, Run freezes the cluster, and returns an error that matches ErrOtherCluster.
func (a *Archive) Run(ctx context.Context) error {
	a.waits = &waiting{report: a.Waits}
	err := a.runUntilReplaced(ctx)
	replaced, is := errors.AsType[replacedError](err)
	if !is {
		return err
	}
	for {
		err := retire(ctx, a.Cluster, a.shardMap.Load(), replaced.successor)
		if err == nil || IsLasting(err) {
			return replaced.afterRetiring(err)
		}
		a.waits.note(a, fmt.Errorf("%w, but not all groups are frozen yet: %w", replaced, err))
		if tick.Sleep(ctx, time.Second) != nil {
			return replaced.afterRetiring(err)
		}
	}
}

// successorCheckEvery is how often an archive checks whether a standby has taken over. It cannot leave that to its
// next record, which may wait for a lock, a group or a copy of all data.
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

// awaitSuccessor returns a replacedError, or nil when ctx ends.
func (a *Archive) awaitSuccessor(ctx context.Context) error {
	for tick.Sleep(ctx, successorCheckEvery) == nil {
		if m := a.shardMap.Load(); m != nil {
			if err := checkNotReplaced(ctx, a.To, m.ClusterID); errors.As(err, new(replacedError)) {
				return err
			}
		}
	}
	return nil
}

// runAndRetry saves records until ctx ends, or something fails that Run does not try again.
func (a *Archive) runAndRetry(ctx context.Context) error {
	a.keeper = newLogKeeper(a.Cluster, a.Every)
	telling, stop := context.WithCancel(ctx)
	told := make(chan struct{})
	go func() {
		defer close(told)
		a.keeper.run(telling)
	}()
	defer func() {
		stop()
		<-told
		if a.unlock != nil {
			a.unlock()
		}
	}()
	for {
		err := a.run(ctx)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		full := a.Full != nil && repository.IsFull(err) && Owns(ctx, a.Cluster, a.To)
		if !a.begun && !full && !(a.unlock != nil && errors.Is(err, repository.ErrAway)) || errors.Is(err, ErrOtherCluster) {
			return err
		}
		a.waits.note(a, err)
		if full {
			a.Full(ctx)
		}
		if err := tick.Sleep(ctx, archivePause); err != nil {
			return err
		}
	}
}

// run saves records until something fails.
func (a *Archive) run(ctx context.Context) error {
	if err := a.checkOwner(ctx); err != nil { // This comes first, because a successor's archive holds the lock.
		return err
	}
	if err := a.lock(ctx); err != nil {
		return cmp.Or(a.checkOwner(ctx), err)
	}
	// With this lock a new backup stores only what others do not have. If another backup has it, that is no harm.
	unlock, err := a.To.Lock(ctx)
	switch {
	case errors.Is(err, repository.ErrInUse):
		unlock = func() {}
	case err != nil:
		return err
	}
	defer func() { unlock() }()
	records, err := Records(ctx, a.To)
	if err != nil {
		return err
	}
	a.noteBegun(records)
	s, err := follow(ctx, a.Cluster, a.To, records, a.waits)
	if err != nil {
		return err
	}
	defer s.stop()
	id, err := a.To.ID(ctx)
	if err != nil {
		return err
	}
	a.keeper.is(a.To.String() + "@" + id)
	s.pace.perSecond, s.options, s.archive = a.Options.BytesPerSecond, a.Options, true
	if len(s.before) > 0 && s.before[0].Archived {
		a.keeper.has(s.before[0], s.m)
	}
	previous := new(Record)
	if len(s.before) > 0 {
		previous = s.before[0]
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
			r.CannotFreeze = rights.missing
			err = a.Save(ctx, r)
		}
		if err != nil {
			return s.cause(err)
		}
		a.begun = true
		previous = r
		a.shardMap.Store(s.m)
		unlock()
		a.keeper.has(r, s.m)
		a.waits.over(a)
		if err := a.Saved(ctx, r); err != nil {
			return s.cause(err)
		}
		every := a.Every
		if r.isClosed() {
			every = min(every, frozenEveryMax)
		}
		if err := s.rest(began.Add(every)); err != nil {
			return s.cause(err)
		}
	}
}

// checkOwner makes sure that the location belongs to the cluster. An archive never takes it back from another one.
func (a *Archive) checkOwner(ctx context.Context) error {
	m, err := a.Cluster.Map(ctx)
	if err == nil {
		a.shardMap.Store(m)
		err = takeOwnership(ctx, a.Cluster, m, a.To, Options{})
	}
	if err != nil && !a.begun && !errors.Is(err, ErrOtherCluster) {
		records, _ := Records(ctx, a.To) // Without records the archive ends with err.
		a.noteBegun(records)
	}
	return err
}

// noteBegun notes whether an earlier archive has saved one of the records.
func (a *Archive) noteBegun(records []*Record) {
	a.begun = a.begun || slices.ContainsFunc(records, func(r *Record) bool { return r.Archived })
}

// followFreeze does the archive's part for a Thaw that cannot reach the location, before r is saved. It revokes a
// freeze that has ended, and passes on the note of an export. That note stays until the cluster serves again.
func (a *Archive) followFreeze(ctx context.Context, previous, r *Record) error {
	switch {
	case previous.Frozen && !r.Frozen, previous.isClosed() && !r.isClosed():
		_, err := revokeFreeze(ctx, a.To, r.ClusterID, !r.isClosed())
		r.Exported = errors.Is(err, errExported)
		if !r.Exported {
			return err
		}
	case r.isClosed():
		o, err := a.To.Ownership(ctx)
		r.Exported = o.ExportedTo != ""
		return err
	}
	return nil
}

// rightsCheckEvery is how often an archive checks whether its user could freeze the cluster.
const rightsCheckEvery = 10 * time.Minute

// freezeRights is the result of that check.
type freezeRights struct {
	missing bool
	checked time.Time
}

func (r *freezeRights) refresh(ctx context.Context, cluster Cluster, m *shardmap.Map) {
	if time.Since(r.checked) < rightsCheckEvery {
		return
	}
	r.checked = time.Now()
	ctx, cancel := context.WithTimeout(ctx, describeTimeout/4) // A dead node must hardly delay the next record.
	defer cancel()
	if responses, _ := describe(ctx, cluster, m); len(responses) > 0 {
		r.missing = !responses[0].GetMayFreeze()
	}
}

// lock gets the lock, unless the archive still has it.
func (a *Archive) lock(ctx context.Context) error {
	if a.To.Holds(archiveLock) {
		return nil
	}
	if a.unlock != nil {
		a.unlock()
	}
	unlock, err := a.To.LockAs(ctx, archiveLock, func(reason error) { a.waits.note(archiveLock, reason) })
	if err == nil {
		a.unlock = unlock
		a.waits.over(archiveLock)
	}
	return err
}

// cause returns why the series has ended, if that is the reason for err.
func (s *series) cause(err error) error {
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	return err
}

// EndArchive makes the nodes forget an archive that will not continue: they keep no log for it, and do not miss it.
// The place may be gone. If an archive at another place of the same name still runs, it registers at the nodes again.
// If the location is a directory that shows a successor, the cluster is frozen first.
func EndArchive(ctx context.Context, cluster Cluster, place string) error {
	m, err := cluster.Map(ctx)
	if err != nil {
		return err
	}
	// Afterwards neither an archive nor Thaw would look for a successor there.
	if at, err := (Location{}).orDirectory(place).open(ctx); err == nil {
		defer at.Close()
		if replaced, is := errors.AsType[replacedError](checkNotReplaced(ctx, at, m.ClusterID)); is {
			if err := retire(ctx, cluster, m, replaced.successor); err != nil && !IsLasting(err) {
				return replaced.afterRetiring(err)
			}
		}
	}
	return tellNodes(ctx, cluster, m, &flotillav1.KeepLogRequest{ClusterId: m.ClusterID, Archive: place, Ended: true})
}

// foundedEvery is how often an archive looks for new groups. Their logs must be followed before their beginnings are compacted.
const foundedEvery = time.Second

// foundedRest is the least pause between two looks, as a multiple of the time that the last one took. The map of a large cluster has megabytes.
const foundedRest = 50

// rest waits until the next record is due. Meanwhile it begins to copy groups that are founded.
func (s *series) rest(until time.Time) error {
	every := foundedEvery
	for left := time.Until(until); left > 0; left = time.Until(until) {
		if err := tick.Sleep(s.ctx, min(left, every)); err != nil {
			return err
		}
		began := time.Now()
		m, err := s.cluster.Map(s.ctx)
		every = max(foundedEvery, foundedRest*time.Since(began))
		if err != nil {
			continue // the next record needs the map, and waits for it
		}
		s.m = m
		s.startCopies()
	}
	return s.ctx.Err()
}
