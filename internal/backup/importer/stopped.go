package importer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// writeFreeTime is how long a master must take no writes to count as stopped.
const writeFreeTime = time.Second

// finishStopped implements flotilla import finish --source-stopped: it opens the cluster without changing the source Redis.
// The operator says that the source is lost, or that nothing writes to it. finishStopped checks that by comparing all
// servers that answer with the positions, which store how much of each master's stream the cluster has applied.
func (im *Import) finishStopped(ctx context.Context, source remote.Server, positions []position) error {
	masters, err := dialMasters(ctx, source)
	defer closeMasters(masters)
	if err == nil {
		err = checkHistory(masters, positions)
	}
	if err != nil {
		im.markLost(ctx, masters, positions)
		im.note("Cannot ask the source for its last write: %v", err)
		err = im.awaitLost(ctx, source, positions)
	} else if err = im.checkLosses(ctx, masters, positions); err == nil {
		err = im.awaitStopped(ctx, masters, positions)
	}
	if err != nil {
		return fmt.Errorf("%w. Nothing was changed", err)
	}
	if err = im.seal(ctx); err == nil {
		err = im.open(ctx)
	}
	return backup.IfInterrupted(ctx, err, mayBeClosedText)
}

// awaitStopped waits until the cluster has all writes of masters that answer. It fails if they take further ones.
func (im *Import) awaitStopped(ctx context.Context, masters []*master, positions []position) error {
	oldStates := make([]master, len(masters))
	for i, m := range masters {
		oldStates[i] = *m
	}
	if err := tick.Sleep(ctx, writeFreeTime); err != nil {
		return err
	}
	err := im.awaitCaughtUp(ctx, masters, 0 /* lagAllowed */, pauseMax)
	if errors.As(err, new(behindError)) {
		if err := im.unlessAccepted(err); err != nil {
			return err
		}
		return im.awaitQuiet(ctx, nil)
	}
	for i := 0; i < len(masters) && err == nil; i++ {
		m := masters[i]
		if err = m.refresh(ctx); err == nil && m.sample.offset != oldStates[i].sample.offset && m.changeCounter() != oldStates[i].changeCounter() {
			err = im.unlessAccepted(fmt.Errorf("%s still takes writes, and the cluster would lack the next ones: "+
				"stop all programs that write to it", m.server.Addr))
		}
	}
	if err != nil {
		return err
	}
	return im.unlessAccepted(im.checkEvictions(masters, positions))
}

var errOtherScheme = errors.New("cannot tell whether the source is lost: " +
	"use the same scheme as the import, either redis:// or rediss://")

// awaitLost handles a source that has lost a master. It waits until the cluster has all writes that can still be
// recovered.
func (im *Import) awaitLost(ctx context.Context, source remote.Server, positions []position) error {
	if p := positions[0]; p.Servers != "" && p.TLS != (source.TLS != nil) {
		// With the wrong scheme, every server would appear to be lost.
		if err := im.unlessAccepted(errOtherScheme); err != nil {
			return err
		}
	}
	survivors, err := im.checkRemainingServers(ctx, source)
	if err == nil {
		err = im.awaitQuiet(ctx, survivors)
	}
	if err == nil {
		// Check again, because a server may have come back or been promoted in the meantime.
		survivors, err = im.checkRemainingServers(ctx, source)
	}
	if err != nil || len(survivors) == 0 {
		return err
	}
	var masters []*master
	for i := range positions {
		if addr := survivors[i]; addr != "" {
			m, err := dialServer(ctx, source.WithAddr(addr))
			if err != nil {
				return err
			}
			defer m.conn.Close()
			m.index = i
			masters = append(masters, m)
		}
	}
	return im.awaitStopped(ctx, masters, positions)
}

