package refusals

import (
	"errors"
	"fmt"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestOnlyAResponseWithoutAKindIsReadByItsWords(t *testing.T) {
	for message, want := range map[string]Kind{
		`NOPERM user "a" may not run get`:          Denied,
		"READONLY a Redis is being imported":       ReadOnly,
		"data is damaged: shard 1 cannot be read":  Damaged,
		"no answer in time":                        TimedOut,
		`the key "data is damaged: " is too large`: Other,
	} {
		if got := OfResponse(nil, message); got != want {
			t.Errorf("%q has the kind %v, want %v", message, got, want)
		}
		if got := OfResponse(Detail(Other), message); got != Other {
			t.Errorf("%q has overruled the detail with %v", message, got)
		}
	}
}

func TestAnErrorKeepsItsKind(t *testing.T) {
	const removed = "this node was removed from the cluster"
	for err, want := range map[error]Kind{
		Status(codes.Unavailable, "new words \xff", Detail(Damaged)):       Damaged,
		Status(codes.FailedPrecondition, removed, Detail(Other)):           Other,
		status.Error(codes.PermissionDenied, "new words"):                  Denied,
		Status(codes.FailedPrecondition, "new words", Detail(NodeRemoved)): NodeRemoved,
		status.Error(codes.FailedPrecondition, removed):                    Other,
		errors.New("data is damaged: .csv: no such file"):                  Other,
	} {
		for _, form := range []error{err, fmt.Errorf("n1: %w", err), fmt.Errorf("n1: %w", Plain(err))} {
			if got := Of(form); got != want {
				t.Errorf("%q has the kind %v, want %v", form, got, want)
			}
		}
	}
}
