package standby

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/backup/rights"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// raiseVersionsEvery is how often a follower raises the standby's shard versions, so that they stay above the
// primary's, even if the standby has to take over without a follower.
const raiseVersionsEvery = time.Hour

// followPause is the time until a follower tries again after it has failed.
const followPause = time.Second

// Follower keeps a standby cluster equal to its primary, and opens the standby to clients after TakeOver. It reads the
// primary's archive from a location (a directory or bucket), replays each record into a local copy, the replayed cluster,
// and sends the changed keys to the standby. A cut is the point in time of a record.
type Follower struct {
	Repository *repository.Repository
	// Reopen, if not nil, opens the location again by its name. Run uses it to find a location that was started anew.
	Reopen  func(context.Context) (*repository.Repository, error)
	Standby backup.Cluster
	// Credentials are those with which Standby connects.
	Credentials rights.Credentials
	// TempDir needs about as much space as the data. "" means the system's temporary directory.
	TempDir string
	// Logf tells the user what happens. Several goroutines may call it.
	Logf func(format string, args ...any)
	// BeginStage, if not nil, is called when a long step begins. Its argument is "read" for reading the archive, and
	// "written" for writing the standby. The returned function end is called after the step.
	BeginStage func(what string) (progress backup.Progress, end func())

	// primaryID and standbyID are the cluster IDs of the primary and of the standby.
	primaryID, standbyID string
	target               *backup.Target
	relocation           relocation
	// syncer is nil while there is no replayed cluster.
	syncer   *syncer
	stalls   *backup.StallReporter
	reporter *reporter
	losses   backup.LossWatch
	users    usersHandover
	// unusableCount counts how often the archive was unusable after a take-over. See isStuck.
	unusableCount int
	// takeOver holds the options of TakeOver, if TakeOver itself is running this follower.
	takeOver TakeOverOptions
	// claimed is true after that TakeOver has claimed the location. It then fails if the location is taken back.
	claimed bool
	// isWithoutArchive is true once a take-over has asked this follower to finish, whoever owns the location.
	isWithoutArchive bool
	// intactRecords holds the usable records after a take-over has rolled back to an earlier cut. Otherwise it is nil.
	intactRecords []*backup.Record
	// warned is true once the user has been warned that the archive cannot freeze the primary.
	warned bool
}

// Run follows until ctx ends, or until the standby has taken over and is serving. It waits out failures of the location
// and of the standby. It returns an error if another process has opened the standby, another follower has started, or
// the archive is damaged at a take-over.
func (f *Follower) Run(ctx context.Context) error {
	defer f.relocation.close()
	if err := f.begin(ctx); err != nil {
		return err
	}
	f.users.updateFromLocation(ctx, f.Repository, f.primaryID)
	if !f.target.IsComplete {
		if f.users.isTakeOver {
			f.Logf("No follower runs, so this command reads the archive. That takes about as long as a restore")
		}
		f.users.advise(ctx, f.Repository, f.Logf)
		if err := f.follow(ctx); err != nil {
			return err
		}
	}
	return f.openWithRights(ctx)
}

// identify sets the IDs of both clusters, and returns the standby's state.
func (f *Follower) identify(ctx context.Context) (standbyState, error) {
	s, m, err := readStandby(ctx, f.Standby)
	f.primaryID = s.primary
	if err != nil {
		return s, err
	}
	f.standbyID = m.ClusterID
	f.users.standby, f.users.standbyMap, f.users.credentials = f.Standby, m, f.Credentials
	return s, nil
}

// begin finds the primary, and closes the standby for it.
func (f *Follower) begin(ctx context.Context) error {
	state, err := f.identify(ctx)
	if err != nil {
		return err
	}
	if f.primaryID == "" {
		f.primaryID, err = f.choosePrimary(ctx)
	} else {
		var o repository.Ownership
		if o, err = f.ownership(ctx); f.isClaimed(o) {
			f.users.claimed = o.Users
		}
	}
	if state.finishing && !f.takeOver.AcceptLoss {
		return errCannotFinish
	}
	if err != nil {
		return WithTakeOverAdvice(err)
	}
	f.reporter = &reporter{source: f.Repository.String(), wake: make(chan struct{}, 1), progress: sendProgress{cut: state.cut}}
	return f.closeStandby(ctx)
}

