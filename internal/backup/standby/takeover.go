package standby

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/backup/rights"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// A take-over promotes a standby cluster. The follower is the process that feeds the standby from the primary's archive, a
// series of increments (records) at a location (a directory or bucket). Unless the operator accepts a loss, the take-over
// waits for a record that shows the primary frozen (refusing clients). It claims the location, which makes the standby its
// owner. The follower then writes the last changes, and opens the standby to clients.

// freezeTimeout is how long a take-over waits for the archive to show that the primary is frozen.
const freezeTimeout = 30 * time.Second

// followerDeadAfter is how long a follower may be silent before a take-over does the follower's work itself.
const followerDeadAfter = 3 * reportEvery

// ErrNotFrozen means that a take-over could lose writes.
var ErrNotFrozen = errors.New("the archive does not show that the primary is frozen")

// TakeOverOptions are the options of TakeOver.
type TakeOverOptions struct {
	// Archive is the location of the primary's archive. The default is the directory that the follower has read.
	Archive backup.Location
	// AcceptLoss takes over from a primary that is not frozen, even if the archive is damaged or lost.
	AcceptLoss bool
	// AllowRollback, with AcceptLoss, rolls back to before damaged files even if that discards many of the standby's writes.
	AllowRollback bool
	// IgnoreArchive, with AcceptLoss, opens the standby with what it has.
	IgnoreArchive bool
	// Users says whether the standby gets the primary's users. By default it does if the archive is encrypted.
	// Only with SkipUsers does it open less protected than the primary.
	Users repository.UsersChoice
}

// TakeOverResult says what a take-over has achieved.
type TakeOverResult struct {
	// Last is the last record that the standby is known to have. Later writes are lost, unless Last.Frozen is true. If
	// the record itself is not available, only ClusterID and Cut are set. Last is nil if an earlier take-over has
	// opened the standby without the archive.
	Last *backup.Record
	// SawFreeze is true if the primary was still frozen when this run claimed the location.
	SawFreeze bool
	// Warnings are sentences for the operator.
	Warnings []string
	// Rights says which of the primary's rights the cluster has; see LogRights.
	Rights rights.Result
}

// TakeOver makes the standby replace its primary, and returns when the standby is serving. It claims the archive's location
// (its directory or bucket) for the standby, which tells the follower to apply the last records and open the standby.
// Without AcceptLoss, it changes nothing until the archive shows that the primary is frozen: closed to clients. If no
// follower is running, TakeOver does the follower's work itself. It sets f.Repository, and is safe to repeat.
func (f *Follower) TakeOver(ctx context.Context, o TakeOverOptions) (r TakeOverResult, err error) {
	f.takeOver = o
	f.users.isTakeOver, f.users.ordered = true, o.Users
	state, err := f.identify(ctx)
	if err != nil {
		return r, err
	}
	f.Repository, err = o.Archive.OrDirectory(state.source).Open(ctx)
	if err == nil {
		defer f.Repository.Close()
	}
	if r, err = f.open(ctx, state, err); err != nil {
		return r, err
	}
	if r.Rights, err = f.users.complete(ctx, f.Repository, f.primaryID, state.primary == "" /* wasOpen */); err != nil {
		return r, err
	}
	if warning := backup.InheritNotifications(ctx, f.Standby, f.users.record); warning != "" {
		r.Warnings = append(r.Warnings, warning)
	}
	if r.Rights.Summary() != "" {
		// The error is ignored, because only a later take-over with --users needs this.
		_ = f.amendClaim(ctx, func(o *repository.Ownership) { o.Users = repository.UsersInstalled })
	}
	return r, nil
}

// open makes the standby serve, with or without the archive. locationErr says why f.Repository is nil, if it is.
func (f *Follower) open(ctx context.Context, state standbyState, locationErr error) (r TakeOverResult, err error) {
	o, err := f.takeOver, locationErr
	switch {
	case f.primaryID == "" && err != nil:
		return r, fmt.Errorf("this cluster is not a standby, or has taken over already (%w)", err)
	case f.primaryID == "":
		return f.repeatTakeOver(ctx)
	case o.AcceptLoss && o.IgnoreArchive:
		return f.takeOverWithoutArchive(ctx)
	case err == nil:
		if r, err = f.takeOverFromArchive(ctx, state); !errors.Is(err, backup.ErrNoArchive) && !errors.As(err, new(unreadableError)) {
			return r, err
		}
	}
	if !o.AcceptLoss || ctx.Err() != nil {
		return r, WithTakeOverAdvice(err)
	}
	if err := f.checkArchiveLost(ctx, state, err); err != nil {
		return r, err
	}
	f.Logf("The take-over goes on without the archive: %v", err)
	return f.takeOverWithoutArchive(ctx)
}

