package main

// storeMutants returns bugs in the log store and the state store.
func storeMutants() []*mutant {
	const logstore, statestore = "./raft/logstore", "./raft/statestore"
	return []*mutant{
		{
			name:    "log-answers-before-the-sync",
			breaks:  "a write to the log is acknowledged only after its sync",
			changes: in("raft/logstore/writer.go", "\tif err := s.files.active().sync(); err != nil {\n\t\treturn err\n\t}\n\tif len(t.votes)", "\tif len(t.votes)"),
			killers: byRapid(logstore, "TestModelAgreesWithStore"),
		},
		{
			name:    "page-cache-trusted",
			breaks:  "a starting store relies only on data that it knows to be durable",
			changes: in("raft/logstore/segments.go", "if err := disk.RewriteAndSync(seg.file, startOffset, frames.offset); err != nil {", "if err := seg.sync(); err != nil {"),
			killers: by(logstore, "TestAFailedSyncAndARestart"),
		},
		{
			name:    "page-cache-trusted-by-a-cluster",
			breaks:  "writes survive failed syncs, restarts and then a power failure on all nodes",
			changes: in("raft/logstore/model.go", "\tm.durable = m.volatile\n\tm.syncFailed = false\n", ""),
			killers: by("./tests/sim", "TestLongSeeds"),
		},
		{
			name:    "last-entry-of-a-write-dropped",
			breaks:  "all entries of an acknowledged write are durable, including the last one",
			changes: in("raft/logstore/writer.go", "s.frame.entries(recordEntries, g.id, entries)", "s.frame.entries(recordEntries, g.id, entries[:max(1, len(entries)-1)])"),
			killers: by(logstore, "TestWhatWasAppendedIsReadBackAfterReopen"),
		},
		{
			name:    "evidence-file-written-before-the-sync",
			breaks:  "the evidence file, which says how far the log reaches, never records more than is synced",
			changes: in("raft/logstore/writer.go", "\tif err := s.files.active().sync(); err != nil {\n\t\treturn err\n\t}\n\tif len(t.votes)", "\ts.evidence.update(evidence{seq: t.seq, votes: s.votes.state.number})\n\tif err := s.files.active().sync(); err != nil {\n\t\treturn err\n\t}\n\tif len(t.votes)"),
			killers: by(logstore, "TestEvidenceIsNeverAheadOfTheSync"),
		},
		{
			name:    "no-second-copy-of-votes",
			breaks:  "terms and votes are durable in two places before the reply is sent",
			changes: in("raft/logstore/writer.go", "if len(t.votes) > 0 {", "if false {"),
			killers: by(logstore, "TestCutLogIsNoticed"),
		},
		{
			name:    "replica-id-used-again",
			breaks:  "a ReplicaID is never reused on a node",
			changes: in("raft/logstore/replica.go", "id.Replica <= highest {", "id.Replica < highest {"),
			killers: by(logstore, "TestReplicaIDIsNeverReused"),
		},
		{
			name:   "log-reset-before-the-ingest-is-flushed",
			breaks: "an installed snapshot is durable before the log is reset to it",
			changes: []change{
				{"raft/statestore/pebble.go", "po.Experimental.DisableIngestAsFlushable = func() bool { return true }", ""},
				{"raft/statestore/pebble.go", "if err == nil && !ok {", "if err == nil && !ok && false {"},
				{"raft/statestore/install.go", "in.err = in.verify()", "in.err = nil"},
			},
			killers: by(statestore, "TestPowerCutDuringInstall"),
		},
		{
			name:    "bulk-deletions-skipped",
			breaks:  "a key that is deleted among bulk data stays deleted",
			changes: in("raft/statestore/bulk.go", "options.WritingToLowestLevel = false", "options.WritingToLowestLevel = true"),
			killers: by(statestore, "TestBulkDataCanDeleteKeys"),
		},
		{
			name:    "bulk-files-ingested-one-by-one",
			breaks:  "bulk data and its applied record become durable together",
			changes: in("raft/statestore/bulk.go", "return in.db.Ingest(context.Background(), files)", "return errors.Join(in.db.Ingest(context.Background(), files[:1]), in.db.Ingest(context.Background(), files[1:]))"),
			killers: by(statestore, "TestPowerCutDuringBulkData"),
		},
		{
			name:    "bulk-dropped-on-a-full-disk",
			breaks:  "bulk data that does not fit on the disk goes to the memtable",
			changes: in("raft/statestore/bulk.go", "return false, in.abortIngest(files, err)", "return true, in.abortIngest(files, err)"),
			killers: by(statestore, "TestBulkDataOnAFullDisk"),
		},
		{
			name:    "truncated-stream-installed",
			breaks:  "an incomplete snapshot stream is not installed",
			changes: in("raft/statestore/readstream.go", "if !r.ended {", "if false {"),
			killers: by(statestore, "TestBadStreamsAreRefusedAndChangeNothing"),
		},
		{
			name:    "snapshot-chunk-freed-early",
			breaks:  "a chunk of a snapshot is intact until the handler asks for the next",
			changes: in("raft/transport/snapshot_receive.go", "\t\treturn data, nil\n", "\t\ttr.freeCurrent()\n\t\treturn data, nil\n"),
			killers: by("./raft/transport", "TestHowLongAChunkIsValid"),
		},
	}
}