// closeStandby closes the standby, and fences off earlier followers.
func (f *Follower) closeStandby(ctx context.Context) (err error) {
	f.target, err = backup.CloseTarget(ctx, f.Standby, backup.StandbyPrefix+f.primaryID, flotillav1.Closure_FOLLOW, clockAtStart)
	return err
}

// choosePrimary returns the cluster that a new standby is going to follow.
func (f *Follower) choosePrimary(ctx context.Context) (string, error) {
	owner, err := f.Repository.Owner(ctx)
	switch {
	case err != nil:
		return "", err
	case owner == "":
		return "", fmt.Errorf("no cluster archives to %s: run flotilla backup archive at the primary first", f.Repository)
	case owner == f.standbyID:
		return "", fmt.Errorf("%s belongs to this cluster, so it cannot follow it: name the standby with --server", f.Repository)
	}
	// Do not close the cluster for records of a later release. The follower waits out other failures.
	if _, err := backup.LastRecord(ctx, f.Repository, owner); backup.IsPermanent(err) {
		return "", err
	}
	return owner, nil
}

// ownership returns the ownership of the location. It fails unless the owner is the primary or the standby.
func (f *Follower) ownership(ctx context.Context) (repository.Ownership, error) {
	o, err := f.Repository.Ownership(ctx)
	if err != nil || o.ID == f.primaryID || o.ID == f.standbyID {
		return o, err
	}
	mention, err := backup.LastMention(ctx, f.Repository, f.primaryID)
	switch {
	case err != nil:
		return o, err
	case mention.ID == "":
		return o, fmt.Errorf("%s has %w of cluster %s", f.Repository, backup.ErrNoArchive, f.primaryID)
	}
	return o, fmt.Errorf("%w: this standby follows cluster %s, but cluster %s has taken %s over. "+
		"Only an empty cluster can follow that one", backup.ErrOtherCluster, f.primaryID, o.ID, f.Repository)
}

// isClaimed reports whether a take-over has given the location to the standby.
func (f *Follower) isClaimed(o repository.Ownership) bool {
	return o.ID == f.standbyID && o.Replaces == f.primaryID
}

// follow runs the follower and its reporter. It returns nil when a take-over has completed the standby.
func (f *Follower) follow(ctx context.Context) error {
	ctx, stop := context.WithCancelCause(ctx)
	var reporting sync.WaitGroup
	defer reporting.Wait()
	defer stop(nil)
	defer f.dropReplayed()
	f.stalls = &backup.StallReporter{Report: f.logStall}
	readCtx, stopReading := context.WithCancel(ctx)
	defer stopReading()
	onFinishRequest := func() {
		// If this follower runs inside a take-over, it ignores the request to finish. That request comes from an
		// earlier take-over, and the current one has found the archive again.
		if !f.takeOver.AcceptLoss {
			stopReading()
		}
	}
	reporting.Go(func() { stop(f.reporter.run(ctx, f.target, onFinishRequest)) })
	err := f.followArchive(readCtx)
	if err != nil && readCtx.Err() != nil && ctx.Err() == nil {
		return f.finishFromReplayed(ctx)
	}
	return err
}

// followArchive calls f.turn until the standby is complete.
func (f *Follower) followArchive(ctx context.Context) error {
	for {
		f.findNewLocation(ctx)
		complete, err := f.turn(ctx)
		if f.takeOver.AcceptLoss && f.intactRecords == nil && isUnusable(err) {
			if err = f.goBack(ctx); err == nil {
				continue
			}
		}
		if errors.Is(err, backup.ErrGap) {
			f.giveUpReplayed(ctx)
		}
		pause := backup.PollInterval
		switch {
		case complete:
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case backup.IsPermanent(err), f.takeOver.AcceptLoss && errors.Is(err, backup.ErrNoArchive):
			return err
		case f.isStuck(ctx, err):
			return fmt.Errorf("the primary's archive has ended, and cannot be used to its end: %w. "+
				"With --accept-loss, flotilla take-over goes back to the last time before damaged files", err)
		case err != nil:
			f.stalls.MarkStalled(f, f.withAdvice(err))
			pause = followPause
		default:
			f.stalls.MarkResumed(f)
			if f.syncer.replayed.IsBehind() {
				pause = 0
			}
		}
		if tick.Sleep(ctx, pause) != nil {
			return context.Cause(ctx)
		}
	}
}

// isUnusable reports whether an error may mean that the archive is damaged.
func isUnusable(err error) bool { return errors.Is(err, backup.ErrGap) || backup.IsDamage(err) }