// unreadableError means that a take-over could not read the location, and has changed nothing.
type unreadableError struct{ error }

// Unwrap returns the cause.
func (e unreadableError) Unwrap() error { return e.error }

// takeOverFromArchive claims the location, and lets the standby apply the last records.
func (f *Follower) takeOverFromArchive(ctx context.Context, state standbyState) (TakeOverResult, error) {
	if err := f.checkRebuildable(ctx, state); err != nil {
		return TakeOverResult{}, err
	}
	lastBeforeClaim, err := f.claim(ctx)
	if err != nil {
		return TakeOverResult{}, err
	}
	f.claimed = true
	defer func() { f.claimed = false }()
	if err := f.awaitOpening(ctx); err != nil {
		return TakeOverResult{}, f.withClaimAdvice(err)
	}
	return f.checkAndBuildResult(ctx, lastBeforeClaim)
}

// checkRebuildable refuses a planned take-over that has to read an archive with a gap. After a claim, the primary could
// neither close the gap nor serve again.
func (f *Follower) checkRebuildable(ctx context.Context, state standbyState) error {
	if f.takeOver.AcceptLoss || state.hasFollower() {
		return nil
	}
	// The later steps report all other trouble with the location.
	if owner, _ := f.Repository.Owner(ctx); owner != f.primaryID {
		return nil
	}
	listing, _ := backup.ListRecords(ctx, f.Repository)
	problem := listing.CheckLatest(f.primaryID)
	if records := backup.RecordsOf(f.primaryID, listing.Records); problem == nil && len(backup.Restorable(records)) < len(records) {
		problem = backup.ErrGap
	}
	if problem != nil {
		return fmt.Errorf("nothing was changed: %w, and no follower runs. Run flotilla backup create at the primary, "+
			"or use --accept-loss if the primary is lost", problem)
	}
	return nil
}

// repeatTakeOver handles a cluster that is open. It may have taken over before, with or without the location.
func (f *Follower) repeatTakeOver(ctx context.Context) (TakeOverResult, error) {
	m, err := f.Standby.Map(ctx)
	if err == nil {
		err = backup.ClaimLate(ctx, f.Standby, m, f.Repository, f.takeOver.AcceptLoss)
	}
	if err != nil {
		return TakeOverResult{}, err
	}
	current, err := f.Repository.Ownership(ctx)
	if err != nil {
		return TakeOverResult{}, err
	}
	if current.ID != f.standbyID || current.Replaces == "" || current.TakenBack {
		return TakeOverResult{}, errors.New("this cluster is not a standby: name one with --server, or run flotilla follow first")
	}
	f.primaryID = current.Replaces
	f.users.claimed = current.Users
	return f.checkAndBuildResult(ctx, nil /* lastBeforeClaim */)
}

// checkAndBuildResult checks a standby that has opened after a claim, and builds the result. lastBeforeClaim is the
// last record before the claim, or nil if that is unknown.
func (f *Follower) checkAndBuildResult(ctx context.Context, lastBeforeClaim *backup.Record) (r TakeOverResult, err error) {
	complete, err := wasCompleted(ctx, f.Standby, f.primaryID)
	if err == nil && !complete {
		// A cluster that has stored records of its own is in use, and must not be marked as abandoned.
		if _, err := backup.LastRecord(ctx, f.Repository, f.standbyID); errors.Is(err, backup.ErrNoArchive) {
			// The error is ignored. If the flag Abandoned is not stored, taking the location back needs --accept-loss.
			_ = f.amendClaim(ctx, func(o *repository.Ownership) { o.Abandoned = true })
		}
		return r, fmt.Errorf("%w. %s is claimed for it. If the primary still exists, give the location back with "+
			"flotilla backup create --take-over there. Otherwise restore its archive", errAbandoned, f.Repository)
	}
	if err == nil {
		r.Last, err = f.lastRecordReached(ctx, lastBeforeClaim)
	}
	if err != nil {
		return r, f.withClaimAdvice(err)
	}
	r.SawFreeze = lastBeforeClaim != nil && !f.takeOver.AcceptLoss
	if r.Last != nil && r.Last.CannotFreeze && !r.Last.Frozen {
		r.Warnings = append(r.Warnings, "the old primary's archive lacks the rights to freeze it. "+switchOffAdvice)
	}
	return r, nil
}

const switchOffAdvice = "Switch the old primary off, or both clusters take writes"

var errAbandoned = errors.New("the standby was abandoned, so this cluster does not have the keys of the primary")

