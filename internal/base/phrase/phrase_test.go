package phrase

import (
	"errors"
	"testing"
)

func TestShow(t *testing.T) {
	names := Names(func(id uint64) string { return map[uint64]string{1: "n1", 2: "n%d"}[id] })
	for want, text := range map[string]Text{
		"for 1 shard in 11 groups of 1 replica":      New("for %d shards in %d groups of %d replicas", 1, 11, 1),
		"1 node is up (1 core), and 1 copy waits":    New("%d nodes are up (%g cores), and %d copies wait", 1, 1.0, 1),
		"1 shard goes; 1 group has 90 % of 1 key":    New("%d shards go; %[1]d groups have %.0f %% of %[1]d keys", 1, 90.1),
		"shard 1 moves, and node 1 (n1) copies it":   New("shard %d moves, and node %d copies it", 1, 1),
		"0 of 1 replicas, 0.1 cores, 1 nodeset":      New("%d of %d replicas, %g cores, %d nodeset", 0, 1, 0.1, 1),
		"Node 2 (n%d), node 9, mynode 2":             New("Node %d, node %d, mynode %d", 2, 9, 2),
		"node 1 (n1) is down":                        New("node %d (%s) is down", 1, "n1"),
		"4@n1(learner) 5@9":                          New("%d@%d(learner) %d@%d", 4, 1, 5, 9),
		"next: node 1 (n1) gets 1 shard":             New("next: %s", New("node %d gets %d shards", 1, 1)),
		`wave 1 shards.csv, "node 1", 4@1: 1 shards`: New("%s, %q, %v: %s shards", "wave 1 shards.csv", "node 1", errors.New("4@1"), "1"),
	} {
		if got := text.Show(names); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestFormsWithoutNames(t *testing.T) {
	text := New("node %d has %s", 1, New("%d replicas", 1))
	if got, want := text.String(), "node 1 has 1 replicas"; got != want {
		t.Errorf("stored as %q, want %q", got, want)
	}
	if got, want := text.Show(nil), "node 1 has 1 replica"; got != want {
		t.Errorf("shown as %q, want %q", got, want)
	}
}
