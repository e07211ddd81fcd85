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

// An import from Redis keeps the cluster closed (read-only) until it is either completed, which keeps its keys, or
// abandoned, which deletes them. Two commands may try both at once, so the Raft group that stores ImportKey decides. A
// process that deletes keys starts with the shard of ImportKey, with a new fencing token (Round in requests). A process
// that completes the import sends OPEN_SOON to that group first, with the token under which it read ImportKey. The group
// accepts only the first of these two requests. The other groups refuse deletions with a token older than their data.

// ImportKey is the key in database 0 that stores an import's checkpoint. Every write of an importer is conditional on it.
const ImportKey = "flotilla:import"

// ErrAbandoned means that keys of an import were deleted before it was complete.
var ErrAbandoned = errors.New("the import was abandoned")

// decideAttemptsMax limits the attempts of a command if other commands keep changing the token.
const decideAttemptsMax = 5

// ImportState says whether an import has ended, and how.
type ImportState int

// The states of an import.
const (
	// ImportUndecided means that the cluster is still closed for the import.
	ImportUndecided ImportState = iota
	// ImportComplete means that the cluster has all keys, and is open or about to open.
	ImportComplete
	// ImportAbandoned means that groups have been cleared and reopened.
	ImportAbandoned
)

// decider returns the shard of ImportKey, and its group.
func (l *Loader) decider() (shardmap.ShardID, raft.GroupID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	shard := l.m.Sharding().Shard([]byte(ImportKey))
	return shard, l.m.Shards[shard].Group
}

// ImportState returns the state of the import, according to the deciding group.
func (t *Target) ImportState(ctx context.Context) (ImportState, error) {
	state, _, err := t.decision(ctx)
	return state, err
}

// HasImported reports whether the last import into a cluster was completed.
func HasImported(ctx context.Context, cluster Cluster, name string) (bool, error) {
	l, _, err := NewCloser(ctx, name, cluster)
	if err != nil {
		return false, err
	}
	state, _, err := l.decision(ctx)
	return state == ImportComplete, err
}

// decision returns the state of the import. While that is undecided, it also returns the deciding group's token.
func (l *Loader) decision(ctx context.Context) (_ ImportState, token uint64, err error) {
	_, group := l.decider()
	response, err := l.Step(ctx, group, importCheckRequest())
	isClosed := l.isImport(response)
	if !isClosed && (err == nil || errors.Is(err, ErrRefused)) {
		// An open group reports how its last import ended only when it refuses a HOLD.
		response, err = l.Step(ctx, group, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_HOLD, LagMs: -1})
	}
	switch {
	case err != nil && !errors.Is(err, ErrRefused):
		return ImportUndecided, 0, err
	case response.GetRestored():
		return ImportComplete, 0, nil
	case !isClosed:
		return ImportAbandoned, 0, nil
	}
	return ImportUndecided, response.GetClosure().GetRound(), nil
}

// CompleteImport records in all groups that an import has all keys. The cluster stays closed until OpenImport.
// readIsComplete must read ImportKey, and report whether it shows a complete copy. If it does not, or if keys have been
// deleted since, the error is ErrAbandoned. CompleteImport may be called repeatedly, and by several processes.
func (t *Target) CompleteImport(ctx context.Context, readIsComplete func() (bool, error)) error {
	if !t.IsComplete {
		if err := t.decideComplete(ctx, readIsComplete); err != nil {
			return err
		}
	}
	return t.stepEach(ctx, t.closedMap.Groups, flotillav1.CloseRequest_OPEN_SOON, 0 /* token */)
}

func (l *Loader) decideComplete(ctx context.Context, readIsComplete func() (bool, error)) error {
	_, group := l.decider()
	hasAllKeys := true
	for range decideAttemptsMax {
		state, token, err := l.decision(ctx)
		switch {
		case err != nil || state == ImportComplete:
			return err
		case state == ImportAbandoned || !hasAllKeys:
			// If readIsComplete has returned false, trust that only after reading the state again, because a completed
			// import also deletes ImportKey.
			return ErrAbandoned
		}
		if hasAllKeys, err = readIsComplete(); err != nil {
			return err
		}
		if !hasAllKeys {
			continue
		}
		response, err := l.Step(ctx, group, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_OPEN_SOON, Round: token})
		hasFailed := err != nil && !errors.Is(err, ErrRefused)
		if response.GetRestored() || hasFailed {
			return err
		}
	}
	return ErrOutranked
}

