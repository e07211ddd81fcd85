package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

const (
	// lagMax is the largest lag at which Finish starts to switch over.
	lagMax = time.Second
	// pauseMax is how long Finish keeps the source refusing writes before it gives up.
	pauseMax = 10 * time.Second
	// quietTime is how long a position must stay unchanged before a stopped source counts as fully applied.
	quietTime = 2 * requestTimeout
	pollEvery = 5 * time.Millisecond
)

// mayBeClosedText is the state after an interruption of the last steps.
const mayBeClosedText = "the cluster may not be open: run the command again"

// Finish ends a live import, while FromServer runs in another process. It makes the source Redis refuse writes, waits until
// the positions (the stored replication offsets) have caught up, seals them as final, and opens the cluster to clients. If
// sourceStopped is true, it changes nothing at the source, and also works if the source does not answer.
func (im *Import) Finish(ctx context.Context, source remote.Server, sourceStopped bool) (err error) {
	if im.target, err = backup.FindImport(ctx, im.options.Nodes, Name); err != nil {
		return err
	}
	if im.target == nil {
		return im.noImportError(ctx)
	}
	positions, err := im.positions.readAll(ctx)
	switch {
	case err != nil:
		return err
	case im.target.IsComplete || positions[0].sealed:
		err = im.finishAgain(ctx, source, positions, sourceStopped)
	case positions[0].isCopying():
		return errNoCopy
	case sourceStopped:
		err = im.finishStopped(ctx, source, positions)
	default:
		err = im.finishRunning(ctx, source, positions)
	}
	if err == nil {
		im.reportEvictions(positions)
		if slices.ContainsFunc(positions, func(p position) bool { return p.HasDiscardedWrites }) {
			im.warnOfLoss(errors.New("the cluster lacks writes that the source has lost in a failover"))
		}
	}
	return err
}

// noImportError returns the error of a Finish that finds no import. It says whether applications may switch to the
// cluster.
func (im *Import) noImportError(ctx context.Context) error {
	const text = "no import is under way in this cluster"
	switch finished, err := backup.HasImported(ctx, im.options.Nodes, Name); {
	case err != nil:
		return fmt.Errorf("%s: %w", text, err)
	case finished:
		return errors.New(text + ": its last import has finished")
	}
	return errors.New(text + ", and none has finished: it was abandoned, or this is the wrong cluster")
}

// finishAgain completes a Finish that was interrupted after it had sealed the import.
func (im *Import) finishAgain(ctx context.Context, source remote.Server, positions []position, sourceStopped bool) error {
	if err := im.open(ctx); err != nil || sourceStopped {
		return backup.IfInterrupted(ctx, err, mayBeClosedText)
	}
	masters, err := dialMasters(ctx, source)
	defer closeMasters(masters)
	if err == nil && positions[0].sealed {
		err = checkMasters(masters, positions)
	}
	if err == nil {
		// Make sure that these are the right servers, before disconnecting their clients.
		err = checkRefusals(ctx, masters)
	}
	if err != nil {
		return mayLackWritesError(err)
	}
	for _, m := range masters {
		if !positions[0].sealed && m.evictedKeys() > 0 {
			// The eviction counts were deleted with the positions, so use the master's own counter.
			im.warnOfLoss(fmt.Errorf("%s has evicted %d of its keys", m.server.Addr, m.evictedKeys()))
		}
	}
	if err := im.retire(ctx, masters); err != nil {
		return err
	}
	// The earlier attempt may have had other options.
	for _, m := range masters {
		if _, err := im.saveRefusal(ctx, m); err != nil {
			return fmt.Errorf("the cluster is open, but %w", err)
		}
	}
	return nil
}

// finishRunning switches over from a source that still takes writes.
func (im *Import) finishRunning(ctx context.Context, source remote.Server, positions []position) error {
	m, err := im.options.Nodes.Map(ctx)
	if err != nil {
		return err
	}
	firstToken := firstTokenOf(m.ClusterID)
	masters, err := dialMasters(ctx, source)
	defer closeMasters(masters)
	if err == nil {
		err = checkHistory(masters, positions)
	}
	switch hasLostData := im.markLost(ctx, masters, positions); {
	case err == nil:
		err = im.checkLosses(ctx, masters, positions)
	case errors.As(err, new(forkError)):
		err = withForkAdvice(err, positions)
	case hasLostData:
		err = fmt.Errorf("%w. %s", err, keepAdvice(positions, false /* isAhead */))
	}
	if err == nil {
		err = im.unlessAccepted(checkNoOtherFinish(ctx, masters, firstToken))
	}
	if err == nil {
		err = im.awaitCaughtUp(ctx, masters, lagMax /* lagAllowed */, lagMax /* timeout */)
	}
	if err != nil {
		return fmt.Errorf("%w. Nothing was changed", err)
	}
	return im.switchOver(ctx, masters, positions, firstToken)
}

// checkMasters fails if the positions are those of other servers.
func checkMasters(masters []*master, positions []position) error {
	err := checkLayout(masters, positions)
	for i := 0; i < len(masters) && err == nil; i++ {
		if m, p := masters[i], positions[i]; !m.hasHistory(p.ID) || p.Offset > m.forkOffset() {
			err = m.checkMayReplace(p)
		}
	}
	return err
}

// checkHistory fails if the masters are other servers than those of the positions, or lack some of their writes.
func checkHistory(masters []*master, positions []position) error {
	if err := checkMasters(masters, positions); err != nil {
		return err
	}
	return checkForks(masters, positions)
}

