package protocol

import (
	"errors"
	"fmt"
	"testing"
)

// TestUpgrade takes a cluster from level 1 to level 2: nodes of both releases work together until
// the first node is prepared for level 2.
func TestUpgrade(t *testing.T) {
	old := Node{"a", Range{Current: 1, Oldest: 1}}
	upgraded := Node{"b", Range{Current: 2, Oldest: 1}}
	prepared := Node{"c", Range{Current: 2, Oldest: 2}}
	for _, pair := range [][2]Node{{old, old}, {old, upgraded}, {upgraded, upgraded}, {upgraded, prepared}, {prepared, prepared}} {
		if err := errors.Join(Check(pair[0], pair[1]), Check(pair[1], pair[0])); err != nil {
			t.Error(err)
		}
	}
	const want = "a supports feature levels up to 1, but c requires level 2: upgrade a first, to release 0.2.0 or a later one"
	for _, err := range []error{Check(old, prepared), Check(prepared, old)} {
		if _, ok := errors.AsType[*MismatchError](err); !ok || err.Error() != want {
			t.Errorf("refused with %v, want %s", err, want)
		}
	}
}

func TestANodeThatSendsNoRangeCountsAsLevelOne(t *testing.T) {
	if got := ReportedRange(0, 0); got != (Range{1, 1}) {
		t.Errorf("ReportedRange(0, 0) = %+v, want level 1", got)
	}
	if got := ReportedRange(3, 2); got != (Range{3, 2}) {
		t.Errorf("ReportedRange(3, 2) = %+v, want {3 2}", got)
	}
}

func TestARepeatedRefusalIsNotReportedAsNew(t *testing.T) {
	var r Refusals
	for i, c := range []struct {
		node, reason string
		isNew        bool
	}{{"a", "x", true}, {"a", "x", false}, {"a", "y", true}, {"b", "x", true}, {"a", "x", false}} {
		if r.Record(c.node, c.reason) != c.isNew {
			t.Errorf("step %d: Record did not return isNew of %+v", i, c)
		}
	}
	r.Forget("a")
	if r.Record("b", "x") || !r.Record("a", "x") || !r.Record("a", "y") {
		t.Error("Forget did not remove exactly the refusals of node a")
	}
	for i := range 10 * refusalsMax {
		r.Record(fmt.Sprint(i), "x")
		if len(r.logged) > refusalsMax {
			t.Fatalf("%d refusals are remembered", len(r.logged))
		}
	}
}
