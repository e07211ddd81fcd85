package shardctrler

import (
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// rangeTimeout bounds the comparison of one key range at one node.
	rangeTimeout = time.Minute
	// A comparison that an operator has started retries a range for up to rangeRetryMax, which outlasts an
	// election. It waits for rangePause between the attempts.
	rangeRetryMax = 5 * time.Second
	rangePause    = 250 * time.Millisecond
)

// verdicts holds the result of a comparison for each replica of a group.
type verdicts []*flotillav1.ReplicaVerdict

func (all verdicts) has(kind flotillav1.ReplicaVerdict_Kind) bool {
	return slices.ContainsFunc(all, func(v *flotillav1.ReplicaVerdict) bool { return v.Kind == kind })
}

// allEqual reports whether every replica was checked and is intact.
func (all verdicts) allEqual() bool {
	return len(all) > 0 && !slices.ContainsFunc(all, func(v *flotillav1.ReplicaVerdict) bool { return v.Kind != flotillav1.ReplicaVerdict_EQUAL })
}

func (all verdicts) forNode(node uint64) *flotillav1.ReplicaVerdict {
	if i := slices.IndexFunc(all, func(v *flotillav1.ReplicaVerdict) bool { return v.NodeId == node }); i >= 0 {
		return all[i]
	}
	return nil
}

func isDamage(v *flotillav1.ReplicaVerdict) bool {
	return v.Kind != flotillav1.ReplicaVerdict_EQUAL && v.Kind != flotillav1.ReplicaVerdict_NOT_CHECKED
}

// combine combines the verdicts of the ranges so far with those of the next one. Each replica keeps its worst
// verdict. A replica that has left the group is dropped unless it was damaged. One that has joined counts as not
// checked unless it is damaged.
func (all verdicts) combine(next verdicts) (combined verdicts) {
	if len(all) == 0 {
		return next
	}
	for _, v := range next {
		switch previous := all.forNode(v.NodeId); {
		case previous == nil && !isDamage(v):
			v = &flotillav1.ReplicaVerdict{Group: v.Group, NodeId: v.NodeId, Reason: "it joined the group during the comparison"}
		case previous != nil && (isDamage(previous) || v.Kind == flotillav1.ReplicaVerdict_EQUAL):
			v = previous
		}
		combined = append(combined, v)
	}
	for _, v := range all {
		if isDamage(v) && next.forNode(v.NodeId) == nil {
			combined = append(combined, v)
		}
	}
	return combined
}

func (v verifier) CompareGroup(r *flotillav1.CompareGroupRequest, stream progressStream) error {
	ctx, began := stream.Context(), time.Now()
	result := new(flotillav1.CheckProgress)
	broken := make(brokenKeys)
	for from := []byte(nil); ; {
		request := &flotillav1.CompareRangeRequest{Group: r.Group, From: from, TrustedNode: r.TrustedNode}
		response, err := v.c.compareWithRetries(ctx, request, result.Verdicts)
		if err != nil {
			if slices.ContainsFunc(result.Verdicts, isDamage) {
				// Send the damage found so far before returning the error.
				_ = stream.Send(result)
			}
			return err
		}
		result.BytesDone += response.Bytes
		result.Verdicts = verdicts(result.Verdicts).combine(response.Verdicts)
		broken.add(response.BrokenKeys)
		if from = response.Next; len(from) == 0 {
			break
		}
		if err := stream.Send(&flotillav1.CheckProgress{BytesDone: result.BytesDone}); err != nil {
			return err
		}
	}
	if verdicts(result.Verdicts).allEqual() {
		compared := &flotillav1.ComparedGroup{Group: r.Group, TookMs: time.Since(began).Milliseconds(), Bytes: result.BytesDone}
		v.c.recordComparison(ctx, &flotillav1.RecordChecksRequest{Compared: compared})
	}
	result.BrokenKeys = broken.visibleTo(access.CallerOf(ctx).User())
	return stream.Send(result)
}

// brokenKeys collects the stored names of up to limits.BrokenKeysMax values that lack a page.
type brokenKeys map[string]bool

func (b brokenKeys) add(names [][]byte) {
	for _, name := range names {
		if len(b) < limits.BrokenKeysMax {
			b[string(name)] = true
		}
	}
}

