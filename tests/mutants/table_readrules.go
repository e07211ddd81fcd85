package main

// readRuleMutants returns bugs in the rules for locks and expiry that all reads share.
func readRuleMutants() []*mutant {
	return []*mutant{
		{
			name:    "rule-program-ignores-the-time-of-a-lock",
			breaks:  "a read that passes a lock has the lock's time",
			changes: in("shardkv/internal/reads/program.go", "now = keys.passedLock.Time", ""),
			killers: by("./shardkv", "TestAProgramThatPassesALockHasItsTime"),
		},
		{
			name:    "rule-barrier-outlasts-the-view",
			breaks:  "writers do not wait for a read-only script to end",
			changes: in("shardkv/read.go", "r.mayHoldBackLocks = !o.Found.IsSingleKey", ""),
			killers: by("./shardkv", "TestARunningScriptHoldsBackNoLock"),
		},
		{
			name:    "rule-only-the-first-lock-counts",
			breaks:  "a stale read waits for each lock that is too old",
			changes: in("shardkv/internal/reads/source.go", "return obstacle.Kind == unhindered", "return false"),
			killers: by("./shardkv", "TestAStaleReadChecksEachLock"),
		},
		{
			name:    "rule-script-forgets-a-passed-lock",
			breaks:  "a slow script can read a key that is always locked",
			changes: in("shardkv/internal/reads/source.go", "return s.foundLocks[owner]", "return nil"),
			killers: by("./shardkv", "TestAScriptPassesALockThatEndsWhileItRuns"),
		},
		{
			name:    "rule-stale-script-passes-locks-in-several-shards",
			breaks:  "a script sees all of a transaction or nothing",
			changes: in("shardkv/internal/reads/program.go", "len(s.foundLocks) > 0", "keys.passedLock != nil"),
			killers: by("./shardkv", "TestAStaleScriptSeesAllOfATransactionOrNothing"),
		},
		{
			name:    "rule-hash-lapses-with-a-lasting-field",
			breaks:  "a hash exists as long as any of its fields",
			changes: in("shardkv/internal/machine/fields.go", "d.uint() != 2*fieldCount", "d.uint() > 2*fieldCount"),
			killers: by("./shardkv", "TestAHashLapsesOnlyWithAllItsFields"),
		},
		{
			name:    "rule-lapsed-hash-fails-a-watch",
			breaks:  "a key that was read as absent compares as absent",
			changes: in("shardkv/internal/batches/program.go", "(version == 0 &&", "(false &&"),
			killers: by("./shardkv", "TestALapsedHashComparesAsAbsent"),
		},
		{
			name:    "rule-old-entries-hide-a-lapsed-hash",
			breaks:  "entries below level 7 apply as they did",
			changes: in("shardkv/internal/machine/scratch.go", "m.state.Level >= protocol.Level7", "true"),
			killers: by("./shardkv", "TestEntriesHideALapsedHashFromLevel7"),
		},
		{
			name:    "rule-batch-holds-back-no-lock",
			breaks:  "a program gets a key that is locked again and again",
			changes: in("shardkv/internal/leader/batch.go", "locks.Barrier", "locks.Read"),
			killers: by("./shardkv/internal/leader", "TestAProgramHoldsBackLocksOnlyBriefly"),
		},
		{
			name:    "rule-batch-holds-back-locks-forever",
			breaks:  "a program cannot deadlock with the locks that it holds back",
			changes: in("shardkv/internal/leader/txn.go", "g.endLateBarriers()", ""),
			killers: by("./shardkv/internal/leader", "TestAProgramHoldsBackLocksOnlyBriefly"),
		},
		{
			name:    "rule-proposed-program-is-refused",
			breaks:  "a refused program has no effect",
			changes: in("shardkv/internal/leader/wait.go", "if w.Owner.barrierEnd.IsZero() {", "if true {"),
			killers: by("./shardkv/internal/leader", "TestAProgramThatHoldsBackLocksIsNotRefusedAsAWaiter"),
		},
		{
			name:    "rule-watch-misses-the-stored-version",
			breaks:  "only a write aborts a transaction that watches a key",
			changes: in("internal/redis/resp/ops.go", "AnyType = true", "AnyType = false"),
			killers: by("./tests/virtual", "TestWatchingAnExpiredHashAbortsNothing"),
		},
	}
}
