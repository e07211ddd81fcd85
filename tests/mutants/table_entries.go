package main

// frozenEntryMutants returns changes to what the log entries of a data group do.
func frozenEntryMutants() []*mutant {
	const machine = "shardkv/internal/machine"
	return []*mutant{
		{
			name:    "kind-of-entry-without-a-history",
			breaks:  "a pinned history applies each kind of entry",
			changes: in(machine+"/command_decode.go", "\tcase commandInsert:\n", "\tcase commandInsert, 46:\n"),
			killers: by("./"+machine, "TestReleasedBytes"),
		},
		{
			name:    "frame-refuses-one-operation-earlier",
			breaks:  "every release refuses the same commands of a frame",
			changes: in(machine+"/frame.go", "n == frameOpsMax", "n == frameOpsMax-1"),
			killers: by("./"+machine, "TestReleasedBytes"),
		},
		{
			name:    "kind-of-item-without-a-history",
			breaks:  "a pinned history applies each kind of item of a move",
			changes: in(machine+"/move_import.go", "\tcase itemSession:\n", "\tcase itemSession, 'X':\n"),
			killers: by("./"+machine, "TestReleasedBytes"),
		},
		{
			name:    "scan-in-an-entry-returns-more-keys",
			breaks:  "every release ends the page of a scan in an entry at the same key",
			changes: in(machine+"/view.go", "keysMax: scanKeysMax,", "keysMax: countKeysMax,"),
			killers: by("./"+machine, "TestReleasedBytes"),
		},
		{
			name:    "backlog-after-a-loss-ends-earlier",
			breaks:  "every release applies the entries after a loss of keys in the same way",
			changes: in(machine+"/loss_backlog.go", "entry <= l.backlogEnd", "entry < l.backlogEnd"),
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
