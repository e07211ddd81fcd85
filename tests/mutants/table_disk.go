package main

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
