package main

// watchedKeyMutants returns bugs in WATCH of absent keys.
func watchedKeyMutants() []*mutant {
	const virtual = "./tests/virtual"
	return []*mutant{
		{
			name:    "exec-does-not-check-absent-keys",
			breaks:  "WATCH notices a key that came and went",
			changes: in("internal/redis/resp/absentkeys.go", "if answer.GetChanged() {", "if false && answer.GetChanged() {"),
			killers: by(virtual, "TestWatchNoticesAKeyThatCameAndWent"),
		},
		{
			name:    "batch-hides-a-key-that-came-and-went",
			breaks:  "a key that the programs of one batch create and delete leaves a trace",
			changes: in("internal/keys/keyspace/space.go", "k.lastValue != nil && !k.exists", "false"),
			killers: by(virtual, "TestWatchNoticesAKeyThatCameAndWentInOneBatch"),
		},
		{
			name:    "absent-keys-are-not-tracked",
			breaks:  "writes of other keys do not abort a transaction",
			changes: in("shardkv/internal/reads/ops.go", "p.IsAbsent && !r.isPrepared", "false"),
			killers: by("./shardkv", "TestAnAbsentKeyIsCheckedAgain"),
		},
	}
}