// OpenImport releases the clock, and opens the cluster to all clients. CompleteImport must have succeeded. The group
// of ImportKey opens last, so that this key cannot expire while any group is closed.
func (t *Target) OpenImport(ctx context.Context) error {
	_, decider := t.decider()
	var otherGroups, decidingGroup []shardmap.Group
	for _, g := range t.closedMap.Groups {
		if g.ID == decider {
			decidingGroup = append(decidingGroup, g)
		} else {
			otherGroups = append(otherGroups, g)
		}
	}
	if err := t.stepEach(ctx, otherGroups, flotillav1.CloseRequest_OPEN_RESTORED, 0 /* token */); err != nil {
		return err
	}
	return t.stepEach(ctx, decidingGroup, flotillav1.CloseRequest_OPEN_RESTORED, 0 /* token */)
}

// ClearImport deletes all keys, before an import writes a copy. It fails if the import is complete.
func (t *Target) ClearImport(ctx context.Context) error {
	shard, _ := t.decider()
	if err := t.ClearShards(ctx, []shardmap.ShardID{shard}); err != nil {
		return err
	}
	return t.Clear(ctx)
}

// abandonImport deletes the keys of the groups that are closed for an import, and opens them. It returns false if there
// are no such groups.
func (l *Loader) abandonImport(ctx context.Context, m *shardmap.Map) (found bool, err error) {
	for range decideAttemptsMax {
		closedGroups, token, checkErr := l.closedForImport(ctx, m)
		found = found || len(closedGroups) > 0
		if checkErr != nil || !found {
			return found, checkErr
		}
		// Read the decision only after closedForImport has read the groups' tokens. If the deciding group is open,
		// those tokens are then lower than any token of a later import.
		switch state, _, err := l.decision(ctx); {
		case err != nil:
			return true, err
		case state == ImportComplete:
			return true, errors.New("nothing was deleted, because the import has all keys: " +
				"if the cluster is not open, run flotilla import finish again, or the import of the file")
		}
		if err = l.clearImport(ctx, m, closedGroups, token); err == nil {
			err = l.stepEach(ctx, closedGroups, flotillav1.CloseRequest_OPEN_CLEARED, token)
		}
		if !errors.Is(err, ErrRefused) {
			break
		}
	}
	if err != nil {
		return true, fmt.Errorf("the cluster stays read-only, and may have lost keys; run the command again: %w", err)
	}
	return true, nil
}

// closedForImport returns the groups that are closed for an import, and a token above those that the import has used.
// This token fences off the current importer, but not one that starts later; see Target.SetRank.
func (l *Loader) closedForImport(ctx context.Context, m *shardmap.Map) ([]shardmap.Group, uint64, error) {
	var closedGroups []shardmap.Group
	var token uint64
	answers, err := l.checkEach(ctx, m.Groups)
	for i, a := range answers {
		if l.isImport(a) {
			closedGroups = append(closedGroups, m.Groups[i])
			token = max(token, a.GetClosure().GetRound())
		}
	}
	return closedGroups, max(1, (token+tokensPerRank-1)/tokensPerRank*tokensPerRank), err
}

// clearImport deletes the keys of the given groups, without opening them. It deletes ImportKey first, so that a running
// importer can no longer write, and a later one does not resume from incomplete data.
func (l *Loader) clearImport(ctx context.Context, m *shardmap.Map, groups []shardmap.Group, token uint64) error {
	firstShard, _ := l.decider()
	for i := range m.Shards {
		shard := (int(firstShard) + i) % len(m.Shards)
		if slices.ContainsFunc(groups, func(g shardmap.Group) bool { return g.ID == m.Shards[shard].Group }) {
			q := &flotillav1.LoadRequest{Changes: true, Clear: true, Round: token}
			if err := l.Load(ctx, shardmap.ShardID(shard), q); err != nil {
				return err
			}
		}
	}
	return nil
}
