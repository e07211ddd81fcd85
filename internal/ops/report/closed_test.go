package report

import (
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// TestTheLagIsThatOfTheSlowestGroup checks that the slowest group determines the lag, and that the warning distinguishes
// a stopped process from a slow one.
func TestTheLagIsThatOfTheSlowestGroup(t *testing.T) {
	now := time.UnixMilli(1_000_000)
	for _, c := range []struct {
		reason flotillav1.Closure_Reason
		// reached and reported are the times in the slowest group's closed state, in Unix milliseconds.
		reached, reported int64
		text, warning     string
	}{
		{flotillav1.Closure_FOLLOW, 998_500, 999_900, "1.5s behind its primary", ""},
		{flotillav1.Closure_FOLLOW, 900_000, 999_900, "1m40s behind", "flotilla follow is 1m40s behind"},
		{flotillav1.Closure_IMPORT, 970_000, 980_000, "30s behind it", "flotilla import has not reported for 20s"},
		{flotillav1.Closure_FREEZE, 0, 0, "is frozen", ""},
	} {
		s := &flotillav1.ClusterStatus{Groups: []*flotillav1.GroupStatus{
			{},
			{Closure: &flotillav1.Closure{Reason: c.reason, Reached: c.reached, Reported: c.reported}},
			{Closure: &flotillav1.Closure{Reason: c.reason, Reached: 999_999, Reported: 999_999}},
		}}
		closed, found := ClosedStateOfCluster(s, now)
		warning := closed.Warning()
		hasNeedlessWarning := c.warning == "" && warning != ""
		if !found || !strings.Contains(closed.Text(), c.text) || !strings.HasPrefix(warning, c.warning) ||
			hasNeedlessWarning {
			t.Errorf("got %q and the warning %q, want %q and %q", closed.Text(), warning, c.text, c.warning)
		}
	}
}
