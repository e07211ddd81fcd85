package client

import (
	"context"
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/routing"
)

// Outcome says whether a write took effect. Client.Outcome returns the zero value only with an error.
type Outcome uint8

// The outcomes.
const (
	// Expired means that the shard no longer remembers the write. It may have taken
	// effect. If it has not, it never will.
	Expired Outcome = iota + 1
	// Applied means that the write took effect, once.
	Applied
	// NotApplied means that the write did not take effect and never will. One of its operations may have failed.
	NotApplied
	// Refused means that the conditions of the write did not hold, so it did not take effect and never will. For a
	// transaction, this is about the operations given to Then. Those given to Else did take effect.
	Refused
)

// String returns the outcome in words.
func (o Outcome) String() string {
	switch o {
	case Applied:
		return "applied"
	case NotApplied:
		return "not applied"
	case Expired:
		return "expired"
	case Refused:
		return "refused"
	}
	return "unknown"
}

// Outcome finds out whether a write or transaction that failed with ErrUnknownOutcome took effect.
// If the write has not taken effect yet, the query ensures that it never will. So after NotApplied, the caller can
// safely repeat it.
//
// Ask soon. The shard remembers the write for less than an hour, and only until this client has sent 256 more writes
// to the shard w.Shard. If the write has shared a request with other writes, w.Shard may not be the shard of its key,
// but another shard of the same group.
func (c *Client) Outcome(ctx context.Context, w WriteID) (Outcome, error) {
	response, err := c.do(ctx, &flotillav1.Request{
		Shard:   uint64(w.Shard),
		Outcome: &flotillav1.Outcome{ClientId: w.Client, BirthMs: w.BirthMS, Seq: w.Seq},
	})
	if err != nil {
		return 0, fmt.Errorf("outcome: %w", err)
	}
	c.step(func(r *routing.Router, _ time.Time) { r.Forget(w) })
	switch response.GetOutcome() {
	case flotillav1.OutcomeState_APPLIED:
		if conditionsFailed(response) {
			return Refused, nil
		}
		return Applied, nil
	case flotillav1.OutcomeState_NOT_APPLIED:
		return NotApplied, nil
	case flotillav1.OutcomeState_EXPIRED:
		return Expired, nil
	}
	return 0, fmt.Errorf("outcome: %w: the answer has no outcome", ErrInternal)
}

// conditionsFailed reports whether the recorded response to a write shows that its conditions did not hold.
func conditionsFailed(response *flotillav1.Response) bool {
	if !response.GetCompared() {
		return true
	}
	conditionFailed := func(r *flotillav1.Result) bool { return r.GetStatus() == flotillav1.Result_CONDITION_FAILED }
	return len(response.GetResults()) > 0 && !slices.ContainsFunc(response.GetResults(), func(r *flotillav1.Result) bool { return !conditionFailed(r) })
}
