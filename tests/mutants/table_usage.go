package main

// usageMutants returns bugs that make flotilla usage show wrong figures, or keys that it must not show.
func usageMutants() []*mutant {
	const sampling = "shardkv/internal/sampling"
	return []*mutant{
		{
			name:    "usage-ignores-patterns",
			breaks:  "usage counts only keys that the user may read",
			changes: in(sampling+"/keys.go", "g.user.MayStored(catalog.Read, name)", "g.user.MayStored(catalog.Read, name) || true"),
			killers: by("./"+sampling, "TestOnlyReadableKeysCount"),
		},
		{
			name:    "usage-draws-found-keys-again",
			breaks:  "a large key counts once, however many draws meet it",
			changes: in(sampling+"/pass.go", "p.found[p.hash(k.name)] = true", "p.found[p.hash(k.name)] = false"),
			killers: by("./"+sampling, "TestTheMarginsHold"),
		},
		{
			name:    "usage-ignores-separated-values",
			breaks:  "draws follow the bytes of values that are not in tables",
			changes: in("raft/statestore/draw.go", "d.separated, _ = e.files.SeparatedSizes(whole)", "_, _ = e.files.SeparatedSizes(whole)"),
			killers: by("./"+sampling, "TestTheMarginsHold"),
		},
		{
			name:    "usage-counts-moved-shard-twice",
			breaks:  "a shard that moves counts once",
			changes: in("internal/ops/usage/collection.go", "case c.shards[shard].isCounted:", "case c.shards[shard].isCounted && a.Group == 2:"),
			killers: by("./internal/ops/usage", "TestAMovingShardCountsOnce"),
		},
	}
}
