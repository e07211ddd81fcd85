package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file finds a cluster that an import from Redis has closed (made read-only), and fences off earlier importers.

// FindImport returns the Target of an earlier CloseForImport, without changing anything. All groups with shards must be
// closed under this name, or at least one if the import is complete. Otherwise FindImport returns nil.
func FindImport(ctx context.Context, cluster Cluster, name string) (*Target, error) {
	l, m, err := NewCloser(ctx, name, cluster)
	if err != nil {
		return nil, err
	}
	l.sharding = m.Sharding()
	l.Reason = flotillav1.Closure_IMPORT
	answers, err := l.checkEach(ctx, m.Groups)
	if err != nil {
		return nil, err
	}
	t := &Target{Loader: l, closedMap: &shardmap.Map{}}
	allClosed := true
	for i, g := range m.Groups {
		if a := answers[i]; l.isImport(a) {
			t.closedMap.Groups = append(t.closedMap.Groups, g)
			t.IsComplete = t.IsComplete || a.GetRestored()
			allClosed = allClosed && a.GetClosure().GetReached() != 0
		} else if shardOf(m, g.ID) >= 0 {
			allClosed = false
		}
	}
	if !allClosed && !t.IsComplete {
		return nil, nil
	}
	return t, nil
}

// CheckImport changes nothing, and returns an error if CloseForImport would refuse the cluster. If groups are already
// closed under this name, heldUntil is the latest time that one of their clocks may show (unix ms). Otherwise it is 0.
func CheckImport(ctx context.Context, cluster Cluster, name string) (heldUntil int64, err error) {
	l, m, err := NewCloser(ctx, name, cluster)
	if err != nil {
		return 0, err
	}
	answers, err := l.checkEach(ctx, m.Groups)
	if err != nil {
		return 0, err
	}
	complete := false
	for _, a := range answers {
		if l.isImport(a) {
			heldUntil = max(heldUntil, a.GetClosure().GetUntil())
			complete = complete || a.GetRestored()
		} else if a != nil && err == nil {
			err = ResponseError(a, nil)
		}
	}
	if err != nil && !complete {
		return heldUntil, fmt.Errorf("the cluster must be open and have no keys: %w", err)
	}
	return heldUntil, nil
}

// LastReport returns when an importer last called HoldClock, and the time up to which the cluster then had all writes
// of the source. Both are in Unix milliseconds, by the cluster's clocks.
func (t *Target) LastReport(ctx context.Context) (reported, reached int64, err error) {
	_, group := t.decider()
	response, err := t.Step(ctx, group, importCheckRequest())
	if errors.Is(err, ErrRefused) {
		// The group is open.
		err = nil
	}
	return response.GetClosure().GetReported(), response.GetClosure().GetReached(), err
}

func importCheckRequest() *flotillav1.CloseRequest {
	return &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_CHECK, Reason: flotillav1.Closure_IMPORT, Until: 1}
}

// isImport reports whether a response comes from a group that is closed for this import.
func (l *Loader) isImport(response *flotillav1.LoadResponse) bool {
	return response.GetClosure().GetName() == l.closedFor && response.GetClosure().GetReason() == flotillav1.Closure_IMPORT
}

// checkEach sends importCheckRequest to each group, and returns the responses, including refusals. The response of the
// config group is nil.
func (l *Loader) checkEach(ctx context.Context, groups []shardmap.Group) ([]*flotillav1.LoadResponse, error) {
	answers := make([]*flotillav1.LoadResponse, len(groups))
	return answers, eachGroup(groups, func(i int) (err error) {
		if answers[i], err = l.Step(ctx, groups[i].ID, importCheckRequest()); errors.Is(err, ErrRefused) {
			return nil
		}
		return err
	})
}

// stepEach sends a step to the given groups concurrently.
func (l *Loader) stepEach(ctx context.Context, groups []shardmap.Group, step flotillav1.CloseRequest_Step,
	token uint64) error {
	return eachGroup(groups, func(i int) error {
		_, err := l.Step(ctx, groups[i].ID, &flotillav1.CloseRequest{Step: step, Round: token})
		return err
	})
}

// eachGroup calls the function do concurrently for each group except the config group. It returns the first error.
func eachGroup(groups []shardmap.Group, do func(i int) error) error {
	var calls errgroup.Group
	calls.SetLimit(groupCallsAtOnce)
	for i, g := range groups {
		if g.ID != raft.ConfigGroup {
			calls.Go(func() error { return do(i) })
		}
	}
	return calls.Wait()
}

// shardOf returns a shard of a group, or -1 if it has none.
func shardOf(m *shardmap.Map, id raft.GroupID) int {
	return slices.IndexFunc(m.Shards, func(s shardmap.Assignment) bool { return s.Group == id })
}

// tokensPerRank is how many tokens a process may use after calling SetRank. Each Fence and each Writer takes one, and
// ClearImport takes two.
const tokensPerRank = 8

// SetRank sets this process's rank, its precedence among importers. Its next fencing tokens are above those of all lower
// ranks, and below those of all higher ranks. Every process of an import must call it with a unique rank before writing.
func (t *Target) SetRank(rank uint64) { t.tokens.last.Store(rank * tokensPerRank) }

// ErrOutranked means that a process with a higher rank has called Fence, or that the cluster is no longer closed.
var ErrOutranked = errors.New("another process has taken over")

// Fence makes all groups refuse writes and deletions with earlier fencing tokens of any process.
func (t *Target) Fence(ctx context.Context) error {
	m, err := t.cluster.Map(ctx)
	token := t.tokens.next()
	if err == nil {
		err = eachGroup(m.Groups, func(i int) error {
			shard := shardOf(m, m.Groups[i].ID)
			if shard < 0 {
				return nil
			}
			// VersionsAfter is a no-op here. It is set because a request must not be empty.
			q := &flotillav1.LoadRequest{Changes: true, Round: token, VersionsAfter: 1}
			return t.Load(ctx, shardmap.ShardID(shard), q)
		})
	}
	if errors.Is(err, ErrRefused) {
		return ErrOutranked
	}
	return err
}
