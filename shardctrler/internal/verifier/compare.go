package verifier

import (
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

const (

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

// CompareFunc compares one key range at the leader of its group. Its error has the code Aborted if another attempt may
// succeed.
type CompareFunc func(context.Context, *flotillav1.CompareRangeRequest) (*flotillav1.CompareRangeResponse, error)

// CompareGroup compares all keys of a group for the caller in ctx. It passes the progress and then the result to the
// function send. If all replicas were checked and are equal, it calls the function record before it sends the result.
func CompareGroup(ctx context.Context, compare CompareFunc, r *flotillav1.CompareGroupRequest,
	send func(*flotillav1.CheckProgress) error, record func(*flotillav1.ComparedGroup)) error {
	began := time.Now()
	result := new(flotillav1.CheckProgress)
	broken := make(brokenKeys)
	for from := []byte(nil); ; {
		request := &flotillav1.CompareRangeRequest{Group: r.Group, From: from, TrustedNode: r.TrustedNode}
		response, err := compareWithRetries(ctx, compare, request, result.Verdicts)
		if err != nil {
			if slices.ContainsFunc(result.Verdicts, isDamage) {
				// Send the damage found so far before returning the error.
				_ = send(result)
			}
			return err
		}
		result.BytesDone += response.Bytes
		result.Verdicts = verdicts(result.Verdicts).combine(response.Verdicts)
		broken.add(response.BrokenKeys)
		if from = response.Next; len(from) == 0 {
			break
		}
		if err := send(&flotillav1.CheckProgress{BytesDone: result.BytesDone}); err != nil {
			return err
		}
	}
	if verdicts(result.Verdicts).allEqual() {
		record(&flotillav1.ComparedGroup{Group: r.Group, TookMs: time.Since(began).Milliseconds(), Bytes: result.BytesDone})
	}
	result.BrokenKeys = broken.visibleTo(access.CallerOf(ctx).User())
	return send(result)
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
func compareWithRetries(ctx context.Context, compare CompareFunc, r *flotillav1.CompareRangeRequest, earlierVerdicts verdicts) (*flotillav1.CompareRangeResponse, error) {
	isWorthWaitingFor := func(v *flotillav1.ReplicaVerdict) bool {
		return v.Kind == flotillav1.ReplicaVerdict_NOT_CHECKED && earlierVerdicts.forNode(v.NodeId).GetKind() == flotillav1.ReplicaVerdict_EQUAL
	}
	for deadline := (time.Time{}); ; _ = tick.Sleep(ctx, rangePause) {
		response, err := compare(ctx, r)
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

// NeedsOperator reports whether the comparison of a range has found a dispute that cannot wait. In a dispute,
// replicas differ and no majority of them agrees. A dispute cannot wait if a replica needs a full copy, because it gets
// none during a dispute. It also cannot wait if all replicas were checked, because then no further replica can break
// the tie.
func NeedsOperator(response *flotillav1.CompareRangeResponse) bool {
	all := verdicts(response.Verdicts)
	return all.has(flotillav1.ReplicaVerdict_DISPUTED) && (response.NeedsCopy || !all.has(flotillav1.ReplicaVerdict_NOT_CHECKED))
}
