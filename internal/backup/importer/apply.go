package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

const (
	// positionCheckEvery is how often an idle applier checks that it still owns its position.
	positionCheckEvery = time.Second
	// commitTarget is how long a transaction should take at most, so that it does not time out. Large ones catch up
	// faster, because much of their cost is fixed.
	commitTarget = requestTimeout / 2
	// stepsMin is the number of steps in the first transaction, and the lower bound for resize.
	stepsMin = 256
	// singleStepTries is how often a single command is tried in a transaction of its own. A newly elected leader may
	// refuse it wrongly.
	singleStepTries = 3
	// announceBytesMin is the size above which a transaction must be announced first (see applier.announce), because
	// its timeout may exceed quietTime. Only a single large command can make a transaction this large.
	announceBytesMin = 2 * stepBytesMax
)

// applier commits a Redis master's replication stream to the cluster. A step is one command. Each transaction runs a batch
// of steps, and updates the position: the key that stores the applied offset. So each command takes effect exactly once.
type applier struct {
	*stream
	queue queue
	guard evictionGuard
	// position is the value that was last read from the position key.
	position position

	// targetSteps is the target number of steps in a transaction. See resize.
	targetSteps int
	// stepLimit is the most steps that a transaction may have, even if that splits a MULTI block of the source. It
	// halves after a failure, and doubles after a success.
	stepLimit int

	// hasAnnounced is true if the method announce has run since the last attempt.
	hasAnnounced bool

	// failures counts the consecutive failed attempts.
	failures int
	// singleStepFailures counts the consecutive failed attempts that had a single step.
	singleStepFailures int
	// firstFailureAt is the time of the first of the consecutive failures.
	firstFailureAt time.Time
}

// apply commits the commands in the spool as they arrive. It starts at the given position, which this process must own.
func (s *stream) apply(ctx context.Context, start position) (err error) {
	a := applier{stream: s, position: start, targetSteps: stepsMin, stepLimit: stepsMax}
	a.queue = queue{take: s.spool.take, slots: s.slots, end: start.cursor}
	a.guard = evictionGuard{stream: s, evictionCounts: start.Evictions}
	defer a.guard.close()
	for err == nil {
		arrivedBytes := s.spool.size()
		warnedCount := len(a.queue.missingFeatures)
		a.queue.fill()
		s.im.warnOfMissingFeatures(a.queue.missingFeatures[warnedCount:])
		switch steps := a.queue.next(a.targetSteps, a.stepLimit); {
		case len(steps) > 0 && a.mustAnnounce(steps):
			err = a.announce(ctx)
		case len(steps) > 0:
			err = a.tryGuarded(ctx, steps)
		case a.queue.stopErr != nil:
			return a.queue.stopErr
		default:
			err = a.waitForCommands(ctx, arrivedBytes)
		}
	}
	return err
}

