package report

import (
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestTheRemedySaysWhetherWaitingHelps(t *testing.T) {
	const now, hour = 1_000, 3_600_000
	for name, test := range map[string]struct {
		replicas     uint32
		replacedAt   int64
		configLeader uint64
		want         string
	}{
		"before the repair": {3, hour, 1, ", or wait for the repair, which begins at 1970-01-01T01:00:00Z"},
		"during the repair": {3, now, 1, ", or wait until other nodes have the copies"},
		"no config leader":  {3, 0, 0, "; nothing is repaired while the config group has no leader"},
		"nine replicas":     {9, hour, 1, ", or wait for the repair, which begins at 1970-01-01T01:00:00Z"},
	} {
		s := clusterOf(test.replicas, slices.Repeat([]string{"up"}, int(test.replicas))...)
		s.Health, s.Groups[0].LeaderNode = &flotillav1.HealthFacts{NowMs: now}, test.configLeader
		s.Nodes[2].Node.State, s.Nodes[2].ReplacedAtMs = "down", test.replacedAt
		s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: 20, State: "up"}})
		if got, want := SurvivalOf(s).ShortGroups[1].Remedy, "start node 3 (c) again"+test.want; got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestANodeWithAnotherHistoryIsNotToBeStarted(t *testing.T) {
	s := clusterOf(3, "up", "up", "down")
	s.Nodes[2].StopCause = flotillav1.StopCause_STOP_CAUSE_DIVERGED
	if got := SurvivalOf(s).ShortGroups[0].Remedy; got != "follow docs/runbooks/diverged.md" {
		t.Errorf("the remedy is %q, want the runbook", got)
	}
}
