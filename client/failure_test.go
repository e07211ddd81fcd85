package client

import (
	"errors"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/routing"
)

// TestErrorsSayEachFactOnce compares whole error texts. An error matches sentinel errors such as ErrBusy, but its text
// must not repeat what the node's message already says.
func TestErrorsSayEachFactOnce(t *testing.T) {
	const noQuorum = "group 3 has no quorum: most of its replicas cannot be reached"
	for _, test := range []struct {
		failure  routing.Failure
		sentinel error
		want     string
	}{
		{routing.Failure{Last: routing.Cause(flotillav1.Code_NO_QUORUM), Message: noQuorum}, ErrNoQuorum,
			"timed out: " + noQuorum},
		{routing.Failure{Last: routing.Cause(flotillav1.Code_UNKNOWN), Message: noQuorum, Possible: true}, ErrUnknownOutcome,
			"outcome unknown: timed out: " + noQuorum + "; check the data before you repeat the write"},
		{routing.Failure{Last: routing.Cause(flotillav1.Code_UNKNOWN), Message: "outcome unknown", Possible: true}, ErrUnknownOutcome,
			"outcome unknown: timed out: the group did not confirm the request; check the data before you repeat the write"},
		{routing.Failure{Last: routing.Cause(flotillav1.Code_BUSY), Message: "busy"}, ErrBusy,
			"timed out: busy"},
		{routing.Failure{Last: routing.CauseLocked, Message: "a transaction has locked a key, and waits for group 5"}, ErrBusy,
			"timed out: a transaction has locked a key, and waits for group 5"},
		{routing.Failure{Reason: routing.ReasonCrossShard, Last: routing.CauseNoMap, Message: "the cluster must first finish its upgrade"}, ErrCrossShard,
			"keys in different shards: the cluster must first finish its upgrade"},
		{routing.Failure{Last: routing.CauseUnsent, Message: "n1:7000: connection refused"}, ErrUnavailable,
			"timed out: node unreachable: n1:7000: connection refused"},
		{routing.Failure{Last: routing.CauseForeign, Message: "n1:7000: it belongs to another cluster"}, ErrOtherCluster,
			"timed out: n1:7000: it belongs to another cluster"},
		{routing.Failure{Reason: routing.ReasonInvalid, Last: routing.Cause(flotillav1.Code_INVALID)}, ErrInvalid,
			"invalid request"},
		{routing.Failure{Reason: routing.ReasonInvalid, Last: routing.Cause(flotillav1.Code_INVALID), Message: "too long"}, ErrInvalid,
			"invalid request: too long"},
	} {
		if err := errorOf(&test.failure); err.Error() != test.want || !errors.Is(err, test.sentinel) {
			t.Errorf("got  %v\nwant %s, which is %q", err, test.want, test.sentinel)
		}
	}
}