// waitForCommands waits for more commands. If the stored position has an outdated replication ID, HasPending flag or
// list of servers, it updates the position instead, because Finish depends on these. All complete transactions in
// the first handledBytes bytes of the spool have been applied.
func (a *applier) waitForCommands(ctx context.Context, handledBytes int64) error {
	if _, start := a.masterAndStart(); start.ID != a.position.ID || a.position.HasPending || a.knownServers() != a.position.Servers {
		return a.tryCommit(ctx, nil)
	}
	a.handledBytes.Store(handledBytes)
	checkTimer := time.NewTimer(positionCheckEvery)
	defer checkTimer.Stop()
	select {
	case <-a.spool.grown:
		return nil
	case <-checkTimer.C:
		return a.reload(ctx)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// mustAnnounce reports whether the position must first say that commands are waiting (see announce). That is so if
// the next commit may take so long that Finish would wrongly consider the stream fully applied.
func (a *applier) mustAnnounce(steps []step) bool {
	return !a.position.HasPending && !a.hasAnnounced && (a.failures > 0 || bytesOf(steps) > announceBytesMin)
}

// announce makes one attempt to set HasPending in the stored position. That flag tells Finish that commands are still
// waiting, even if the position does not advance for a long time.
func (a *applier) announce(ctx context.Context) error {
	next := a.position
	next.HasPending = true
	a.hasAnnounced = true
	// If this fails, announce runs again after the next attempt.
	_ = a.im.positions.commit(ctx, a.index, a.position.version, next, nil)
	err := a.reload(ctx)
	if a.position.Offset != next.Offset {
		// An earlier attempt to commit steps has succeeded after all.
		a.failures, a.singleStepFailures = 0, 0
	}
	return err
}

// tryGuarded is like tryCommit, but applies no steps if they may contain unexpected evictions. It still stores the
// eviction count, because the master may reset its counter.
func (a *applier) tryGuarded(ctx context.Context, steps []step) error {
	evictionErr := a.guard.admit(ctx, steps)
	if evictionErr != nil {
		steps = nil
	}
	return cmp.Or(evictionErr, a.tryCommit(ctx, steps))
}

// tryCommit makes one attempt to commit steps. It returns nil on success, and also if the caller should retry.
func (a *applier) tryCommit(ctx context.Context, steps []step) error {
	server, start := a.masterAndStart()
	next := a.position
	oldVersion := a.position.version
	next.ID = start.ID
	next.Time = a.lagMeter.read(time.Now()).sourceTime
	next.HasPending = a.queue.hasMore(len(steps))
	a.hasAnnounced = false
	next.Servers = a.knownServers()
	next.TLS = server.TLS != nil
	next.Evictions = a.guard.evictionCounts
	for _, s := range steps {
		next.cursor = s.end
		next.MayBeOnlyCopy = false
		next.IdleBytes += int64(s.bytes)
		if s.run != nil {
			next.IdleBytes = 0
		}
	}
	began := time.Now()
	failure := a.im.positions.commit(ctx, a.index, oldVersion, next, steps)
	a.resize(len(steps), time.Since(began))
	if err := a.reload(ctx); err != nil {
		return err
	}
	if a.position.version != oldVersion {
		// This attempt has succeeded, or an earlier one whose response was lost.
		a.stepLimit = min(2*a.stepLimit, stepsMax)
		a.failures = 0
		a.singleStepFailures = 0
		return nil
	}
	if failure == nil {
		failure = errors.New("a transaction had no effect")
	}
	return a.handleFailure(ctx, steps, failure)
}

// resize adjusts targetSteps after a transaction, so that later ones are as large as the cluster can commit within
// commitTarget. No fixed size would do, because the cost of a step depends on its command.
func (a *applier) resize(steps int, took time.Duration) {
	switch {
	case took > commitTarget:
		a.targetSteps = max(int(time.Duration(steps)*commitTarget/took/2), stepsMin)
	case took < commitTarget/2:
		a.targetSteps = min(max(a.targetSteps, 2*steps), stepsMax)
	}
}

// reload reads the position, and forgets the steps before it.
func (a *applier) reload(ctx context.Context) (err error) {
	if a.position, err = a.im.positions.read(ctx, a.index); err != nil {
		return err
	}
	if a.position.RunID != a.im.positions.runID || a.position.sealed {
		return errOtherImporter
	}
	a.im.commands.Add(a.queue.drop(a.position.Offset))
	a.lagMeter.apply(a.position.Offset)
	wakeup.Send(a.appliedSignal)
	return nil
}

// handleFailure handles an attempt that had no effect. Either the transaction was too large, or one of its commands
// failed. Halving the transaction cures the first problem, and isolates the command in the second.
func (a *applier) handleFailure(ctx context.Context, steps []step, failure error) error {
	a.failures++
	if a.failures == 1 {
		a.firstFailureAt = time.Now()
	}
	a.stepLimit = max(len(steps)/2, 1)
	if len(steps) == 1 {
		a.singleStepFailures++
	}
	isRefused := errors.Is(failure, client.ErrInvalid) && !errors.Is(failure, client.ErrDenied)
	switch {
	case isRefused && len(steps) > 1:
		return nil
	case len(steps) == 1 && a.singleStepFailures < singleStepTries:
	case len(steps) == 1 && steps[0].flushes && (isRefused || !isFinal(failure)):
		return copyAgainError{errors.New("the source was flushed, and that deletes too many keys for one step"), false /* isLikelyToRecur */}
	case isRefused && len(steps) == 1:
		return stuckErrorf("cannot apply %v: %w", steps[0], failure)
	case isFinal(failure) || time.Since(a.firstFailureAt) > outageMax:
		return fmt.Errorf("the cluster does not take the commands: %w", failure)
	}
	return tick.Sleep(ctx, retryPauses.Delay(a.singleStepFailures))
}
