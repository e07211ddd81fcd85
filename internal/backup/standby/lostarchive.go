package standby

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
)

// A standby cluster copies its primary through the primary's archive, a continuous backup at a location (a directory or
// bucket). The follower is the process that applies it. This file has the take-over, the standby's promotion, for the case
// that the archive is lost too.

// meansArchiveLost reports whether an error may mean that the archive no longer exists.
func meansArchiveLost(err error) bool {
	return errors.Is(err, backup.ErrNoArchive) || errors.Is(err, backup.ErrNoLocation) || repository.IsUnreachable(err)
}

// WithTakeOverAdvice adds advice on how to open a standby, if the error may mean that its archive is lost.
func WithTakeOverAdvice(err error) error {
	if !meansArchiveLost(err) || errors.Is(err, errTakeOverAdvice) {
		return err
	}
	return fmt.Errorf("%w. If both the primary and its archive are lost, %w", err, errTakeOverAdvice)
}

// errTakeOverAdvice is an error so that it is added only once, although a take-over may run a follower.
var errTakeOverAdvice = errors.New("flotilla take-over --accept-loss opens a standby with the keys that it has")

// checkArchiveLost returns an error if the archive probably still exists, and the operator has made a mistake. A
// take-over without the archive would then lose writes needlessly, and leave the old primary running.
func (f *Follower) checkArchiveLost(ctx context.Context, state standbyState, failure error) error {
	const advice = "To open the standby without the archive, add --ignore-archive"
	if errors.Is(failure, backup.ErrOtherCluster) {
		return failure
	}
	if !meansArchiveLost(failure) {
		return fmt.Errorf("%w. %s", failure, advice)
	}
	if errors.Is(failure, backup.ErrNoLocation) && state.source != "" {
		return fmt.Errorf("this standby follows %s: name that location, with its endpoint. %s", state.source, advice)
	}
	if state.reportedAt-state.reachedTime < followerDeadAfter.Milliseconds() {
		if advances, _ := awaitNewRecord(ctx, f.Standby, state, followerDeadAfter); advances {
			return fmt.Errorf("%w. But the follower still receives new records: name the location that it reads", failure)
		}
	}
	namedLocation, err := repository.LocationName(f.takeOver.Archive.Name)
	// err is set if the operator has named no location.
	if err != nil || state.source == "" || namedLocation == state.source {
		return nil
	}
	if filepath.IsAbs(state.source) {
		// Machines may mount the same directory under different names, so check whether the follower's path still
		// exists.
		repo, err := backup.Location{Name: state.source, Options: f.takeOver.Archive.Options}.Open(ctx)
		if meansArchiveLost(err) {
			return nil
		}
		if err == nil {
			defer repo.Close()
		}
	}
	return fmt.Errorf("%w. This standby follows %s: name that location", failure, state.source)
}

// takeOverWithoutArchive opens the standby with what it has. If the follower still runs, it completes the last
// transactions from its replayed cluster. f.Repository may be nil.
func (f *Follower) takeOverWithoutArchive(ctx context.Context) (r TakeOverResult, err error) {
	state, _, err := readStandby(ctx, f.Standby)
	if err != nil {
		return r, err
	}
	complete, err := wasCompleted(ctx, f.Standby, f.primaryID)
	if err != nil {
		return r, err
	}
	if !complete && !state.hasFullCopy {
		return r, errors.New("the standby has no complete copy of the primary, so it cannot take over without the " +
			"archive. If the follower is still writing, leave it running and try again")
	}
	if state.primary != "" {
		r.Last = &backup.Record{ClusterID: f.primaryID, Cut: state.time()}
	}
	defer func() {
		err = backup.IfInterrupted(ctx, err, "the standby may open at any time: run flotilla take-over again")
	}()
	isOpen := state.primary == ""
	f.users.updateFromLocation(ctx, f.Repository, f.primaryID)
	if !complete {
		if err := f.announceUsersChoice(ctx, state); err != nil {
			return r, err
		}
	}
	// If state.source is empty, the groups or the follower are too old to understand a request to finish.
	if !complete && state.source != "" {
		isOpen, err = f.askFollowerToFinish(ctx)
	}
	if err == nil && !isOpen {
		if r.Warnings, err = f.openAsItIs(ctx); err != nil {
			return r, err
		}
	}
	if err == nil {
		complete, err = wasCompleted(ctx, f.Standby, f.primaryID)
	}
	switch {
	case refusals.Of(err) == refusals.Denied:
		// The same calls were allowed a moment ago, and installing the rights is the follower's last step before it opens.
		r.Warnings = append(r.Warnings, fmt.Sprintf("the follower has installed the primary's rights, which lock you out (%v). "+
			"It opens the cluster by itself: check that with flotilla status, as a user of the primary", err))
	case err != nil:
		return r, err
	case !complete:
		return r, errAbandoned
	}
	if claimErr := f.claimIfReachable(ctx); errors.Is(claimErr, backup.ErrOtherCluster) {
		r.Warnings = append(r.Warnings, fmt.Sprintf("another successor may be taking writes, so switch it off (%v)", claimErr))
	} else if claimErr != nil {
		r.Warnings = append(r.Warnings, "without the archive's location, this command cannot stop the old primary. "+
			switchOffAdvice+". If the location comes back, run this command again with it")
	}
	return r, nil
}