// visibleTo returns the sorted names. Those that the user may not read are empty. A nil user may read everything.
func (b brokenKeys) visibleTo(user *access.User) (names [][]byte) {
	for _, name := range slices.Sorted(maps.Keys(b)) {
		if user != nil && !user.MayStored(catalog.Read, []byte(name)) {
			name = ""
		}
		names = append(names, []byte(name))
	}
	return names
}

// compareWithRetries compares a range. For up to rangeRetryMax, it retries while the group has no leader, or while a
// replica that was equal so far cannot be checked. It does not retry the first range, or a range that shows damage.
func (c *Controller) compareWithRetries(ctx context.Context, r *flotillav1.CompareRangeRequest, earlierVerdicts verdicts) (*flotillav1.CompareRangeResponse, error) {
	isWorthWaitingFor := func(v *flotillav1.ReplicaVerdict) bool {
		return v.Kind == flotillav1.ReplicaVerdict_NOT_CHECKED && earlierVerdicts.forNode(v.NodeId).GetKind() == flotillav1.ReplicaVerdict_EQUAL
	}
	for deadline := (time.Time{}); ; sleep(ctx, rangePause) {
		response, err := c.compareRange(ctx, r)
		if deadline.IsZero() {
			deadline = time.Now().Add(rangeRetryMax)
		}
		wasAborted := status.Code(err) == codes.Aborted && len(earlierVerdicts) > 0
		isWorthWaiting := slices.ContainsFunc(response.GetVerdicts(), isWorthWaitingFor) && !slices.ContainsFunc(response.GetVerdicts(), isDamage)
		shouldRetry := wasAborted || isWorthWaiting
		if !shouldRetry || ctx.Err() != nil || time.Now().After(deadline) {
			return response, err
		}
	}
}

// compareRange compares one range at the group's leader, and records a dispute that needs an operator.
// The error has the code Aborted if another attempt may succeed.
func (c *Controller) compareRange(ctx context.Context, r *flotillav1.CompareRangeRequest) (*flotillav1.CompareRangeResponse, error) {
	m, err := c.mapForChecks()
	if err != nil {
		return nil, err
	}
	group := raft.GroupID(r.Group)
	g, exists := m.Group(group)
	if !exists {
		return nil, status.Errorf(codes.NotFound, "there is no group %d", group)
	}
	c.mu.Lock()
	hint := c.leaderHints[group]
	c.mu.Unlock()
	reason := "the group has no leader that answers"
	for _, node := range g.LikelyLeaders(hint) {
		response, err := c.compareRangeAt(ctx, node, r)
		if err != nil {
			if status.Code(err) != codes.Unavailable {
				reason = status.Convert(err).Message()
			}
			continue
		}
		if needsOperator(response) {
			c.recordComparison(ctx, &flotillav1.RecordChecksRequest{Disputed: &flotillav1.Loss{Group: uint64(group), Shards: response.DisputedShards}})
		}
		return response, nil
	}
	return nil, status.Error(codes.Aborted, reason)
}

// needsOperator reports whether the comparison of a range has found a dispute that cannot wait. In a dispute,
// replicas differ and no majority of them agrees. A dispute cannot wait if a replica needs a full copy, because it gets
// none during a dispute. It also cannot wait if all replicas were checked, because then no further replica can break
// the tie.
func needsOperator(response *flotillav1.CompareRangeResponse) bool {
	all := verdicts(response.Verdicts)
	return all.has(flotillav1.ReplicaVerdict_DISPUTED) && (response.NeedsCopy || !all.has(flotillav1.ReplicaVerdict_NOT_CHECKED))
}

func (c *Controller) compareRangeAt(ctx context.Context, node raft.NodeID, r *flotillav1.CompareRangeRequest) (*flotillav1.CompareRangeResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, rangeTimeout)
	defer cancel()
	if node == c.self() {
		return c.Verifier().CompareRange(ctx, r)
	}
	for _, conn := range c.Conns(node) {
		if response, err := flotillav1.NewVerifierClient(conn).CompareRange(ctx, r); status.Code(err) != codes.Unavailable {
			return response, err
		}
	}
	return nil, status.Errorf(codes.Unavailable, "node %d does not lead the group, or does not answer", node)
}

// recordComparison stores the result of a comparison in the config group. It only logs a failure, because a
// comparison is useful even while the config group is down.
func (c *Controller) recordComparison(ctx context.Context, r *flotillav1.RecordChecksRequest) {
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if _, err := c.Verifier().RecordChecks(callCtx, r); err != nil && ctx.Err() == nil {
		c.logger.Warn("could not record the result of a comparison", "error", err)
	}
}