// checkRemainingServers queries the servers of the source. It returns the addresses of the masters that the import can still follow,
// by the index of their positions. It fails if any other server may have writes that the cluster lacks.
func (im *Import) checkRemainingServers(ctx context.Context, source remote.Server) (survivors map[int]string, err error) {
	positions, err := im.positions.readAll(ctx)
	if err != nil {
		return nil, err
	}
	results := discoverServers(ctx, source, positions)
	survivors = make(map[int]string)
	for i, p := range positions {
		if index := slices.IndexFunc(results, func(server serverInfo) bool { return server.err == nil && server.isMasterOf(p.ID) }); index >= 0 {
			survivors[i] = results[index].addr
			results = slices.DeleteFunc(results, func(server serverInfo) bool { return server.err == nil && server.replicationID() == p.ID })
		}
	}
	var risks []error
	for _, server := range results {
		if server.err == nil {
			risks = append(risks, server.checkCovered(positions))
		} else if server.refusesAccess() {
			risks = append(risks, fmt.Errorf("%s answers, and may have writes that the cluster lacks: %w", server.addr, server.err))
		} else if server.hangs() {
			risks = append(risks, fmt.Errorf("%s accepts connections but does not answer, so it may still run, "+
				"and have writes that the cluster lacks", server.addr))
		}
	}
	risk := summarize(risks)
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case len(survivors) == len(positions):
		risk = fmt.Errorf("this cluster imports from %s, which still answers: check the addresses of the source "+
			"and of the cluster", survivors[0])
	case risk != nil && !im.options.AcceptLoss:
		for _, p := range positions {
			if fork := findFork(results, p); fork != nil {
				return nil, withForkAdvice(fmt.Errorf("%w. Note that %w", risk, fork), positions)
			}
		}
		risk = fmt.Errorf("%w. %s", risk, importFromMaster)
	}
	return survivors, im.unlessAccepted(risk)
}

var errStillApplies = errors.New("flotilla import still applies commands: stop the source, and try again later")

// awaitQuiet waits until no importer is applying commands, and reports how far the cluster has got. An importer with
// unapplied commands may hold their only copy. So it counts as dead only if its position stands still, and it has also
// stopped reporting its lag. The positions of surviving masters are ignored, because they advance with each ping.
func (im *Import) awaitQuiet(ctx context.Context, survivors map[int]string) error {
	readLostPositions := func() (lost []position, err error) {
		positions, err := im.positions.readAll(ctx)
		for i, p := range positions {
			if survivors[i] == "" {
				lost = append(lost, p)
			}
		}
		return lost, err
	}
	initialPositions, err := readLostPositions()
	if err != nil || len(initialPositions) == 0 {
		return err
	}
	if !slices.ContainsFunc(initialPositions, func(p position) bool { return !p.hasEnded() }) {
		im.reportReached(initialPositions)
		return nil
	}
	quietPeriod := quietTime
	if slices.ContainsFunc(initialPositions, func(p position) bool { return p.HasPending }) {
		quietPeriod += outageMax
	}
	im.note("Waiting %v to see whether flotilla import still applies commands", quietPeriod)
	firstReport, _, err := im.target.LastReport(ctx)
	if err != nil {
		return err
	}
	for began, isLate := time.Now(), false; !isLate; {
		if err := tick.Sleep(ctx, positionCheckEvery); err != nil {
			return err
		}
		// Check the time before the read, which may be slow.
		isLate = time.Since(began) >= quietPeriod
		current, err := readLostPositions()
		if err != nil {
			return err
		}
		if !slices.EqualFunc(initialPositions, current, sameProgress) {
			return errStillApplies
		}
	}
	lastReport, _, err := im.target.LastReport(ctx)
	if err != nil {
		return err
	}
	if quietPeriod > quietTime && lastReport-firstReport > outageMax.Milliseconds() {
		return errStillApplies
	}
	im.reportReached(initialPositions)
	return nil
}

// reportReached says which writes the cluster has at these positions.
func (im *Import) reportReached(positions []position) {
	for _, p := range positions {
		im.note("The cluster has the writes up to offset %d, which are at least those until %s", p.Offset,
			backup.TimeText(p.Time))
		if p.HasPending {
			im.note("It lacks later writes that flotilla import had received, but has not applied")
		}
		if p.InTransaction {
			im.note("It has only a part of the last transaction")
		}
	}
}

// sameProgress reports whether two readings of a position show the same progress. Progress means that an importer has
// applied commands, or has announced some by setting HasPending.
func sameProgress(a, b position) bool {
	isNewlyMarked := b.MayBeOnlyCopy && !a.MayBeOnlyCopy
	if b.hasEnded() || isNewlyMarked {
		// markEnded or markLost has changed the position, which is not progress.
		return a.point() == b.point() && a.HasPending == b.HasPending
	}
	return a == b
}
