package storedtext

import (
	"cmp"
	"testing"
)

func TestReason(t *testing.T) {
	names := func(id uint64) string { return map[uint64]string{1: "n1", 2: "n3"}[id] }
	for stored, shown := range map[string]string{
		"node 2 leads, but node 1 is preferred":       "node 2 (n3) leads, but node 1 (n1) is preferred",
		"Node 2: its disk is 90 % full":               "Node 2 (n3): its disk is 90 % full",
		"epoch 3: 1@1 4@2(learner) 5@9":               "epoch 3: 1@n1 4@n3(learner) 5@9",
		"for 1 shards in 1 groups of 1 replicas":      "for 1 shard in 1 group of 1 replica",
		"1 nodes are up (1 cores), and 1 shards stay": "1 node is up (1 core), and 1 shard stays",
		"4@2 4@1(gone) 5@1: 100 % of node 1":          "4@n3 4@n1(gone) 5@n1: 100 % of node 1 (n1)",
		`the zone "a \" 1 keys node 2 " has 1 keys`:   `the zone "a \" 1 keys node 2 " has 1 key`,
		"until noon: 1 shards stay where they are":    "until noon: 1 shard stays where it is",
		"config 2: 1 are added, and get 1 shards":     "config 2: 1 is added, and gets 1 shard",
		"1 are removed, and the others get 2 shards":  "1 is removed, and the others get 2 shards",
		"after 1 shards with 1.5 KiB have moved":      "after 1 shard with 1.5 KiB has moved",

		"1 shards whose moves have not begun stay where they are": "1 shard whose move has not begun stays where it is",

		// These stay as they are.
		"11 shards stay where they are":               "",
		"node 2 (n3) is down, and so is node 1 (4@2)": "",
		"11 replicas, 0.1 cores and 1,001 keys":       "",
		"0 of 1 replicas, and shard 1 moves":          "",
		"mynode 2 has /data/node 2/log and 100%d":     "",
		"007 and 123456789012345678001234567890":      "",
		`the truncated "wave 1 shards`:                "",
	} {
		text := Reason(stored)
		if got, want := text.Show(names), cmp.Or(shown, stored); got != want || text.String() != stored {
			t.Errorf("%q is read as %q and shown as %q, want %q", stored, text, got, want)
		}
	}
}
