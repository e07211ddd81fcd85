package importer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// If the source Redis loses data during an import, the cluster may have the only copy. This file checks for that before the
// imported keys are deleted. It compares the servers with the positions, which store the import's progress for each master.

// keepAdvice tells the operator how to keep the cluster's keys if the source may have lost its data. isAhead is true if
// the source has commands that the cluster will not get.
func keepAdvice(positions []position, isAhead bool) string {
	command := "flotilla import finish " + positions[0].sourceURL() + " --source-stopped"
	if isAhead {
		return "To keep the cluster's keys and open it without the source's later writes, run " + command + " --accept-loss"
	}
	return "To keep the cluster's keys and open it, run " + command
}

// showsSourceAhead reports whether an error means that the source has commands which the cluster must not follow.
func showsSourceAhead(err error) bool {
	return errors.As(err, new(evictedError)) || errors.As(err, new(forkError))
}

// Abandon deletes the keys of an unfinished import, and opens the cluster. Call CheckAbandon first.
func Abandon(ctx context.Context, nodes backup.Cluster) error {
	failure := backup.Abandon(ctx, Name, nodes)
	if failure == nil {
		return nil
	}
	if target, err := backup.FindImport(ctx, nodes, Name); err != nil || target != nil {
		return failure
	}
	if finished, _ := backup.HasImported(ctx, nodes, Name); finished {
		return errors.New("nothing was deleted, because the import has already finished")
	}
	return failure
}

// CheckAbandon fails if the cluster may have the only copy of keys that it has imported from a server. The argument
// credentials has the login and TLS settings for the servers that the import remembers. Its address is ignored, and
// its TLS settings apply only if the import has used TLS. It also fails if it cannot log in.
func (im *Import) CheckAbandon(ctx context.Context, credentials remote.Server) (err error) {
	if im.target, err = backup.FindImport(ctx, im.options.Nodes, Name); err != nil || im.target == nil || im.target.IsComplete {
		return err
	}
	positions, err := im.positions.readAll(ctx)
	if errors.As(err, new(stuckError)) {
		// The position key was not written by an import.
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot find out whether the source still has the keys (--accept-loss skips that): %w", err)
	}
	if !positions[0].TLS {
		credentials.TLS = nil
	}
	refusal, lossErr := im.checkOtherCopy(ctx, credentials, positions)
	if lossErr == nil && refusal == "" {
		return nil
	}
	// A running import proves that the source exists. Its machine may be the only one that can reach the source.
	if isFollowing, err := im.stillFollows(ctx); err != nil || isFollowing {
		return err
	}
	if lossErr != nil {
		return fmt.Errorf("nothing was deleted, because %w. %s. To delete the keys anyway, add --accept-loss to this command",
			lossErr, keepAdvice(positions, showsSourceAhead(lossErr)))
	}
	return fmt.Errorf("nothing was deleted, because this command cannot find out whether the source still has the keys: %s. "+
		"Give it the --redis-* flags of the import, or add --accept-loss", refusal)
}

// stillFollows reports whether a running import catches up with the source within a few seconds.
func (im *Import) stillFollows(ctx context.Context) (bool, error) {
	// Wait for a fresh report, because the last one may predate the loss of the source.
	if err := tick.Sleep(ctx, 2*holdEvery); err != nil {
		return false, err
	}
	reportedAt, _, err := im.target.LastReport(ctx)
	if err == nil {
		err = tick.Sleep(ctx, 3*holdEvery)
	}
	if err != nil {
		return false, err
	}
	_, reached, err := im.target.LastReport(ctx)
	return reached > reportedAt, err
}

