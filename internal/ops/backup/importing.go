package backup

import (
	"context"
	"errors"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// FindImport returns a cluster for which CloseForImport has succeeded, and changes nothing. It returns nil if the
// cluster is not closed under this name, or only in part and not Complete.
func FindImport(ctx context.Context, cluster Cluster, name string) (*Target, error) {
	l, m, err := newCloser(ctx, name, cluster)
	if err == nil {
		err = needsLevel4(m)
	}
	if err != nil {
		return nil, err
	}
	l.total = len(m.Shards)
	t, whole := &Target{loader: l, closed: &shardmap.Map{}}, true
	for _, g := range m.Groups {
		if g.ID == raft.ConfigGroup {
			continue
		}
		q := &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_CHECK, Reason: flotillav1.Closure_IMPORT, Until: 1}
		a, err := l.step(ctx, g.ID, q)
		if err != nil && !errors.Is(err, errRefused) {
			return nil, err
		}
		if c := a.GetClosure(); c.GetName() == name && c.GetReason() == flotillav1.Closure_IMPORT {
			t.closed.Groups, t.Complete = append(t.closed.Groups, g), t.Complete || a.GetRestored()
			whole = whole && c.GetReached() != 0
		} else if shardOf(m, g.ID) >= 0 {
			whole = false
		}
	}
	if !whole && !t.Complete {
		return nil, nil
	}
	return t, nil
}

// shardOf returns a shard of a group, -1 if it has none.
func shardOf(m *shardmap.Map, id raft.GroupID) int {
	return slices.IndexFunc(m.Shards, func(s shardmap.Assignment) bool { return s.Group == id })
}

// roundsOfRank is how many rounds may follow Outrank: each Fence, Clear and Writer takes one.
const roundsOfRank = 8

// Outrank makes the next rounds higher than those of all processes with a lower rank, and lower than those of the
// others. All processes of an import must call it before they write, each with another rank.
func (t *Target) Outrank(rank uint64) { t.round.last.Store(rank * roundsOfRank) }

// ErrOutranked means that a process with a higher rank has called Fence, or that the cluster is no longer closed.
var ErrOutranked = errors.New("another process has taken over")

// Fence makes all groups refuse the records and clears of earlier rounds, from whichever process.
func (t *Target) Fence(ctx context.Context) error {
	m, err := t.cluster.Map(ctx)
	round := t.round.next()
	for i := 0; err == nil && i < len(m.Groups); i++ {
		if shard := shardOf(m, m.Groups[i].ID); shard >= 0 { // a request must do something, so it raises versions to 1
			err = t.load(ctx, shardmap.ShardID(shard),
				&flotillav1.LoadRequest{Changes: true, Round: round, VersionsAfter: 1})
		}
	}
	if errors.Is(err, errRefused) {
		return ErrOutranked
	}
	return err
}
