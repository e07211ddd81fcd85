package standby

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// This file is the follower's part of a take-over: it writes the last changes to the standby, and opens it to clients. A
// take-over begins with a claim, which makes the standby the owner of the location (the archive's directory or bucket).

// lastTryTimeout is how long a follower tries a location that a take-over could not reach.
const lastTryTimeout = 5 * time.Second

var (
	errCannotFinish = errors.New("a take-over without the archive has begun, and this follower has nothing to add. " +
		"If that command has ended, run it again")
	errTakenBack = errors.New("the primary has taken the location back")
)

// finishClaimed completes a standby for which a take-over has claimed the location.
func (f *Follower) finishClaimed(ctx context.Context) error {
	claim, err := f.ownership(ctx)
	if err != nil {
		return err
	}
	if !f.isClaimed(claim) {
		return backup.AsGap(errTakenBack)
	}
	f.users.claimed = claim.Users
	f.users.updateFromLocation(ctx, f.Repository, f.primaryID)
	return f.finish(ctx, claim.FrozenAt != 0 && f.syncer.replayed.Last.Cut >= claim.FrozenAt)
}

// amendClaim updates the take-over's ownership file at the location.
func (f *Follower) amendClaim(ctx context.Context, change func(*repository.Ownership)) error {
	ctx, cancel := context.WithTimeout(ctx, backup.LocationTimeout)
	defer cancel()
	current, err := f.Repository.Ownership(ctx)
	if err != nil {
		return err
	}
	if !f.isClaimed(current) {
		return errTakenBack
	}
	next := current
	change(&next)
	if next == current {
		return nil
	}
	return f.Repository.SwapOwnership(ctx, current, next)
}

// finishFromReplayed completes the standby after a take-over has decided to continue without the archive. The location
// may still work from this machine, so finishFromReplayed first tries to claim the location, and to read the last
// records.
func (f *Follower) finishFromReplayed(ctx context.Context) error {
	f.isWithoutArchive = true
	attemptCtx, cancel := context.WithTimeout(ctx, lastTryTimeout)
	defer cancel()
	// If this fails, the take-over warns that the old primary may keep running.
	_ = f.tryToClaim(attemptCtx)
	s := f.syncer
	if s == nil {
		return errCannotFinish
	}
	for advanced := !s.settled; advanced; {
		// Errors are ignored, because the take-over has accepted the loss of unreadable records.
		advanced, _ = s.replayed.CatchUp(attemptCtx, true /* listAll */)
	}
	if s.replayed.IsTorn() {
		return errCannotFinish
	}
	f.users.update(attemptCtx, f.Repository, s.replayed.Last)
	f.users.updateFromLocation(attemptCtx, f.Repository, f.primaryID)
	return f.finish(ctx, false /* lossless */)
}

// tryToClaim tries to claim the location during a take-over without the archive. The standby opens even if that fails.
func (f *Follower) tryToClaim(ctx context.Context) error {
	current, err := f.ownership(ctx)
	if err != nil {
		return err
	}
	if f.isClaimed(current) {
		f.users.claimed = current.Users
	}
	if f.isClaimed(current) && current.SkippedArchiveEnd && current.Users == f.users.choice() {
		return nil
	}
	return f.Repository.SwapOwnership(ctx, current,
		repository.Ownership{ID: f.standbyID, Replaces: f.primaryID, SkippedArchiveEnd: true, Users: f.users.choice()})
}

