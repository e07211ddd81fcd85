package importer

import (
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// If a lagging replica is promoted, the source's history forks. The cluster has the last writes of the old master,
// while the new master accepts different ones. The two cannot be merged, so the operator has to choose.

// forkError means that a new master lacks writes that the cluster has, according to the import's checkpoint (its
// position).
type forkError struct{ error }

// missingBytes returns how many bytes of the old master's stream a promoted server lacks, up to the last write of a
// position. It returns 0 if the server was not promoted from that stream.
func (m *master) missingBytes(p position) int64 {
	if m.replicationID() == p.ID || !m.hasHistory(p.ID) {
		return 0
	}
	return max(0, p.lastWrite()-m.forkOffset())
}

// checkFork returns a forkError if the server was promoted without all writes of a position.
func (m *master) checkFork(p position) error {
	if m.missingBytes(p) == 0 {
		return nil
	}
	return forkError{fmt.Errorf("the new master %s lacks writes that the cluster has (%d bytes of the old master's "+
		"commands), and the cluster lacks what it has run since the failover (%d bytes)",
		m.server.Addr, m.missingBytes(p), m.sample.offset-m.forkOffset())}
}

// checkForks calls checkFork for masters that have passed checkLayout.
func checkForks(masters []*master, positions []position) error {
	var forks []error
	for _, m := range masters {
		forks = append(forks, m.checkFork(positions[m.index]))
	}
	return summarize(forks)
}

// findFork returns the forkError of the first promoted replica in results that lacks writes of a position.
func findFork(results []serverInfo, p position) error {
	for _, server := range results {
		if server.err == nil && server.info["role"] == "master" && server.checkMayReplace(p) == nil && server.missingBytes(p) > 0 {
			return server.checkFork(p)
		}
	}
	return nil
}

// refuseForks is like checkForks, but only warns with Options.AcceptLoss.
func (im *Import) refuseForks(masters []*master, positions []position) error {
	err := checkForks(masters, positions)
	if err != nil && im.options.AcceptLoss {
		im.warnOfLoss(err)
		return nil
	}
	return err
}

// withForkAdvice adds advice to a forkError on how to keep either side.
func withForkAdvice(fork error, positions []position) error {
	return fmt.Errorf("%w. %s, which deletes nothing on either side. To keep the new master's keys instead, first "+
		"save what you need from the cluster: flotilla import --accept-loss with the new master's address deletes "+
		"the writes that only the cluster has", fork, keepAdvice(positions, true /* isAhead */))
}

// awaitOldImport fails if another import still applies the commands of a master that has been replaced. Its temporary
// files may have the only copy of those commands, and claiming the positions would end that import. The masters must
// have passed checkResume.
func (im *Import) awaitOldImport(ctx context.Context, masters []*master) error {
	positions, err := im.positions.readAll(ctx)
	if err != nil || im.options.AcceptLoss || positions[0].isCopying() || positions[0].sealed {
		return err
	}
	// safeMasters has the address of each master that was not replaced, or whose old import has ended.
	safeMasters := make(map[int]string)
	mayStillApply := false
	for i, p := range positions {
		if i < len(masters) && (masters[i].replicationID() == p.ID || p.hasEnded()) {
			safeMasters[i] = masters[i].server.Addr
		} else if p.HasPending {
			mayStillApply = true
		}
	}
	if len(safeMasters) == len(positions) {
		return nil
	}
	if !mayStillApply {
		mayStillApply, err = im.stillReports(ctx)
	}
	if err == nil && mayStillApply {
		err = im.awaitQuiet(ctx, safeMasters)
	}
	if errors.Is(err, errStillApplies) {
		return im.unlessAccepted(errors.New("another flotilla import still applies commands that the new master may " +
			"lack: leave it running, make sure that the old master has stopped, and try again later"))
	}
	if err != nil {
		return err
	}
	// Check again, because the other import may meanwhile have applied writes that the new master lacks.
	return im.checkResume(ctx, masters)
}

// stillReports reports whether another import shows within a few seconds that it is running.
func (im *Import) stillReports(ctx context.Context) (bool, error) {
	firstReport, _, err := im.target.LastReport(ctx)
	if err == nil {
		err = tick.Sleep(ctx, 3*holdEvery)
	}
	if err != nil {
		return false, err
	}
	lastReport, _, err := im.target.LastReport(ctx)
	return lastReport > firstReport, err
}
