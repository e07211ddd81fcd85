package managecmd

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestABalancedClusterShowsWhatItsLoadHoldsUp(t *testing.T) {
	var out strings.Builder
	busy := &flotillav1.BalanceObstacle{Kind: flotillav1.BalanceObstacle_KIND_BLOCKED, Text: "balancing by size waits"}
	printQueueSummary(&out, &flotillav1.ListCopiesResponse{Balanced: true, Obstacles: []*flotillav1.BalanceObstacle{busy}})
	if want := goal.BalancedText + "\n" + busy.Text + "\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}
