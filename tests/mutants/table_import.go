package main

// importMutants returns bugs in imports from Redis. The source is the Redis server or cluster. The finish command
// completes an import and opens the cluster to clients. The abandon command deletes what was imported.
func importMutants() []*mutant {
	const (
		files   = "internal/backup/importer/"
		end     = "internal/backup/importend.go"
		machine = "shardkv/internal/machine/"
		virtual = "./tests/virtual"
	)
	return []*mutant{
		{
			name:    "import-ignores-errors",
			breaks:  "an import stops before a command that fails",
			changes: in("shardkv/internal/batches/program.go", "env.Replays && !p.IsReadOnly && r.IsError()", "false"),
			killers: by(virtual, "TestAnImportStopsBeforeACommandThatFails"),
		},
		{
			name:    "import-clock-not-held",
			breaks:  "a restarted importer does not let keys expire that the source has renewed",
			changes: in(files+"importer.go", "if im.target == nil && err == nil {", "if err == nil {"),
			killers: by(virtual, "TestAnImportKeepsRenewedKeys"),
		},
		{
			name:    "import-resumes-at-the-start",
			breaks:  "each command takes effect once, even if the connection to the source breaks",
			changes: in(files+"stream.go", "Offset: start.Offset + s.spool.size()}", "Offset: start.Offset}"),
			killers: by(virtual, "TestAnImportAppliesEachWriteOnce"),
		},
		{
			name:    "import-not-fenced",
			breaks:  "an older importer cannot delete the keys of its successor",
			changes: in(files+"copy.go", "im.target.SetRank(rank)", ""),
			killers: by(virtual, "TestAFenceStopsAnOlderImporter"),
		},
		{
			name:   "import-copies-source-that-lost-its-data",
			breaks: "a source that has lost its data does not replace the cluster's data",
			changes: []change{ // Either check is enough, so the mutant removes both.
				{files + "stream.go", "case !m.hasHistory(p.ID):", "case false:"},
				{files + "stream.go", "if m.hasHistory(p.ID) && startedAt", "if startedAt"},
			},
			killers: by(virtual, "TestAnImportCopiesAgain"),
		},
		{
			name:   "finish-does-not-wait",
			breaks: "the cluster opens to clients only when it has the last write of the source",
			changes: in(files+"finish.go",
				"	if err == nil {\n		err = im.awaitCaughtUp(ctx, masters, 0 /* lagAllowed */, pauseMax)\n	}\n", ""),
			killers: by(virtual, "TestAFailedFinishLetsTheSourceWrite"),
		},
		{
			name:    "import-splits-transactions",
			breaks:  "a transaction of the source arrives as a whole",
			changes: in(files+"queue.go", `s.end.InTransaction = name == "multi"`, ""),
			killers: by("./internal/backup/importer", "TestWhereTheStreamIsCut"),
		},
		{
			name:    "abandon-opens-early",
			breaks:  "an import that is abandoned leaves no keys",
			changes: in(end, "err = l.clearImport(ctx, m, closedGroups, token); err == nil", "err == nil"),
			killers: by(virtual, "TestAnAbandonedImportLeavesNoKeys"),
		},
		{
			name:    "import-copies-an-old-file",
			breaks:  "a source that has started from an old file does not replace the cluster's data",
			changes: in(files+"stream.go", " && startedAt < p.Time", " && startedAt != 0"),
			killers: by(virtual, "TestAnImportKeepsItsKeysIfTheSourceStartsFromAnOldFile"),
		},
		{
			name:    "finish-sends-no-fencing-token",
			breaks:  "an import cannot be completed after the abandon command has deleted keys",
			changes: in(end, "CloseRequest_OPEN_SOON, Round: token}", "CloseRequest_OPEN_SOON, Round: token & 0}"),
			killers: by(virtual, "TestAnAbandonDuringFinish"),
		},
		{
			name:    "complete-import-is-cleared",
			breaks:  "the abandon command deletes no keys after the import is complete",
			changes: in(machine+"load.go", "case closed.OpensSoon:", "case false:"),
			killers: by(virtual, "TestAFinishDuringAnAbandon"),
		},
		{
			name:    "late-abandon-affects-next-import",
			breaks:  "a late abandon command does not delete the keys of the next import",
			changes: in(end, "CloseRequest_OPEN_CLEARED, token)", "CloseRequest_OPEN_CLEARED, token<<20)"),
			killers: by(virtual, "TestALateAbandonLeavesTheNextImportAlone"),
		},
		{
			name:    "finish-undoes-another-finish",
			breaks:  "a failed finish command does not let the source take writes while another finish command switches over",
			changes: in(files+"settings.go", "if err == nil && token == s.token {", "if err == nil {"),
			killers: by(virtual, "TestAFailedFinishWithoutTheCluster"),
		},
		{
			name:    "finish-ignores-busy-importer",
			breaks:  "the cluster does not open while an importer still applies a large command",
			changes: in(files+"stopped.go", "lastReport-firstReport > outageMax.Milliseconds()", "lastReport < firstReport"),
			killers: by(virtual, "TestFinishWaitsForAnImporterThatReports"),
		},
		{
			name:    "import-backlog-fills-source-memory",
			breaks:  "an import does not start if its backlog would make the source evict keys",
			changes: in(files+"source.go", "append(dangers, m.checkBacklog())", "append(dangers, nil)"),
			killers: by(virtual, "TestAnImportRefusesABacklogThatDoesNotFit"),
		},
		{
			name:    "import-applies-evictions",
			breaks:  "the cluster keeps keys that the source evicts unexpectedly",
			changes: in(files+"apply.go", "steps = nil", "_ = steps"),
			killers: by(virtual, "TestAnImportStopsBeforeAnEviction"),
		},
		{
			name:    "finish-hides-evictions",
			breaks:  "the finish command does not claim to have all writes of a source that evicts keys",
			changes: in(files+"finish.go", "im.reportEvictions(positions)", ""),
			killers: by(virtual, "TestACacheIsImported"),
		},
		{
			name:    "finish-ignores-new-master",
			breaks:  "the finish command refuses if another server of the source has more writes",
			changes: in(files+"stopped.go", "server.checkCovered(positions)", "nil"),
			killers: by(virtual, "TestFinishAfterAFailover"),
		},
		{
			name:    "finish-trusts-old-master",
			breaks:  "the finish command refuses if the master does not know that it was replaced",
			changes: in(files+"finish.go", "checkNotReplaced(ctx, masters, positions)", "nil"),
			killers: by(virtual, "TestFinishAfterAFailover"),
		},
		{
			name:    "finish-does-not-check-that-source-has-stopped",
			breaks:  "the finish command refuses if a source that is said to have stopped still takes writes",
			changes: in(files+"stopped.go", "m.changeCounter() != oldStates[i].changeCounter()", "false"),
			killers: by(virtual, "TestFinishChecksThatTheSourceHasStopped"),
		},
		{
			name:    "import-drops-what-arrived",
			breaks:  "an import stores what it has received from a source that loses its data",
			changes: in(files+"stream.go", "!s.hasApplied(arrivedBytes)", "arrivedBytes < 0"),
			killers: by(virtual, "TestAnImportStoresAllThatItHasReceived"),
		},
		{
			name:    "abandon-deletes-the-only-copy",
			breaks:  "an import is not abandoned if its source is lost",
			changes: in(files+"lastcopy.go", "reached > reportedAt, err", "reached+reportedAt > 0, err"),
			killers: by(virtual, "TestAbandonKeepsTheOnlyCopyOfAnImport"),
		},
		{
			name:    "import-copies-lagging-replica",
			breaks:  "a new master that lacks writes does not replace the cluster's data",
			changes: in(files+"fork.go", "err != nil && im.options.AcceptLoss", "err != nil"),
			killers: by(virtual, "TestALaggingReplicaIsPromoted"),
		},
		{
			name:    "abandon-trusts-lagging-replica",
			breaks:  "a new master that lacks writes does not count as another copy of the imported data",
			changes: in(files+"lastcopy.go", "server.missingBytes(*p) == 0", "true"),
			killers: by(virtual, "TestALaggingReplicaIsPromoted"),
		},
		{
			name:    "import-discards-second-copy-too-early",
			breaks:  "the file with a second full copy is kept until it is written to the cluster, even if the import ends",
			changes: in(files+"spare.go", "!d.isSpare", "true"),
			killers: by(virtual, "TestASecondCopyOutlivesTheImportAndTheSource"),
		},
		{
			name:    "import-copies-evictions",
			breaks:  "a new copy that lacks evicted keys does not replace an older copy that has them",
			changes: in(files+"live.go", "err = guard.check(ctx)", ""),
			killers: by(virtual, "TestASecondCopyDoesNotHideEvictions"),
		},
		{
			name:    "import-trusts-restarted-source",
			breaks:  "a source that has restarted without its data does not count as another copy of the imported data",
			changes: in(files+"eviction.go", "g.master.runID() == g.evictionCounts.Server", "true"),
			killers: by(virtual, "TestARestartedSourceDoesNotCountAsACopy"),
		},
		{
			name:    "import-forgets-its-files",
			breaks:  "a run after an interruption knows which files were imported",
			changes: in(files+"importer.go", "case p.isFromFiles():", "case false:"),
			killers: by(virtual, "TestOnlyTheSameFilesCompleteAnImport"),
		},
		{
			name:    "import-keeps-trim-limit",
			breaks:  "an import applies XADD with LIMIT",
			changes: in(files+"rewrite.go", `case isOneOf(option, "limit"):`, "case false:"),
			killers: by("./internal/backup/importer", "TestCommandsOfAMasterAreRewritten"),
		},
		{
			name:    "export-ignores-evictions",
			breaks:  "an export fails if the server evicts its keys",
			changes: in("internal/backup/exporter/server.go", "s.evictedAtStart; n > 0", "s.evictedAtStart; n < 0"),
			killers: by("./internal/backup/exporter", "TestAnExportNoticesEviction"),
		},
		{
			name:    "rdb-checksum-ignored",
			breaks:  "a damaged RDB file is refused",
			changes: in("internal/redis/rdb/file.go", "sum != 0 && sum != checksum(data[:end])", "sum == 1"),
			killers: by("./internal/redis/rdb", "TestNoDamageGoesUnnoticed"),
		},
	}
}

