package main

// lookupMutants returns bugs in the optimizations that let a replica skip lookups.
func lookupMutants() []*mutant {
	const statestore, machine = "./raft/statestore", "./shardkv/internal/machine"
	// The simulator stops at the first seed that finds the bug. The rarest bug needs about 30 seeds.
	races := []killer{{pkg: "./tests/sim", test: "TestRaces", args: []string{"-seeds", "200"}}}
	basis := append(byRapid(machine, "TestABasisChangesNoOutcome"), races...)
	return []*mutant{
		{
			name:   "index-trusts-the-hash",
			breaks: "keys with equal hashes stay apart",
			changes: in("raft/statestore/table.go",
				"n != 0 && string(t.keyOf(t.entry(n))) != string(key)", "false"),
			killers: by(statestore, "TestKeysWithEqualHashesStayApart"),
		},
		{
			name:   "compactions-rest-while-behind",
			breaks: "compactions pause for only a fraction of the time that they were idle",
			changes: in("raft/statestore/pace.go",
				"p.pauseBudget -= pause", ""),
			killers: by(statestore, "TestCompactionsRestOnlyAfterTheyWereIdle"),
		},
		{
			name:    "small-scan-sorts-the-buffer",
			breaks:  "a rare scan of a few keys holds up no commits",
			changes: in("raft/statestore/order.go", "matches > unsortedCount/filteredPart", "matches > 0"),
			killers: by(statestore, "TestOnlyLargeOrFrequentScansSortATable"),
		},
		{
			name:    "scans-sift-for-ever",
			breaks:  "the cost of frequent scans does not depend on the size of the buffer",
			changes: in("raft/statestore/order.go", "o.filterCost += passCost", "o.filterCost = passCost"),
			killers: by(statestore, "TestOnlyLargeOrFrequentScansSortATable"),
		},
		{
			name:    "commit-waits-for-a-resting-drain",
			breaks:  "a flush does not pause while a caller waits for it",
			changes: in("raft/statestore/buffer.go", "\tdefer b.owner.suspendPauses()()\n", ""),
			killers: by(statestore, "TestNobodyWaitsForARestingDrain"),
		},
		{
			name:    "next-log-file-comes-late",
			breaks:  "the log's next file is prepared without pauses once it is needed soon",
			changes: in("raft/logstore/writer.go", "\ts.files.afterWrite()\n", ""),
			killers: by("./raft/logstore", "TestTheNextFileIsMadeSlowlyUntilItIsNeeded"),
		},
		{
			name:    "flush-rests-only-between-buffers",
			breaks:  "a flush does not occupy a core for long",
			changes: in("raft/statestore/pace.go", "s.drainAll(pace.pause, b)", "s.drainAll(noPause, b)"),
			killers: by(statestore, "TestNobodyWaitsForARestingDrain"),
		},
		{
			name:   "flush-rests-while-behind",
			breaks: "a flush speeds up if commits pile up",
			changes: in("raft/statestore/pace.go",
				" || s.unflushedBytes.Load() >= int64(s.budgetBytes/hurryPart)", ""),
			killers: by(statestore, "TestAFlushRestsUnlessCommitsPileUp"),
		},
		{
			name:    "bulk-leaves-a-hot-value",
			breaks:  "a value that bypasses the hot table removes the earlier value from it",
			changes: in("raft/statestore/hot.go", "b.owner.hot.forget(nextVersion, t.keyOf(e))", ""),
			killers: by(statestore, "TestBulkDataIsHotOnlyAfterARead"),
		},
		{
			name:    "hot-table-survives-a-large-batch",
			breaks:  "the hot table forgets what a batch changes in Pebble directly",
			changes: in("raft/statestore/buffer.go", "b.bypass(func() error { return b.apply(batch, noPause) })", "b.apply(batch, noPause)"),
			killers: by(statestore, "TestALargeBatchInvalidatesHotKeys"),
		},
		{
			name:   "hot-key-not-updated",
			breaks: "a drain updates the hot table",
			changes: in("raft/statestore/hot.go",
				"b.owner.hot.add(nextVersion, t.keyOf(e), t.valueOf(e), !e.deleted)", ""),
			killers: by(statestore, "TestAKeyStaysHotThroughFlushes"),
		},
		{
			name:   "view-sees-a-later-hot-value",
			breaks: "a view shows one state",
			changes: in("raft/statestore/hot.go",
				"entry.commit > version.drains", "entry.commit == invalidated"),
			killers: by(statestore, "TestAKeyStaysHotThroughFlushes"),
		},
		{
			name:   "late-reader-fills-the-hot-table",
			breaks: "only the latest value enters the hot table",
			changes: in("raft/statestore/hot.go",
				"version == b.stored.dataVersion && !b.stored.isChanging(key)", "!b.stored.isChanging(key)"),
			killers: by(statestore, "TestAnOldViewAddsNothingToTheHotTable"),
		},
		{
			name:    "reader-overtakes-a-drain",
			breaks:  "nothing that was read enters the hot table during a drain",
			changes: in("raft/statestore/hot.go", " && !b.stored.isChanging(key)", ""),
			killers: by(statestore, "TestAReaderDuringADrainAddsNothingToTheHotTable"),
		},
		{
			name:   "hot-table-outlives-an-install",
			breaks: "the hot table forgets what an install or a range replaces",
			changes: in("raft/statestore/hot.go",
				"defer setNamespace(b.owner.hot.namespaces.Add(1))", "defer setNamespace(1)"),
			killers: by(statestore, "TestAnInstallInvalidatesHotKeys"),
		},
		{
			name:   "set-reads-in-a-used-shard",
			breaks: "a SET does not read the record that it replaces",
			changes: in("shardkv/internal/machine/collection.go",
				" || !x.target.paged.mayHavePages(key) {", " {"),
			killers: by(machine, "TestASetReadsNothingInAUsedShard"),
		},
		{
			name:   "scan-misses-new-pages",
			breaks: "a key that gets pages during a scan is in the filter",
			changes: in("shardkv/internal/machine/paged_keys.go",
				"\tp.filter.add(key)\n\tp.nextFilter.add(key)\n", "\tp.filter.add(key)\n"),
			killers: by(machine, "TestAScanFindsAllKeysWithPages"),
		},
		{
			name:    "filter-misses-late-pages",
			breaks:  "a key whose pages are stored after it is in the filter",
			changes: in("shardkv/internal/machine/effects.go", "\tx.target.notePage(key, &r)\n", ""),
			killers: by(machine, "TestAScanFindsAllKeysWithPages"),
		},
		{
			name:    "key-without-pages-leaves-a-rest",
			breaks:  "replicas store the same data, whether or not they read a large value that has no page",
			changes: in("shardkv/internal/machine/collection.go", "err != nil || !found {", "err != nil && !found {"),
			killers: by(machine, "TestAScanFindsAllKeysWithPages"),
		},
		{
			name:    "scan-before-level-four",
			breaks:  "below level 4, a large value without a page leaves a rest",
			changes: in("shardkv/internal/machine/paged_keys.go", ".Level < protocol.Level4", ".Level < protocol.Level3"),
			killers: by(machine, "TestAScanFindsAllKeysWithPages"),
		},
		{
			name:   "batch-always-reads",
			breaks: "a batch needs no lookup if there is no conflict",
			changes: in("shardkv/internal/machine/last_writes.go",
				"knownUnchanged && !m.ReadsAll", "false"),
			killers: by(machine, "TestAnUndisturbedBatchReadsNothing"),
		},
		{
			name:   "basis-ignores-deletions",
			breaks: "the check for conflicts notices a deleted key",
			changes: in("shardkv/internal/machine/effects.go",
				"\tx.batch.Delete(storeKey)\n\tx.machine.lastWrites.note(key)\n", "\tx.batch.Delete(storeKey)\n"),
			killers: basis,
		},
		{
			name:   "basis-ignores-clears",
			breaks: "the check for conflicts notices a cleared key",
			changes: in("shardkv/internal/machine/effects.go",
				"\tx.machine.lastWrites.noteAll()\n", ""),
			killers: basis,
		},
		{
			name:   "basis-ignores-time",
			breaks: "the check for conflicts compares a key that has expired meanwhile",
			changes: in("shardkv/internal/machine/last_writes.go",
				" && m.state.Time < basis.Until", ""),
			killers: append(by(machine, "TestAKeyThatHasExpiredSinceItWasReadIsCompared"), races...),
		},
		{
			name:   "basis-ignores-an-early-leader",
			breaks: "the check for conflicts compares a key that has not expired yet",
			changes: in("shardkv/internal/machine/last_writes.go",
				"basis.From <= m.state.Time && ", ""),
			killers: basis,
		},
		{
			name:   "basis-ignores-a-restart",
			breaks: "a replica knows no writes from before its start",
			changes: in("shardkv/internal/machine/restore.go",
				"lastWrites{lastUnknownChange: applied}", "lastWrites{}"),
			killers: basis,
		},
		{
			name:   "basis-ignores-writes",
			breaks: "the check for conflicts notices a written key",
			changes: in("shardkv/internal/machine/last_writes.go",
				"*w.slot(key) = w.index", "_ = key"),
			killers: basis,
		},
	}
}