// checkOtherCopy returns an error unless the source still seems to have the data that the cluster has at these
// positions. A server that refuses access is assumed to have its data, and its error text is returned in refusal.
func (im *Import) checkOtherCopy(ctx context.Context, source remote.Server, positions []position) (refusal string, _ error) {
	if positions[0].isCopying() || positions[0].Servers == "" {
		// There is nothing to check. Imports from files and imports by release 0.4.0 record no servers.
		return "", nil
	}
	results := discoverServers(ctx, source, positions)
	for _, p := range positions {
		// Only masters count evictions, although their replicas delete the same keys.
		hasEvicted := func(server serverInfo) bool {
			return server.err == nil && server.info["role"] == "master" && (server.hasHistory(p.ID) || server.runID() == p.Evictions.Server) &&
				im.countEvictions(p.Evictions, server.master).check(server.master) != nil
		}
		holderIndex := slices.IndexFunc(results, p.isHeldBy)
		const onlyCopy = "the cluster may have the only copy of some keys"
		switch fork := findFork(results, p); {
		case slices.ContainsFunc(results, hasEvicted):
			return "", evictedError{errors.New(onlyCopy + ": the source has evicted them")}
		case holderIndex < 0 && fork != nil:
			return "", fmt.Errorf("%s: %w", onlyCopy, fork)
		case holderIndex < 0:
			return "", fmt.Errorf("%s: the source (%s) does not answer, or may have lost them",
				onlyCopy, strings.ReplaceAll(p.Servers, " ", ", "))
		}
		if !slices.ContainsFunc(results, func(server serverInfo) bool { return server.err == nil && p.isHeldBy(server) }) {
			refusal = results[holderIndex].err.Error()
		}
	}
	return refusal, nil
}

// isHeldBy reports whether a server seems to have the data of a position, or a later state of it.
func (p *position) isHeldBy(server serverInfo) bool {
	isRemembered := p.remembers(server.addr)
	if server.err != nil {
		// Without credentials, we only know that the server runs, and what the import has recorded.
		return isRemembered && !p.MayBeOnlyCopy && server.refusesAccess()
	}
	switch {
	case server.replicationID() == p.ID:
		return server.sample.offset >= p.lastWrite()
	case server.hasHistory(p.ID):
		return server.missingBytes(*p) == 0
	}
	// The server does not know the replication ID. It may still have the data, because a master forgets that ID after
	// an hour without replicas. But it must not have restarted: then its keys prove nothing, even with an AOF, because
	// applications may have written them since.
	return isRemembered && !p.MayBeOnlyCopy && server.hasKeys() && server.runID() == p.Evictions.Server
}

// adviseToKeep returns the error with which an import ends if the cluster may have the only copy, and nil otherwise. It
// leaves that verdict in the positions for CheckAbandon, unless another process may still be applying commands.
func (im *Import) adviseToKeep(ctx context.Context, cause error, positions []position) error {
	if errors.As(cause, new(evictedError)) {
		cause = fmt.Errorf("%w. The import has stopped, so that you can still read evicted keys from the cluster. "+
			"%s. To delete the evicted keys there too and continue, run this command again with --accept-loss",
			cause, keepAdvice(positions, true /* isAhead */))
	} else if errors.As(cause, new(forkError)) {
		cause = withForkAdvice(cause, positions)
	} else if _, lossErr := im.checkOtherCopy(ctx, im.source, positions); lossErr != nil {
		cause = fmt.Errorf("%w. Note that %w. %s. To start over instead, see docs/migrate.md",
			cause, lossErr, keepAdvice(positions, showsSourceAhead(lossErr)))
	} else {
		return nil
	}
	if positions[0].RunID == im.positions.runID || !slices.ContainsFunc(positions, func(p position) bool { return p.HasPending }) {
		im.markEnded(ctx, positions, true /* onlyCopy */)
	}
	return cause
}

// markEnded claims the positions, and records that no process applies commands any more, so that Finish need not wait.
func (im *Import) markEnded(ctx context.Context, positions []position, onlyCopy bool) {
	marked := slices.Clone(positions)
	for i := range marked {
		marked[i].EndedRunID = im.positions.runID
		marked[i].MayBeOnlyCopy = marked[i].MayBeOnlyCopy || onlyCopy
	}
	_, _ = im.positions.swap(ctx, positions, marked) // The advice holds even if this fails.
}

// markLost reports whether one of the masters has lost data, and sets MayBeOnlyCopy in its position. CheckAbandon needs
// that flag, because the master may get new keys, or refuse its login. Only masters that the positions remember count.
// markLost does not end a running import.
func (im *Import) markLost(ctx context.Context, masters []*master, positions []position) (lost bool) {
	for _, m := range masters[:min(len(masters), len(positions))] {
		p := positions[m.index]
		if p.remembers(m.server.Addr) && !p.isHeldBy(serverInfo{master: m, addr: m.server.Addr}) {
			lost = true
			if !p.MayBeOnlyCopy {
				p.MayBeOnlyCopy = true
				_ = im.positions.commit(ctx, m.index, p.version, p, nil) // Without the mark, CheckAbandon still asks the master.
			}
		}
	}
	return lost
}