// finish resolves the transactions that were in progress at the last cut, installs the users, and marks the standby as
// complete. lossless is true if the primary accepted no write after that cut. finish is safe to repeat.
func (f *Follower) finish(ctx context.Context, lossless bool) error {
	s := f.syncer
	if err := f.checkStandby(ctx, lossless); err != nil {
		return err
	}
	if err := s.settle(); err != nil {
		return err
	}
	// Sending can take long, so a group may be damaged or recovered meanwhile.
	for isUnsent := true; isUnsent; isUnsent = len(s.dirtySlices) > 0 {
		if err := f.send(ctx, nil); err != nil {
			return err
		}
		if err := f.checkStandby(ctx, lossless); err != nil {
			return err
		}
	}
	if err := s.raiseVersions(ctx); err != nil {
		return err
	}
	if !lossless {
		if err := f.raiseRevisions(ctx); err != nil {
			return err
		}
	}
	// The setting comes first, because the rights may not allow this process to change it. A take-over tries again at its end,
	// and reports a failure then.
	if warning := backup.InheritNotifications(ctx, f.Standby, f.users.record); warning != "" && !f.users.isTakeOver {
		f.Logf("WARNING: %s", warning)
	}
	// A separate follower completes the standby even without the rights, so that a take-over need not repeat its work.
	if err := f.users.install(ctx, f.Repository, f.Logf); backup.IsPermanent(err) {
		return err
	}
	return s.MarkComplete(ctx)
}

// openWithRights opens a complete standby as soon as it has the primary's rights. It also returns if a take-over has
// opened the standby.
func (f *Follower) openWithRights(ctx context.Context) error {
	for hasWaited := false; !f.users.mayOpen; hasWaited = true {
		if !f.isWithoutArchive && f.isTakenBack(ctx) {
			return errTakenBack
		}
		switch err := f.users.install(ctx, f.Repository, f.Logf); {
		case err == nil:
			continue
		case backup.IsPermanent(err):
			return err
		case !hasWaited:
			f.logStall(err, 0 /* waited */)
		}
		if err := tick.Sleep(ctx, followPause); err != nil {
			return err
		}
		switch closedState, err := backup.FirstClosedState(ctx, f.Standby); {
		case refusals.Of(err) == refusals.Denied:
			return fmt.Errorf("the standby is complete, and the primary's rights now lock this command out. flotilla take-over opens it (%w)", err)
		case err == nil && closedState == nil:
			return nil
		}
	}
	return f.target.Open(ctx)
}

// raiseRevisions raises the revisions of all virtual etcds (the key spaces of the etcd port) and compacts their
// histories, as a restore does. Clients may have seen revisions that are now lost, and would silently miss new
// events that reused those numbers. It is safe to repeat.
func (f *Follower) raiseRevisions(ctx context.Context) error {
	w := f.target.Writer(ctx)
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.SetLimit(backup.ChangesAtOnce)
	for shard := range f.target.ShardCount() {
		tasks.Go(func() error { return f.raiseRevisionsIn(ctx, shardmap.ShardID(shard), w) })
	}
	return closeWriter(w, tasks.Wait())
}

func (f *Follower) raiseRevisionsIn(ctx context.Context, shard shardmap.ShardID, w *backup.Writer) error {
	q := &flotillav1.ListKeysRequest{ClusterId: f.standbyID, Shard: uint32(shard), Prefix: []byte(store.KeyPrefix), WithRecords: true}
	start := store.RestoreBase(time.Now().UnixMilli()) + store.RestoreIncrement
	for {
		var page *flotillav1.ListKeysResponse
		err := f.target.AskOwner(ctx, shard, func(ctx context.Context, group uint64, leader flotillav1.BackupClient) (_ flotillav1.Code, err error) {
			q.Group = group
			page, err = leader.ListKeys(ctx, q)
			return page.GetCode(), backup.ResponseError(page, err)
		})
		if err != nil {
			return err
		}
		for _, key := range page.GetRecords() {
			r := rebuild.Record{Name: key.GetName(), Expires: key.GetExpireAt()}
			r.Type, r.Value = store.RestoredValue(byte(key.GetType()), key.GetValue(), start, store.RestoreIncrement)
			if err := w.Put(r); err != nil {
				return err
			}
			q.After = key.GetName()
		}
		if !page.GetMore() {
			return nil
		}
	}
}