// importFileMutants returns bugs in imports from files.
func importFileMutants() []*mutant {
	const (
		files    = "internal/backup/importer/"
		importer = "./internal/backup/importer"
		virtual  = "./tests/virtual"
	)
	return []*mutant{
		{
			name:    "files-base-of-aof-accepted-as-complete",
			breaks:  "the base file of an AOF is not imported as complete if the later files are missing",
			changes: in(files+"inventory.go", "v.recordLoss(in.missingFiles())", ""),
			killers: by(importer, "TestPartsOfDataSetsNeedAcceptLoss"),
		},
		{
			name:    "files-overwrite-each-other",
			breaks:  "a key that is in two files stops the import",
			changes: in(files+"inventory.go", "v.checkDuplicates(ctx)", ""),
			killers: by(importer, "TestBadFilesAreRefusedDespiteAcceptLoss"),
		},
		{
			name:    "files-keys-expire-before-their-renewal",
			breaks:  "a key does not expire before a later command of its AOF renews it",
			changes: in(files+"inventory.go", "v.recordExpiries(expiry)", "_ = expiry"),
			killers: by(virtual, "TestAnAOFKeepsRenewedKeys"),
		},
		{
			name:    "files-ignore-clock-of-earlier-import",
			breaks:  "an AOF is not applied if an earlier import holds the cluster's clock at a time that is too late for the AOF",
			changes: in(files+"files.go", "return positions, false, v.checkClock(ctx)", "return positions, false, nil"),
			killers: by(virtual, "TestAnInterruptedImportGetsOtherFiles"),
		},
		{
			name:    "files-support-only-one-listpack-format",
			breaks:  "listpacks of both Redis 7 and Redis 8.8 are read",
			changes: in("internal/redis/rdb/backlen.go", "len(d.rest) > 0 && d.rest[0] == 0", "true"),
			killers: by("./internal/redis/rdb", "TestBacklensOfRealServers"),
		},
	}
}
