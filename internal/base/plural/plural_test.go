package plural

import (
	"cmp"
	"testing"
)

func TestMend(t *testing.T) {
	for text, want := range map[string]string{
		"node 4 has 1 replicas with 3 MiB":             "node 4 has 1 replica with 3 MiB",
		"for 1 shards in 1 groups of 1 replicas":       "for 1 shard in 1 group of 1 replica",
		"1 nodes are up (1 cores), and 1 copies wait":  "1 node is up (1 core), and 1 copy waits",
		"its 1 shards go to others; 1 groups keep all": "its 1 shard goes to others; 1 group keeps all",
		"4 groups of 1 replicas":                       "4 groups of 1 replica",
		`the user "a 1 keys" has 1 keys`:               `the user "a 1 keys" has 1 key`,
		// These stay as they are.
		"11 replicas, 0.1 cores and 1,001 keys": "",
		"shard 1 moves, and node 1 copies it":   "",
		"0 of 1 replicas are up":                "",
		"1 nodeset":                             "",
	} {
		if got := Mend(text); got != cmp.Or(want, text) {
			t.Errorf("Mend(%q) = %q, want %q", text, got, cmp.Or(want, text))
		}
	}
}
