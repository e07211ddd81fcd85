package phrase

import "testing"

func TestPlural(t *testing.T) {
	for want, got := range map[string]string{
		"0 shards":     Count(0, "shard"),
		"1 shard":      Count(uint64(1), "shard"),
		"11 shards":    Count(11, "shard"),
		"0.5 cores":    Count(0.5, "core"),
		"1 copy waits": Plural(1, "copy waits", "copies wait"),
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestFormsOfAText(t *testing.T) {
	names := Names(func(id uint64) string { return map[uint64]string{1: "n1", 2: "n%d"}[id] })
	text := New("node %d, node %d and 4@%d 5@%d: %s, %q", Node(2), Node(9), NodeName(1), NodeName(9),
		New("node %d has %s", Node(1), StoredCount(1, "replica")), "node 1")
	for want, got := range map[string]string{
		`node 2, node 9 and 4@1 5@9: node 1 has 1 replicas, "node 1"`:            text.String(),
		`node 2, node 9 and 4@1 5@9: node 1 has 1 replica, "node 1"`:             text.Show(nil),
		`node 2 (n%d), node 9 and 4@n1 5@9: node 1 (n1) has 1 replica, "node 1"`: text.Show(names),
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
