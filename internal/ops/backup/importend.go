package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// An import is either completed or abandoned, and the group of ImportKey decides which. Whoever deletes keys begins
// with the shard of ImportKey, in a new round. Whoever completes the import marks that group first, and names the round
// in which it has seen ImportKey. The group takes only the one that comes first. All other groups refuse to delete keys
// in a round that is older than their copy.

// ImportKey is the key in database 0 that says how far an import is. An importer changes no key without comparing it.
const ImportKey = "flotilla:import"

// ErrAbandoned means that keys of an import were deleted before it was complete.
var ErrAbandoned = errors.New("the import was abandoned")

// decideTries is how often a command begins again because another one has changed the round.
const decideTries = 5

// ImportState says whether an import has ended, and how.
type ImportState int

// The states of an import.
const (
	ImportUndecided ImportState = iota // the cluster is closed
	ImportComplete                     // the cluster has all keys, and is open or going to be
	ImportAbandoned                    // groups have been opened without their keys
)

// decider returns the shard of ImportKey, and its group.
func (l *loader) decider() (shardmap.ShardID, raft.GroupID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	shard := shardmap.Shard([]byte(ImportKey), len(l.m.Shards))
	return shard, l.m.Shards[shard].Group
}

// ImportState asks the group that decides.
func (t *Target) ImportState(ctx context.Context) (ImportState, error) {
	state, _, err := t.decision(ctx)
	return state, err
}

// HasImported reports whether the last import into a cluster was completed.
func HasImported(ctx context.Context, cluster Cluster, name string) (bool, error) {
	l, _, err := newCloser(ctx, name, cluster)
	if err != nil {
		return false, err
	}
	state, _, err := l.decision(ctx)
	return state == ImportComplete, err
}

// decision also returns the round of the group that decides, as long as it has not.
func (l *loader) decision(ctx context.Context) (_ ImportState, round uint64, err error) {
	_, group := l.decider()
	a, err := l.step(ctx, group, checkImport())
	closed := l.isImport(a)
	if !closed && (err == nil || errors.Is(err, errRefused)) { // an open group tells its past only when it refuses this
		a, err = l.step(ctx, group, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_HOLD, LagMs: -1})
	}
	switch {
	case err != nil && !errors.Is(err, errRefused):
		return ImportUndecided, 0, err
	case a.GetRestored():
		return ImportComplete, 0, nil
	case !closed:
		return ImportAbandoned, 0, nil
	}
	return ImportUndecided, a.GetClosure().GetRound(), nil
}

// CompleteImport notes in all groups that an import has all keys. The cluster stays closed until OpenImport. isWhole
// must read ImportKey, and report whether that says so. If it does not, or if keys have been deleted since, the error
// is ErrAbandoned. Several processes may call CompleteImport, also repeatedly.
func (t *Target) CompleteImport(ctx context.Context, isWhole func() (bool, error)) error {
	if !t.Complete {
		if err := t.decideComplete(ctx, isWhole); err != nil {
			return err
		}
	}
	return t.stepEach(ctx, t.closed.Groups, flotillav1.CloseRequest_OPEN_SOON, 0)
}

func (l *loader) decideComplete(ctx context.Context, isWhole func() (bool, error)) error {
	_, group := l.decider()
	whole := true
	for range decideTries {
		state, round, err := l.decision(ctx)
		switch {
		case err != nil || state == ImportComplete:
			return err
		case state == ImportAbandoned || !whole: // only now, because ImportKey is also deleted after the mark
			return ErrAbandoned
		}
		if whole, err = isWhole(); err != nil {
			return err
		}
		if !whole {
			continue
		}
		a, err := l.step(ctx, group, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_OPEN_SOON, Round: round})
		if a.GetRestored() || err != nil && !errors.Is(err, errRefused) {
			return err
		}
	}
	return ErrOutranked
}

// OpenImport releases the clock, and opens the cluster to all clients. CompleteImport must have succeeded. The group
// of ImportKey opens last, so that this key cannot expire while any group is closed.
func (t *Target) OpenImport(ctx context.Context) error {
	_, decider := t.decider()
	var first, last []shardmap.Group
	for _, g := range t.closed.Groups {
		if g.ID == decider {
			last = append(last, g)
		} else {
			first = append(first, g)
		}
	}
	if err := t.stepEach(ctx, first, flotillav1.CloseRequest_OPEN_RESTORED, 0); err != nil {
		return err
	}
	return t.stepEach(ctx, last, flotillav1.CloseRequest_OPEN_RESTORED, 0)
}

// ClearImport deletes all keys, before an import writes a copy. It fails if the import is complete.
func (t *Target) ClearImport(ctx context.Context) error {
	shard, _ := t.decider()
	if err := t.clear(ctx, []shardmap.ShardID{shard}); err != nil {
		return err
	}
	return t.Clear(ctx)
}

// abandonImport deletes the keys of the groups that are closed for an import, and opens them. It returns false if there
// are no such groups.
func (l *loader) abandonImport(ctx context.Context, m *shardmap.Map) (found bool, err error) {
	for range decideTries {
		closed, round, failed := l.closedForImport(ctx, m)
		if found = found || len(closed) > 0; failed != nil || !found {
			return found, failed
		}
		// This must follow the rounds: if the decider is open, they are lower than those of any later import.
		switch state, _, err := l.decision(ctx); {
		case err != nil:
			return true, err
		case state == ImportComplete:
			return true, errors.New("nothing was deleted, because the import has all keys: " +
				"if the cluster is not open, run flotilla import finish again, or the import of the file")
		}
		if err = l.clearImport(ctx, m, closed, round); err == nil {
			err = l.stepEach(ctx, closed, flotillav1.CloseRequest_OPEN_CLEARED, round)
		}
		if !errors.Is(err, errRefused) {
			break
		}
	}
	if err != nil {
		return true, fmt.Errorf("the cluster stays read-only, and may have lost keys; run the command again: %w", err)
	}
	return true, nil
}

// closedForImport returns the groups that are closed for an import, and a round above those of its copy. That stops an
// importer that is writing, but not one that begins later; see Target.Outrank.
func (l *loader) closedForImport(ctx context.Context, m *shardmap.Map) ([]shardmap.Group, uint64, error) {
	var closed []shardmap.Group
	var round uint64
	answers, err := l.checkEach(ctx, m.Groups)
	for i, a := range answers {
		if l.isImport(a) {
			closed, round = append(closed, m.Groups[i]), max(round, a.GetClosure().GetRound())
		}
	}
	return closed, max(1, (round+roundsOfRank-1)/roundsOfRank*roundsOfRank), err
}

// clearImport deletes the keys of some groups, and opens none. ImportKey goes first: then a running importer cannot
// write any more, and a later one does not continue with a part of the keys.
func (l *loader) clearImport(ctx context.Context, m *shardmap.Map, groups []shardmap.Group, round uint64) error {
	first, _ := l.decider()
	for i := range m.Shards {
		shard := (int(first) + i) % len(m.Shards)
		if slices.ContainsFunc(groups, func(g shardmap.Group) bool { return g.ID == m.Shards[shard].Group }) {
			q := &flotillav1.LoadRequest{Changes: true, Clear: true, Round: round}
			if err := l.load(ctx, shardmap.ShardID(shard), q); err != nil {
				return err
			}
		}
	}
	return nil
}