// lookupMutants returns bugs in the optimizations that let a replica skip lookups. The hot table is the state store's
// cache of frequently used values.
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

// diskMutants returns bugs in the behaviour on full disks.
func diskMutants() []*mutant {
	return []*mutant{
		{
			name:    "full-disk-fails-the-log",
			breaks:  "a log write on a full disk waits for space, and the node keeps running",
			changes: in("internal/storage/disk/patient.go", "if !s.wait(fullRetryPause) {", "if true {"),
			killers: by("./raft/logstore", "TestAFullDiskIsWaitedFor"),
		},
		{
			name:    "full-disk-during-flush-stops-the-store",
			breaks:  "a flush or compaction on a full disk is retried, and the node keeps running",
			changes: in("raft/statestore/internal/pebblefiles/failures.go", "if errors.As(err, &full) {", "if errors.As(err, &full) && false {"),
			killers: by("./raft/statestore", "TestAFullDiskIsWaitedFor"),
			mayHang: true, // The stopped store keeps its callers waiting.
		},
		{
			name:    "found-directory-entries-trusted-without-sync",
			breaks:  "a starting store relies only on directory entries that are durable",
			changes: in("internal/storage/disk/claim.go", "directory.\n\t\terr = SyncDir(fs, dir)", "directory."),
			killers: by("./internal/storage/disk", "TestNamesThatWereNotSynced"),
		},
		{
			name:    "deletes-refused-on-full-disks",
			breaks:  "deletes are accepted when there is no space for new data",
			changes: in("shardkv/internal/machine/operations.go", "OpDelete: {}", "OpDelete: {addsData: true}"),
			killers: by("./shardkv", "TestWithoutRoom"),
		},
	}
}

// blobMutants returns bugs in the handling of blob files.
func blobMutants() []*mutant {
	const statestore = "./raft/statestore"
	return []*mutant{
		{
			name:    "blob-unreadable-value-returned-as-empty",
			breaks:  "an iterator reports an error when it moves to a key whose value is unreadable",
			changes: in("raft/statestore/iter.go", " && (i.value != nil || i.raw.Error() == nil)", ""),
			killers: by(statestore, "TestAReadFindsDamageInABlobFile"),
		},
		{
			name:    "blob-with-content-of-another-accepted",
			breaks:  "a blob file with the content of another one counts as damaged",
			changes: in("raft/statestore/internal/pebblefiles/blob_read.go", "number != f.number {", "false {"),
			killers: by(statestore, "TestABlobFileWithTheContentOfAnother"),
		},
		{
			name:    "blob-half-written-is-kept",
			breaks:  "a blob file that was cut short by a full disk is removed",
			changes: in("raft/statestore/internal/pebblefiles/blob_fs.go", "errors.Join(err, f.fs.Remove(f.name))", "err"),
			killers: by(statestore, "TestAFullDiskWithBlobFiles"),
		},
		{
			name:    "old-group-takes-entries",
			breaks:  "a group proposes no entry of a serving group before it has that level",
			changes: in("shardkv/gate.go", "if h.level(g) >= protocol.Serving {", "if true {"),
			killers: by("./shardkv", "TestAGroupServesOnlyAfterItsRaise"),
		},
		{
			name:    "old-files-marked-beside-old-nodes",
			breaks:  "a node does not mark its old files while a member of an older release runs",
			changes: in("shardctrler/olddata.go", "case len(old) > 0:", "case len(old) > 0 && !isForced:"),
			killers: by("./shardctrler", "TestWhenANodeRaisesItsFiles"),
		},
		{
			name:    "lowest-level-raised",
			breaks:  "the entries of the first release apply as they did",
			changes: in("internal/protocol/protocol.go", "Lowest = Level1", "Lowest = Level8"),
			killers: by("./shardctrler/internal/topology", "TestRecordsOfARelease"),
		},
	}
}
