package client

import (
	"errors"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/routing"
)

// A write to a full group fails with ErrNoSpace. If an earlier attempt may have had an effect, its outcome is also
// unknown.
func TestNoSpaceIsTyped(t *testing.T) {
	const message = "no space left on the nodes of group 3 (n1, n2)"
	f := &routing.Failure{Reason: routing.ReasonInvalid, Last: routing.CauseNoSpace, Message: message}
	err := errorOf(f)
	var codedErr interface{ Code() flotillav1.Code }
	if !errors.Is(err, ErrNoSpace) || errors.Is(err, ErrUnknownOutcome) || err.Error() != message || !errors.As(err, &codedErr) || codedErr.Code() != flotillav1.Code_INVALID {
		t.Errorf("got %v, want ErrNoSpace with the node's message and the code INVALID", err)
	}
	// The Redis port of a node checks for this method.
	var noSpaceErr interface{ NoSpace() bool }
	if !errors.As(err, &noSpaceErr) || !noSpaceErr.NoSpace() {
		t.Errorf("%v has no method NoSpace that returns true", err)
	}
	f.Possible = true
	err = errorOf(f)
	if errors.As(err, &noSpaceErr) || !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, ErrNoSpace) {
		t.Errorf("after an attempt whose outcome is unknown: %v", err)
	}
}
