package main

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
