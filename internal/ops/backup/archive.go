package backup

import (
	"context"
	"errors"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
)

// archiveLock is the purpose of the lock that only one archive at a place has.
const archiveLock = "archive"

// archivePause is the time until an archive tries again after it has failed.
const archivePause = 5 * time.Second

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
}

// Run saves records until ctx ends. It continues the last one of the archive, as far as the nodes still have the log since then, or a later
// backup. Otherwise it copies the states of the groups first. Spans tells which times there are.
//
// Whatever fails after the first record is tried again, also if an earlier archive has saved that. Before that, only what may be over soon is: a server
// or nodes that were reached, and do not answer any more.
func (a *Archive) Run(ctx context.Context) error {
	a.waits = &waiting{report: a.Waits}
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
	if err := a.lock(ctx); err != nil {
		return err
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
	a.begun = a.begun || slices.ContainsFunc(records, func(r *Record) bool { return r.Archived })
	s, err := follow(ctx, a.Cluster, a.To, records, a.waits)
	if err != nil {
		return err
	}
	defer s.stop()
	if err := Own(ctx, a.To, s.clusterID, false); err != nil { // an archive that is restarted must not take the place back
		return err
	}
	id, err := a.To.ID(ctx)
	if err != nil {
		return err
	}
	a.keeper.is(a.To.String() + "@" + id)
	s.pace.perSecond, s.options, s.archive = a.Options.BytesPerSecond, a.Options, true
	if len(s.before) > 0 && s.before[0].Archived {
		a.keeper.has(s.before[0], s.m)
	}
	for {
		began := time.Now()
		r, err := s.next()
		if err == nil {
			r.Archived = true
			err = a.Save(ctx, r)
		}
		if err != nil {
			return s.cause(err)
		}
		a.begun = true
		unlock()
		a.keeper.has(r, s.m)
		a.waits.over(a)
		if err := a.Saved(ctx, r); err != nil {
			return s.cause(err)
		}
		if err := s.rest(began.Add(a.Every)); err != nil {
			return s.cause(err)
		}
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
func EndArchive(ctx context.Context, cluster Cluster, place string) error {
	m, err := cluster.Map(ctx)
	if err != nil {
		return err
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
