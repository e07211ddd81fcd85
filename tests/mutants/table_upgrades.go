package main

// upgradeMutants returns bugs in upgrades and in the handling of wrong clocks. The cluster
// simulation finds them.
func upgradeMutants() []*mutant {
	const sim = "./tests/sim"
	return []*mutant{
		{
			name:    "level-raised-without-preparation",
			breaks:  "every node prepares its files before the cluster gets a feature level; otherwise an old release could open them",
			changes: in("shardctrler/upgrade.go", "\t\t\tlevels.ask(ctx, steps, levels.targetLevel)\n", ""),
			killers: []killer{{pkg: sim, test: "TestSeeds", args: []string{"-seeds", "200"}}},
		},
		{
			name:    "clocks-stay-ahead",
			breaks:  "from feature level 2 on the time of a group steps back once the clocks are right, so that later keys expire on time",
			changes: in("shardkv/internal/machine/time.go", "&& level >= protocol.Level2", "&& level < protocol.Level2"),
			killers: by(sim, "TestWritesAfterClocksWereAhead"),
		},
	}
}
