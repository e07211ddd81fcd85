package main

// blobMutants returns bugs in the handling of blob files and slow disks.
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
			name:    "look-ahead-unbounded",
			breaks:  "a Prefetcher reads a bounded amount",
			changes: in("raft/statestore/fetch.go", "p.diskBytes -= p.replica", "_ = p.replica"),
			killers: by(statestore, "TestLookingAheadEndsAtItsLimit"),
		},
	}
}
