package main

// frozenConfigMutants returns changes of what the config group stores, with which the nodes of two releases diverge.
func frozenConfigMutants() []*mutant {
	const topology = "shardctrler/internal/topology"
	return []*mutant{
		{
			name:    "event-of-a-replica-move-is-reworded",
			breaks:  "an order to move a replica stores the same event in every release",
			changes: in(topology+"/order_replicas.go", `fmt.Sprintf("an operator wants its replica on`, `fmt.Sprintf("an operator needs its replica on`),
			killers: by("./"+topology, "TestRecordsOfARelease"),
		},
		{
			name:    "zone-rule-of-orders-is-tuned",
			breaks:  "every release accepts the same orders to move a replica",
			changes: in(topology+"/order_zones.go", "const leaderZoneRank = -0.25", "const leaderZoneRank = 0"),
			killers: by("./"+topology, "TestRecordsOfARelease"),
		},
		{
			name:    "node-with-a-skipped-id-is-deleted",
			breaks:  "every release deletes the same node at the limit of nodes",
			changes: in(topology+"/nodes.go", "n.State == shardmap.NodeRemoved && !d.Lost.Nodes.contains(uint64(n.ID)) &&", "n.State == shardmap.NodeRemoved &&"),
			killers: by("./"+topology, "TestRecordsOfAReleaseInRareCases"),
		},
		{
			name:    "new-command-has-no-pinned-history",
			breaks:  "a pinned history applies each kind of command",
			changes: in(topology+"/codec_command.go", "case tagResumeMoves:", "case tagResumeMoves, 200:"),
			killers: by("./"+topology, "TestRecordsOfARelease"),
		},
	}
}
