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
			name:    "reads-trigger-compaction-too-late",
			breaks:  "files that many reads have to check are compacted",
			changes: in("raft/statestore/pebble.go", "ReadSamplingMultiplier = 1\n\tpo.Experimental.ReadCompactionRate = 64_000", "ReadSamplingMultiplier = 16\n\tpo.Experimental.ReadCompactionRate = 16_000"),
			killers: by(statestore, "TestReadsFlattenTheFirstLevel"),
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
			name:    "bulk-data-in-one-file-is-rewritten",
			breaks:  "bulk data is written only once",
			changes: in("raft/statestore/bulk.go", "if hasNextStored {", "if hasNextStored && false {"),
			killers: by(statestore, "TestBulkDataIsWrittenOnce"),
		},
		{
			name:    "bulk-gaps-not-filled",
			breaks:  "bulk data is written only once, even if requests overtake each other",
			changes: in("raft/statestore/pebble.go", "IngestSplit = func() bool { return true }", "IngestSplit = func() bool { return false }"),
			killers: by(statestore, "TestBulkDataIsWrittenOnce"),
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
		{
			name:    "snapshot-accepted-right-after-another",
			breaks:  "after a snapshot, a follower refuses another for a while, so that a new leader can learn that none is needed",
			changes: in("raft/multiraft/snapshots.go", "if r.worker.h.now().Before(r.refuseUntil) {", "if false {"),
			killers: by("./raft/multiraft", "TestANewLeaderSendsNoSecondSnapshot"),
		},
		{
			name:    "snapshot-of-previous-leader-loses-its-log",
			breaks:  "a new leader keeps its log for a follower that receives the snapshot of the old one",
			changes: in("raft/multiraft/trimmer.go", "if r.worker.h.now().Before(r.keepAllUntil) {", "if false {"),
			killers: by("./raft/multiraft", "TestANewLeaderSendsNoSecondSnapshot"),
		},
	}
}
