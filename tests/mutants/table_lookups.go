package main

// lookupMutants returns bugs in the optimizations that let a replica skip lookups, and in the pacing of flushes and
// compactions. The hot table is the state store's cache of frequently used values.
func lookupMutants() []*mutant {
	const statestore, machine = "./raft/statestore", "./shardkv/internal/machine"
	// The simulator stops at the first seed that finds the bug. The rarest bug needs about 30 seeds.
	races := []killer{{pkg: "./tests/sim", test: "TestRaces", args: []string{"-seeds", "200"}}}
	basis := append(byRapid(machine, "TestABasisChangesNoOutcome"), races...)
	return []*mutant{
		{
			name:   "index-trusts-the-hash",
			breaks: "different keys with equal hashes are not confused",
			changes: in("raft/statestore/internal/memtable/table.go",
				"n != 0 && string(t.Key(t.entry(n))) != string(key)", "false"),
			killers: by(statestore+"/internal/memtable", "TestKeysWithEqualHashesStayApart"),
		},
		{
			name:   "compactions-pause-while-behind",
			breaks: "the pauses of compactions add up to only a fraction of their earlier idle time",
			changes: in("raft/statestore/pace.go",
				"p.pauseBudget -= pause", ""),
			killers: by(statestore, "TestCompactionsRestOnlyAfterTheyWereIdle"),
		},
		{
			name:    "commit-waits-for-a-paused-flush",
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
			name:    "flush-pauses-only-between-buffers",
			breaks:  "a flush does not occupy a core for long",
			changes: in("raft/statestore/pace.go", "s.drainAll(pace.pause, b)", "s.drainAll(noPause, b)"),
			killers: by(statestore, "TestNobodyWaitsForARestingDrain"),
		},
		{
			name:   "flush-pauses-while-behind",
			breaks: "a flush speeds up if commits pile up",
			changes: in("raft/statestore/pace.go",
				" || s.unflushedBytes.Load() >= int64(s.budgetBytes/hurryPart)", ""),
			killers: by(statestore, "TestAFlushRestsUnlessCommitsPileUp"),
		},
		{
			name:    "bulk-leaves-a-hot-value",
			breaks:  "a value that bypasses the hot table removes the earlier value from it",
			changes: in("raft/statestore/hot.go", "b.owner.hot.forget(nextVersion, t.Key(e))", ""),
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
			breaks: "draining the write buffer updates the hot table",
			changes: in("raft/statestore/hot.go",
				"b.owner.hot.add(nextVersion, t.Key(e), t.Value(e), !e.IsDeleted())", ""),
			killers: by(statestore, "TestAKeyStaysHotThroughFlushes"),
		},
		{
			name:   "view-sees-a-later-hot-value",
			breaks: "a view of the store shows the state at one point in time",
			changes: in("raft/statestore/hot.go",
				"entry.Commit > version.drains", "entry.Commit == invalidated"),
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
			breaks:  "no value that was read enters the hot table while the write buffer is drained",
			changes: in("raft/statestore/hot.go", " && !b.stored.isChanging(key)", ""),
			killers: by(statestore, "TestAReaderDuringADrainAddsNothingToTheHotTable"),
		},
		{
			name:   "hot-table-outlives-an-install",
			breaks: "the hot table drops the values that a snapshot or a range of keys replaces",
			changes: in("raft/statestore/hot.go",
				"defer setNamespace(b.owner.hot.namespaces.Add(1))", "defer setNamespace(1)"),
			killers: by(statestore, "TestAnInstallInvalidatesHotKeys"),
		},
		{
			name:   "set-reads-the-record-it-replaces",
			breaks: "a SET does not read the record that it replaces",
			changes: in("shardkv/internal/machine/collection.go",
				" || !x.target.paged.mayHavePages(key) {", " {"),
			killers: by(machine, "TestASetReadsNothingInAUsedShard"),
		},
		{
			name:   "scan-misses-new-pages",
			breaks: "a key that gets pages during a scan is in the filter of keys with pages",
			changes: in("shardkv/internal/machine/paged_keys.go",
				"\tp.filter.add(key)\n\tp.nextFilter.add(key)\n", "\tp.filter.add(key)\n"),
			killers: by(machine, "TestAScanFindsAllKeysWithPages"),
		},
		{
			name:    "filter-misses-late-pages",
			breaks:  "the filter of keys with pages includes a key even if its pages are stored later than the key",
			changes: in("shardkv/internal/machine/effects.go", "\tx.target.notePage(key, &r)\n", ""),
			killers: by(machine, "TestAScanFindsAllKeysWithPages"),
		},
		{
			name:    "key-without-pages-leaves-a-cleanup-record",
			breaks:  "replicas store the same data, whether or not they read a large value that has no page",
			changes: in("shardkv/internal/machine/collection.go", "err != nil || !found {", "err != nil && !found {"),
			killers: by(machine, "TestAScanFindsAllKeysWithPages"),
		},
		{
			name:    "scan-for-pages-used-below-level-four",
			breaks:  "below feature level 4, removing a large value leaves a cleanup record even if the value has no page",
			changes: in("shardkv/internal/machine/paged_keys.go", ".Level < protocol.Level4", ".Level < protocol.Level3"),
			killers: by(machine, "TestAScanFindsAllKeysWithPages"),
		},
		{
			name:   "batch-always-looks-keys-up",
			breaks: "a batch needs no lookup if there is no conflict",
			changes: in("shardkv/internal/machine/last_writes.go",
				"knownUnchanged && !m.VerifySkippedReads", "false"),
			killers: by(machine, "TestAnUndisturbedBatchReadsNothing"),
		},
		{
			name:   "basis-check-ignores-deletions",
			breaks: "the check for conflicts notices a deleted key",
			changes: in("shardkv/internal/machine/effects.go",
				"\tx.batch.Delete(storeKey)\n\tx.machine.lastWrites.note(key)\n", "\tx.batch.Delete(storeKey)\n"),
			killers: basis,
		},
		{
			name:    "basis-of-earlier-term-trusted",
			breaks:  "the keys that a leader of an earlier term has read are compared",
			changes: in("shardkv/internal/machine/machine.go", "if e.Term != m.term {", "if false {"),
			killers: by("./shardkv/internal/machine", "TestABasisOfAnEarlierTermIsCompared"),
		},
		{
			name:   "basis-check-ignores-clears",
			breaks: "the check for conflicts notices a cleared key",
			changes: in("shardkv/internal/machine/effects.go",
				"\tx.machine.lastWrites.noteAll()\n", ""),
			killers: basis,
		},
		{
			name:   "basis-check-ignores-expired-keys",
			breaks: "the check for conflicts compares a key that has expired meanwhile",
			changes: in("shardkv/internal/machine/last_writes.go",
				" && m.state.Time < basis.Until", ""),
			killers: append(by(machine, "TestAKeyThatHasExpiredSinceItWasReadIsCompared"), races...),
		},
		{
			name:   "basis-check-ignores-leader-clock-ahead",
			breaks: "the check for conflicts compares a key that the leader saw as expired, but that has not expired by the group's time",
			changes: in("shardkv/internal/machine/last_writes.go",
				"basis.From <= m.state.Time && ", ""),
			killers: basis,
		},
		{
			name:   "basis-check-ignores-a-restart",
			breaks: "the check for conflicts does not assume that a replica knows the writes from before its start",
			changes: in("shardkv/internal/machine/restore.go",
				"lastWrites{lastUnknownChange: applied}", "lastWrites{}"),
			killers: basis,
		},
		{
			name:   "basis-check-ignores-writes",
			breaks: "the check for conflicts notices a written key",
			changes: in("shardkv/internal/machine/last_writes.go",
				"*w.slot(key) = w.index", "_ = key"),
			killers: basis,
		},
	}
}