// claimIfReachable is tryToClaim for a location that may be lost. f.Repository may be nil.
func (f *Follower) claimIfReachable(ctx context.Context) error {
	if f.Repository == nil {
		return backup.ErrNoLocation
	}
	ctx, cancel := context.WithTimeout(ctx, lastTryTimeout)
	defer cancel()
	return f.tryToClaim(ctx)
}

// announceUsersChoice adds the users, and claims the location early if the follower must not apply its default for the users.
func (f *Follower) announceUsersChoice(ctx context.Context, state standbyState) error {
	installsByDefault := state.hasFollower() && len(f.takeOver.Archive.Options.Key) > 0
	// If only the follower still knows the users, it opens the standby or leaves it closed. Then openAsItIs checks it.
	leavesToFollower := installsByDefault || (state.hasFollower() && !f.users.mayHaveOldFollower())
	if f.users.record != nil || !leavesToFollower {
		if err := f.users.addUsers(ctx, f.Repository, f.primaryID); err != nil {
			return err
		}
	}
	if f.users.choice() == "" {
		return nil
	}
	err := f.claimIfReachable(ctx)
	if err != nil && installsByDefault && f.takeOver.Users == repository.SkipUsers && f.keepsReporting(ctx) {
		return fmt.Errorf("nothing was changed: without the location, --no-users cannot reach the follower (%w). "+
			"Leave the flag out, or stop flotilla follow first", err)
	}
	return nil
}

// keepsReporting reports whether a follower may be running. One recent report proves nothing, because a take-over that has
// just been refused leaves one too.
func (f *Follower) keepsReporting(ctx context.Context) bool {
	if tick.Sleep(ctx, followerDeadAfter) != nil {
		return true
	}
	state, _, err := readStandby(ctx, f.Standby)
	return err != nil || state.hasFollower()
}

// askFollowerToFinish signals the follower through the standby's groups, and then calls awaitFollower.
func (f *Follower) askFollowerToFinish(ctx context.Context) (isOpen bool, err error) {
	l, m, err := backup.NewCloser(ctx, backup.StandbyPrefix+f.primaryID, f.Standby)
	if err != nil {
		return false, err
	}
	err = backup.EachDataGroup(m, func(id raft.GroupID) error {
		_, err := l.Step(ctx, id, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_HOLD,
			LagMs: backup.UnknownLag.Milliseconds(), Standby: &flotillav1.StandbyReport{Finish: true}})
		if errors.Is(err, backup.ErrRefused) {
			// The group is new, or the follower has already opened it.
			return nil
		}
		return err
	})
	if err != nil {
		return false, err
	}
	return f.awaitFollower(ctx)
}

// openAsItIs opens the standby without a replayed cluster, and says what may be wrong with its keys.
func (f *Follower) openAsItIs(ctx context.Context) (warnings []string, err error) {
	if err := f.closeStandby(ctx); err != nil {
		return nil, err
	}
	if !f.target.IsComplete {
		if warnings, err = f.finishAsItIs(ctx); err != nil {
			return nil, err
		}
	}
	if err := f.users.install(ctx, f.Repository, f.Logf); err != nil {
		return nil, err
	}
	return warnings, f.target.Open(ctx)
}

// finishAsItIs does what it can of the work of a follower that has not completed the standby.
func (f *Follower) finishAsItIs(ctx context.Context) (warnings []string, err error) {
	// Read the state again, now that no follower can change it.
	state, _, err := readStandby(ctx, f.Standby)
	if err != nil {
		return nil, err
	}
	if !state.hasFullCopy {
		return nil, errAbandoned
	}
	warnings = append(warnings, "no follower could finish the copy, so transactions of its last seconds may be incomplete")
	if state.rewriting {
		warnings = append(warnings, "the follower stopped while it rewrote shards, so older keys may be missing too")
	}
	return warnings, f.raiseRevisions(ctx)
}