// goBackMax is how much of the standby's own copy a take-over may discard because of damaged files, unless the operator
// has set TakeOverOptions.AllowRollback.
const goBackMax = time.Minute

// goBack rolls back to the latest cut that needs no damaged file. If that loses writes, it first records the loss at
// the location, so that a repeated take-over reports it too.
func (f *Follower) goBack(ctx context.Context) error {
	f.dropReplayed()
	intact, hasLostRecords, err := backup.IntactRecords(ctx, f.Repository, f.primaryID, func(name string, cause error) {
		f.Logf("WARNING: record %s cannot be used: %v", name, cause)
	})
	if err != nil {
		return err
	}
	last := intact[len(intact)-1]
	standbyCut := f.reporter.current().cut
	intactUntil := last.Time().UnixMilli()
	standbyLead := time.Duration(standbyCut-last.Cut) * time.Millisecond
	isLeadUnexplained := standbyLead > 0 && !hasLostRecords
	if (standbyLead > goBackMax || isLeadUnexplained) && !f.takeOver.AllowRollback {
		return backup.Final(fmt.Errorf("the archive is intact only until %s, and the standby has the only copy of the "+
			"writes until %s. Add --ignore-archive to keep them, although the last transactions may be incomplete. "+
			"The help describes the alternative",
			backup.TimeText(intactUntil), backup.TimeText(standbyCut)))
	}
	if standbyLead > 0 {
		f.Logf("WARNING: to have only complete transactions, the standby discards the writes of its last %v", standbyLead)
	}
	if hasLostRecords || standbyLead > 0 {
		f.Logf("WARNING: the end of the archive is damaged, so the take-over goes back to %s", backup.TimeText(intactUntil))
		if err := f.amendClaim(ctx, func(o *repository.Ownership) { o.LostAfter = intactUntil }); err != nil {
			return err
		}
	}
	f.intactRecords = intact
	return nil
}

// isStuck reports whether the archive is unusable for the second time since the take-over. A new replayed cluster may
// get past the first failure. After the second, waiting is pointless, because no more records will arrive.
func (f *Follower) isStuck(ctx context.Context, err error) bool {
	if !isUnusable(err) {
		return false
	}
	if owner, err := f.Repository.Owner(ctx); err == nil && owner == f.standbyID {
		f.unusableCount++
	}
	return f.unusableCount > 1
}

// withAdvice says what the operator can do about an error for which the follower waits.
func (f *Follower) withAdvice(err error) error {
	if errors.Is(err, backup.ErrNoArchive) {
		err = fmt.Errorf("%w: check that flotilla backup archive runs at the primary", err)
	}
	return WithTakeOverAdvice(err)
}

func (f *Follower) logStall(reason error, waited time.Duration) {
	if reason == nil {
		f.Logf("The follower goes on after %v", waited.Round(time.Second))
		return
	}
	f.Logf("The follower waits, and goes on as soon as it can: %v", reason)
}

// giveUpReplayed drops a replayed cluster that cannot continue. It may be impossible to build another one, so
// giveUpReplayed first tries to complete the standby's transactions.
func (f *Follower) giveUpReplayed(ctx context.Context) {
	if s := f.syncer; s != nil && !s.replayed.IsTorn() && s.settle() == nil && s.collectChanges(ctx) == nil {
		// A failure is harmless, because the next replayed cluster compares all shards.
		_ = s.send(ctx, nil)
	}
	f.dropReplayed()
}

func (f *Follower) dropReplayed() {
	if s := f.syncer; s != nil {
		s.endComparison()
		_ = s.replayed.Close()
		f.syncer = nil
	}
}

func (f *Follower) stage(name string) (backup.Progress, func()) {
	if f.BeginStage == nil {
		return nil, func() {}
	}
	return f.BeginStage(name)
}