// checkLosses fails if the cluster would lack writes even after it has applied everything that the masters send.
func (im *Import) checkLosses(ctx context.Context, masters []*master, positions []position) error {
	evictionErr := im.checkEvictions(masters, positions)
	if evictionErr != nil && positions[0].hasEnded() {
		return fmt.Errorf("%w. %s", evictionErr, keepAdvice(positions, true /* isAhead */))
	}
	if err := im.unlessAccepted(evictionErr); err != nil {
		return err
	}
	return im.unlessAccepted(checkNotReplaced(ctx, masters, positions))
}

// switchOver stops the writes at the source, and opens the cluster when it has them all.
func (im *Import) switchOver(ctx context.Context, masters []*master, positions []position, firstToken int) error {
	var oldSettings []settings
	var err error
	for i := 0; i < len(masters) && err == nil; i++ {
		err = masters[i].refuseWrites(ctx, firstToken, &oldSettings)
	}
	if err == nil {
		err = im.awaitCaughtUp(ctx, masters, 0 /* lagAllowed */, pauseMax)
	}
	if err == nil {
		err = im.unlessAccepted(im.checkEvictions(masters, positions))
	}
	// Saving comes before the cluster opens, while a failure can still be undone.
	for i := 0; i < len(masters) && err == nil; i++ {
		oldSettings[i].mayBeSaved, err = im.saveRefusal(ctx, masters[i])
	}
	for i := 0; i < len(masters) && err == nil; i++ {
		err = oldSettings[i].checkUnchanged(ctx, masters[i].conn)
	}
	if err != nil {
		return im.restoreSettings(ctx, oldSettings, err)
	}
	if err = im.seal(ctx); err == nil {
		err = im.open(ctx)
	}
	switch {
	case errors.Is(err, errNoCopy), errors.Is(err, backup.ErrAbandoned):
		return im.restoreSettings(ctx, oldSettings, err)
	case err != nil:
		// The import may be sealed, so the source must not accept writes again.
		return fmt.Errorf("the source refuses writes, and the cluster may not be open; run the command again: %w", err)
	}
	return im.retire(ctx, masters)
}

// retire disconnects the masters' clients after the cluster has opened. It then checks that the masters still refuse
// writes, because another, failed Finish may have restored their settings.
func (im *Import) retire(ctx context.Context, masters []*master) error {
	for _, m := range masters {
		for _, kind := range []string{"normal", "pubsub"} {
			if _, err := m.conn.Do(ctx, "CLIENT", "KILL", "TYPE", kind); err != nil {
				im.note("The source keeps its %s clients: %v", kind, err)
			}
		}
	}
	if err := checkRefusals(ctx, masters); err != nil {
		return mayLackWritesError(err)
	}
	im.extendRefusal(ctx, masters)
	return nil
}

func mayLackWritesError(cause error) error {
	return fmt.Errorf("the cluster is open, but may lack the latest writes of the source: %w", cause)
}

// restoreSettings restores the masters' settings after a failure or an interrupt, unless another Finish may have
// switched over. It first asks the cluster about that. If the cluster does not respond, the masters still reveal
// another Finish, because each Finish leaves its own token in their settings (see settings.go).
func (im *Import) restoreSettings(ctx context.Context, oldSettings []settings, cause error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpTimeout)
	defer cancel()
	stateCtx, stop := context.WithTimeout(ctx, requestTimeout)
	defer stop()
	if state, _ := im.state(stateCtx); state == backup.ImportComplete && len(oldSettings) > 0 {
		return errors.New("the import was finished by another command, and the source refuses writes")
	}
	failures := ""
	for _, s := range oldSettings {
		if err := s.restore(ctx); err != nil {
			failures += ". " + err.Error()
		}
	}
	return fmt.Errorf("%w%s", cause, cmp.Or(failures, ". The source has its earlier settings"))
}

// behindError means that awaitCaughtUp has run out of time.
type behindError struct{ error }

// awaitCaughtUp waits until the cluster has caught up with the masters' current offsets, or the timeout has passed. If
// lagAllowed is positive, being less than that behind is enough.
func (im *Import) awaitCaughtUp(ctx context.Context, masters []*master, lagAllowed, timeout time.Duration) error {
	for _, m := range masters {
		if err := m.refresh(ctx); err != nil {
			return err
		}
		if err := m.checkRole(ctx); err != nil {
			return err
		}
	}
	began := time.Now()
	for i := 0; i < len(masters); {
		// Check the time before the read, which may be slow.
		isLate := time.Since(began) > timeout
		p, err := im.positions.read(ctx, masters[i].index)
		switch m := masters[i]; {
		case err != nil:
			return err
		case p.ID == m.replicationID() && p.Offset >= m.sample.offset:
			i++
		case p.ID == m.replicationID() && lagAllowed > 0 && m.sample.sourceTime-p.Time < lagAllowed.Milliseconds():
			i++
		case p.hasEnded() && lagAllowed == 0:
			return behindError{fmt.Errorf("flotilla import has stopped, and the cluster lacks the later writes of %s", m.server.Addr)}
		case p.hasEnded() && isLate:
			return behindError{fmt.Errorf("flotilla import has stopped: run it again to see why. %s", keepAdvice([]position{p}, true /* isAhead */))}
		case isLate:
			return behindError{fmt.Errorf("the cluster is more than %v behind %s: see whether flotilla import runs, "+
				"and try again when its lag is low", timeout, m.server.Addr)}
		default:
			if err := tick.Sleep(ctx, pollEvery); err != nil {
				return err
			}
		}
	}
	return nil
}