// lastRecordReached returns the last record that the standby is known to have. lastBeforeClaim is the last record
// before the claim, or nil if it is unknown. It is preferred to the latest record, because the archive may have saved
// another record after the follower finished.
func (f *Follower) lastRecordReached(ctx context.Context, lastBeforeClaim *backup.Record) (*backup.Record, error) {
	claim, err := f.Repository.Ownership(ctx)
	switch {
	case err != nil || claim.SkippedArchiveEnd:
		return nil, err
	case claim.LostAfter != 0:
		return &backup.Record{ClusterID: f.primaryID, Cut: claim.LostAfter}, nil
	}
	last, err := backup.LastRecord(ctx, f.Repository, f.primaryID)
	if err != nil || lastBeforeClaim == nil {
		return last, err
	}
	lastBeforeClaim.Frozen = lastBeforeClaim.Frozen && last.Frozen
	return lastBeforeClaim, nil
}

// withClaimAdvice adds advice to an error that occurred after the location was claimed.
func (f *Follower) withClaimAdvice(err error) error {
	if errors.Is(err, errTakenBack) || errors.Is(err, backup.ErrNoArchive) {
		return err
	}
	return fmt.Errorf("%w. %s is claimed for the standby, which may open at any time: run flotilla take-over again",
		err, f.Repository)
}

// wasCompleted reports whether a cluster was a standby of primary, and has been marked as complete.
func wasCompleted(ctx context.Context, cluster backup.Cluster, primary string) (bool, error) {
	l, m, err := backup.NewCloser(ctx, backup.StandbyPrefix+primary, cluster)
	if err != nil {
		return false, err
	}
	// Open groups refuse this step, but report whether they were restored. One such group is enough, because others may
	// have been added since.
	var complete atomic.Bool
	err = backup.EachDataGroup(m, func(id raft.GroupID) error {
		response, err := l.Step(ctx, id, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_HOLD, LagMs: backup.UnknownLag.Milliseconds()})
		if response.GetRestored() {
			complete.Store(true)
		}
		if errors.Is(err, backup.ErrRefused) {
			return nil
		}
		return err
	})
	return complete.Load(), err
}

// claim takes the location from the primary. That ends its archive, and tells the follower to finish. It returns the
// last record before that, or nil if an earlier run has claimed the location.
func (f *Follower) claim(ctx context.Context) (*backup.Record, error) {
	for attempt := 1; ; attempt++ {
		// Read the ownership before verifying the freeze; see thaw.go.
		current, err := f.ownership(ctx)
		if err != nil {
			return nil, unreadableError{err}
		}
		last, err := backup.LastRecord(ctx, f.Repository, f.primaryID)
		if err != nil {
			return nil, unreadableError{err}
		}
		if f.isClaimed(current) {
			return nil, f.renewClaim(ctx, current)
		}
		if err := f.checkStillFollows(ctx); err != nil {
			return nil, err
		}
		claim := repository.Ownership{ID: f.standbyID, Replaces: f.primaryID}
		if !f.takeOver.AcceptLoss {
			// Refuse before the wait, so that an operator can find out what is needed without freezing the primary.
			if err := f.users.check(ctx, f.Repository, f.primaryID); err != nil {
				return nil, err
			}
			if current.ExportedTo != "" {
				return nil, fmt.Errorf("the primary was exported to %s, which may have newer writes. "+
					"If that Redis is not in use, add --accept-loss", current.ExportedTo)
			}
			if last, err = awaitFreeze(ctx, f.Repository, last); err != nil {
				return nil, err
			}
			if last.Freeze != "" && last.Freeze != protocol.Frozen {
				// The primary was replaced or exported through another location.
				return nil, fmt.Errorf("the primary is %s. If that successor is not in use, add --accept-loss",
					protocol.FreezeText(last.Freeze))
			}
			claim.FrozenAt = last.Cut
		}
		if err := f.users.addUsers(ctx, f.Repository, f.primaryID); err != nil {
			return nil, err
		}
		claim.Users = f.users.choice()
		switch err := f.Repository.SwapOwnership(ctx, current, claim); {
		case err == nil:
			return last, nil
		case !errors.Is(err, repository.ErrInUse) || attempt == backup.SwapAttemptsMax:
			return nil, fmt.Errorf("%w. The claim of %s may have succeeded: run flotilla take-over again. "+
				"If nothing can be written there, add --accept-loss and --ignore-archive", err, f.Repository)
		}
	}
}

