package main

// frozenEntryMutants returns changes to what the log entries of a data group do.
func frozenEntryMutants() []*mutant {
	const machine = "shardkv/internal/machine"
	return []*mutant{
		{
			name:    "kind-of-entry-without-a-history",
			breaks:  "a pinned history applies each kind of entry",
			changes: in(machine+"/command.go", "\tcase commandInsert:\n", "\tcase commandInsert, 46:\n"),
			killers: by("./"+machine, "TestReleasedBytes"),
		},
		{
			name:    "frame-refuses-one-operation-earlier",
			breaks:  "every release refuses the same commands of a frame",
			changes: in(machine+"/frame.go", "n == frameOpsMax", "n == frameOpsMax-1"),
			killers: by("./"+machine, "TestReleasedBytes"),
		},
		{
			name:    "limit-of-intents-is-tuned",
			breaks:  "every release takes the same number of intents",
			changes: in(machine+"/txn.go", "intentsMax = 16_384", "intentsMax = 32_768"),
			killers: by("./"+machine, "TestReleasedLimits"),
		},
	}
}
