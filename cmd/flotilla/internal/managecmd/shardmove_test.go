package managecmd

import (
	"strings"
	"testing"
)

func TestAPlanWarnsOfACommentThatMayBeARow(t *testing.T) {
	var stderr strings.Builder
	plan, err := readPlan(strings.NewReader("ticket,shard,group\n# 12,7,3\n13,1,5\n"), &stderr, "-")
	if len(plan) != 1 || !strings.Contains(stderr.String(), "line 2 is skipped") {
		t.Errorf("got the plan %v (error %v) and the warning %q, want one move and a warning about line 2", plan, err, &stderr)
	}
}