// checkStillFollows refuses a new claim for a standby that is complete, because it can apply no further records.
func (f *Follower) checkStillFollows(ctx context.Context) error {
	l, m, err := backup.NewCloser(ctx, backup.StandbyPrefix+f.primaryID, f.Standby)
	if err != nil {
		return err
	}
	switch isComplete, err := l.StepAll(ctx, m, flotillav1.CloseRequest_CHECK); {
	case isComplete:
		return errors.New("an earlier take-over has completed this standby, so it lacks the primary's later writes. " +
			"To open it as it is, run flotilla take-over with --accept-loss and --ignore-archive")
	case !errors.Is(err, backup.ErrRefused):
		return err
	}
	return nil
}

// renewClaim enters the options of this take-over in the claim of an earlier run.
func (f *Follower) renewClaim(ctx context.Context, claim repository.Ownership) error {
	f.users.claimed = claim.Users
	if err := f.users.addUsers(ctx, f.Repository, f.primaryID); err != nil {
		return err
	}
	return f.amendClaim(ctx, func(o *repository.Ownership) {
		o.Users = f.users.choice()
		if f.takeOver.AcceptLoss {
			// An earlier run may have demanded that nothing is lost, which the follower would wait for.
			o.FrozenAt = 0
		}
	})
}

// awaitFreeze waits for a frozen record that the archive started after this call, and returns it. last is the latest
// record at the time of the call.
//
// Older records prove nothing, because the freeze may have been undone since. The first new record may also have been
// started long ago, so awaitFreeze waits for the second. Separate backups do not count, because a ReplayedCluster may
// skip them.
func awaitFreeze(ctx context.Context, repo *repository.Repository, last *backup.Record) (*backup.Record, error) {
	names, err := repo.Names(ctx)
	if err != nil {
		return nil, err
	}
	recordTail := backup.NewTail(repo, last.ClusterID, names)
	reason := "it has stored nothing. Start flotilla backup archive at the primary"
	newRecords := 0
	for began := time.Now(); time.Since(began) < freezeTimeout; {
		records, err := recordTail.Next(ctx, false /* listAll */)
		if err != nil {
			return nil, err
		}
		for _, r := range records {
			// Compare the cuts, because joining old records also produces a new name.
			if r.Archived && r.Cut > last.Cut {
				last = r
				reason = "it stores records too seldom. Run it with --every 1s"
				newRecords++
			}
		}
		if newRecords > 1 && last.Frozen {
			return last, nil
		} else if newRecords > 0 && !last.Frozen {
			reason = "the primary still serves. Run flotilla freeze there"
		}
		if err := tick.Sleep(ctx, backup.PollInterval); err != nil {
			return nil, fmt.Errorf("%w; nothing was changed, because %v yet", err, ErrNotFrozen)
		}
	}
	return nil, fmt.Errorf("%w after %v: %s, or use --accept-loss if the primary is lost",
		ErrNotFrozen, freezeTimeout, reason)
}

// awaitFollower waits until the standby is open, or no follower reports any more.
func (f *Follower) awaitFollower(ctx context.Context) (isOpen bool, err error) {
	lastReport := int64(0)
	heardAt := time.Now()
	hasWarned := false
	for began := heardAt; ; {
		if !hasWarned && time.Since(began) > backup.StallReportAfter {
			hasWarned = true
			f.Logf("The take-over waits for the follower, which has not finished yet: see its output. " +
				"If it fails and is restarted, stop it. If the archive has been lost meanwhile, run this command again")
		}
		closedState, err := backup.FirstClosedState(ctx, f.Standby)
		if err != nil || closedState.GetReason() != flotillav1.Closure_FOLLOW {
			return err == nil, err
		}
		if closedState.GetReported() != lastReport {
			if f.claimed && f.isTakenBack(ctx) {
				return false, errTakenBack
			}
			lastReport = closedState.GetReported()
			heardAt = time.Now()
		}
		if time.Since(heardAt) > followerDeadAfter {
			return false, nil
		}
		if err := tick.Sleep(ctx, backup.PollInterval); err != nil {
			return false, err
		}
	}
}

// isTakenBack reports whether the location is known to belong to the primary.
func (f *Follower) isTakenBack(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, reportEvery)
	defer cancel()
	owner, err := f.Repository.Owner(ctx)
	return err == nil && owner == f.primaryID
}

// awaitOpening waits for the follower to open the standby. If no follower reports, it runs one itself.
func (f *Follower) awaitOpening(ctx context.Context) error {
	if isOpen, err := f.awaitFollower(ctx); isOpen || err != nil {
		return err
	}
	primary := f.primaryID
	err := f.Run(ctx)
	// Run clears f.primaryID if the standby has just opened.
	f.primaryID = primary
	if closedState, checkErr := backup.FirstClosedState(ctx, f.Standby); err != nil && checkErr == nil && closedState == nil {
		// The follower was only slow, and has opened the standby.
		return nil
	}
	return err
}