// turn brings the standby up to date once. complete is true if the standby can be opened.
func (f *Follower) turn(ctx context.Context) (complete bool, err error) {
	if f.syncer == nil {
		if err := f.load(ctx); err != nil || f.target.IsComplete {
			return err == nil, err
		}
	}
	s := f.syncer
	f.handleDamage()
	if f.intactRecords != nil || s.settled {
		err := f.finishClaimed(ctx)
		return err == nil, err
	}
	// Read the ownership before the records, so that no record from before the take-over is missed.
	o, err := f.ownership(ctx)
	if err != nil {
		return false, err
	}
	isClaimed := f.isClaimed(o)
	if f.claimed && !isClaimed {
		return false, backup.Final(errTakenBack)
	}
	advanced, err := s.replayed.CatchUp(ctx, isClaimed)
	f.users.update(ctx, f.Repository, s.replayed.Last)
	if err != nil {
		return false, err
	}
	if isClaimed && !s.replayed.IsBehind() {
		err := f.finishClaimed(ctx)
		return err == nil, err
	}
	if f.reporter.current().last != s.replayed.Last || advanced || len(s.unsentNames)+len(s.dirtySlices) > 0 {
		if err := f.send(ctx, nil); err != nil {
			return false, err
		}
	}
	f.users.advise(ctx, f.Repository, f.Logf)
	if shard, differs := s.compare(ctx); differs {
		f.Logf("WARNING: shard %d of the standby differs from the archive, and is written again", shard)
	}
	if s.replayed.Last.CannotFreeze && !f.warned {
		f.warned = true
		f.Logf("WARNING: after a take-over, the primary's archive could not freeze the primary. " +
			"Give its user the rights of flotilla backup restore")
	}
	if time.Since(s.versionsRaisedAt) > raiseVersionsEvery {
		return false, s.raiseVersions(ctx)
	}
	return false, nil
}

// rebuild returns a new replayed cluster of the primary.
func (f *Follower) rebuild(ctx context.Context) (*backup.ReplayedCluster, error) {
	progress, end := f.stage("read")
	defer end()
	if f.intactRecords != nil {
		return backup.OpenReplayedClusterFrom(ctx, f.Repository, f.primaryID, backup.Listing{Records: f.intactRecords}, f.TempDir, progress)
	}
	listing, err := backup.ListForLatest(ctx, f.Repository, f.primaryID)
	if err != nil {
		return nil, err
	}
	// The location may have lost its last records, or may have been restored from an old copy.
	if primaryRecords, standbyCut := backup.RecordsOf(f.primaryID, listing.Records), f.reporter.current().cut; len(primaryRecords) > 0 && primaryRecords[len(primaryRecords)-1].Cut < standbyCut {
		return nil, backup.AsGap(fmt.Errorf("it ends at %s, but the standby already has the writes until %s, and keeps them",
			backup.TimeText(primaryRecords[len(primaryRecords)-1].Cut), backup.TimeText(standbyCut)))
	}
	return backup.OpenReplayedClusterFrom(ctx, f.Repository, f.primaryID, listing, f.TempDir, progress)
}

// load rebuilds the primary, and writes the slices that the standby does not have. If goBack has rolled the follower
// back, load leaves the writing to Follower.finish.
func (f *Follower) load(ctx context.Context) error {
	m, err := f.rebuild(ctx)
	if err != nil {
		return err
	}
	f.losses.Check(m, f.Logf)
	f.users.update(ctx, f.Repository, m.Last)
	f.syncer = newSyncer(f.target, f.target.Sharding(), m)
	if err = f.syncer.collectChanges(ctx); err == nil {
		err = f.syncer.raiseVersions(ctx)
	}
	if err == nil {
		// An earlier follower may have completed the standby before it was fenced off.
		err = f.target.UpdateIsComplete(ctx)
	}
	if f.target.IsComplete {
		return nil
	}
	if err == nil && f.intactRecords != nil {
		err = f.syncer.updateClockReached(ctx, f.reporter.current().clockLimit)
	}
	if err != nil {
		f.dropReplayed()
	}
	if err != nil || f.intactRecords != nil {
		return err
	}
	progress, end := f.stage("written")
	err = f.send(ctx, progress)
	end()
	if err == nil {
		f.Logf("The standby has cluster %s as of %s, and follows it", f.primaryID, backup.TimeText(m.Last.Time().UnixMilli()))
	}
	return err
}

// send sends the replayed cluster's changes to the standby, and then lets the standby's clock advance. The clock stays
// where it is while a comparison holds changes back.
func (f *Follower) send(ctx context.Context, progress backup.Progress) error {
	s := f.syncer
	if err := s.collectChanges(ctx); err != nil {
		return err
	}
	if err := s.send(ctx, progress); err != nil {
		return err
	}
	sentSoFar := sendProgress{last: s.replayed.Last, token: s.LastToken()}
	if s.comparison == nil {
		sentSoFar.clockLimit = s.replayedTime - backup.ClockMargin.Milliseconds()
	}
	if len(s.unsentNames) == 0 {
		sentSoFar.cut = s.replayed.Last.Cut
	}
	f.reporter.update(sentSoFar)
	return nil
}
