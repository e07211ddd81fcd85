package main

// importMutants returns bugs in imports from Redis.
func importMutants() []*mutant {
	const (
		files   = "internal/ops/importer/"
		virtual = "./tests/virtual"
	)
	return []*mutant{
		{
			name:    "import-ignores-errors",
			breaks:  "an import stops before a command that fails",
			changes: in("shardkv/internal/batches/program.go", "env.Replays && !p.Reads && r.IsError()", "false"),
			killers: by(virtual, "TestAnImportStopsBeforeACommandThatFails"),
		},
		{
			name:    "import-clock-not-held",
			breaks:  "an importer that starts again does not let keys expire that the source has renewed",
			changes: in(files+"importer.go", "if im.target == nil && err == nil {", "if err == nil {"),
			killers: by(virtual, "TestAnImportKeepsRenewedKeys"),
		},
		{
			name:    "import-resumes-at-the-start",
			breaks:  "after a cut link each command still takes effect once",
			changes: in(files+"stream.go", "Offset: start.Offset + s.spool.size()}", "Offset: start.Offset}"),
			killers: by(virtual, "TestAnImportAppliesEachWriteOnce"),
		},
		{
			name:    "import-not-fenced",
			breaks:  "an older importer cannot delete the keys of its successor",
			changes: in(files+"copy.go", "im.target.Outrank(rank)", ""),
			killers: by(virtual, "TestAFenceStopsAnOlderImporter"),
		},
		{
			name:    "import-copies-a-stranger",
			breaks:  "a source that has lost its data does not replace what the cluster has",
			changes: in(files+"stream.go", "case !m.knows(p.ID):", "case false:"),
			killers: by(virtual, "TestAnImportCopiesAgain"),
		},
		{
			name:   "finish-does-not-wait",
			breaks: "the cluster opens only when it has the last write of the source",
			changes: in(files+"finish.go",
				"	if err == nil {\n		err = im.await(ctx, masters, pauseMax)\n	}\n", ""),
			killers: by(virtual, "TestAFailedFinishLetsTheSourceWrite"),
		},
		{
			name:    "import-cuts-transactions",
			breaks:  "a transaction of the source arrives as a whole",
			changes: in(files+"queue.go", `s.after.Torn = name == "multi"`, ""),
			killers: by("./internal/ops/importer", "TestWhereTheStreamIsCut"),
		},
		{
			name:    "abandon-opens-early",
			breaks:  "an import that is abandoned leaves no keys",
			changes: in("internal/ops/backup/closing.go", "len(closed) == 0", "true"),
			killers: by(virtual, "TestAnAbandonedImportLeavesNoKeys"),
		},
		{
			name:    "import-copies-an-old-file",
			breaks:  "a source that has started from an old file does not replace what the cluster has",
			changes: in(files+"stream.go", " && started < p.Time", " && started != 0"),
			killers: by(virtual, "TestAnImportKeepsItsKeysIfTheSourceStartsFromAnOldFile"),
		},
		{
			name:    "rdb-checksum-ignored",
			breaks:  "a damaged RDB file is refused",
			changes: in("internal/redis/rdb/file.go", "sum != 0 && sum != checksum(data[:end])", "sum == 1"),
			killers: by("./internal/redis/rdb", "TestNoDamageGoesUnnoticed"),
		},
	}
}
