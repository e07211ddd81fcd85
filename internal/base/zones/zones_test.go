package zones

import "testing"

func TestCanSurviveZoneLoss(t *testing.T) {
	for _, c := range []struct {
		voters int
		// nodes has one letter for each node, which names its zone.
		nodes string
		want  bool
	}{
		{1, "abc", false}, {3, "abc", true}, {3, "aabb", false}, {4, "aabbcc", false}, {4, "abcd", true},
		{5, "aaabc", false}, {5, "aabbc", true}, {5, "abcd", false},
	} {
		nodes := make(map[string]int)
		for _, zone := range c.nodes {
			nodes[string(zone)]++
		}
		if got := CanSurviveZoneLoss(c.voters, nodes); got != c.want {
			t.Errorf("%d voters on nodes in the zones %s: got %t, want %t", c.voters, c.nodes, got, c.want)
		}
	}
}
