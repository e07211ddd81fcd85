package shardctrler

import (
	"strings"
	"testing"
)

func TestDecisionReplayReachesThePlanner(t *testing.T) {
	r := newTestCluster(t, 3 /* nodes */, 16 /* shards */, 3 /* replicas */, 2 /* groups */)
	observed := allUp(r.state)
	r.apply(t, CommitPlan(r.state, observed, Plan(r.state, observed)))
	d := r.state.Decisions[0]
	if difference, err := (*Decision).Replay(&d); difference != "" || err != nil {
		t.Errorf("the replay returned the difference %q and the error %v, want neither", difference, err)
	}
	d.Planned = nil
	if difference, err := d.Replay(); !strings.Contains(difference, "another operation would be planned") || err != nil {
		t.Errorf("without the stored operations, the replay returned %q and the error %v, want a further operation", difference, err)
	}
}
