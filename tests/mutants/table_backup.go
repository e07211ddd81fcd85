package main

// backupMutants returns bugs in backups. A moment is a reading of a group's hybrid logical clock. A
// record describes one backup, whose data is stored in pieces at a location, such as a directory or
// a bucket. An archive is a backup that runs continuously.
func backupMutants() []*mutant {
	const (
		rebuild    = "./shardkv/rebuild"
		repository = "./internal/backup/repository"
		files      = "internal/backup/repository/"
		backup     = "./internal/backup"
	)
	return []*mutant{
		{
			name:    "found-pieces-reused-although-not-durable",
			breaks:  "a piece from an earlier backup is reused only if it would survive a power failure",
			changes: in(files+"writer.go", "return path, r.makeDurable(path)", "return path, nil"),
			killers: by("./internal/backup/repository", "TestAFailedSyncIsNotABackup"),
		},
		{
			name:    "restore-skips-bulk-loading",
			breaks:  "replicas write restored data directly as table files",
			changes: in("shardkv/internal/machine/load.go", "b.Bulk()", ""),
			killers: by("./shardkv/internal/machine", "TestARestoreIsBulkData"),
		},
		{
			name:    "cut-includes-later-writes",
			breaks:  "a backup contains nothing that happened after its cut, the point in time that it restores",
			changes: in("shardkv/rebuild/rebuild.go", "if g.machine.Moment() > cut {", "if g.machine.Moment() > cut+1 {"),
			killers: by(rebuild, "TestATransactionIsWholeAtEachCut"),
		},
		{
			name:    "decided-transaction-dropped",
			breaks:  "a backup contains all of a transaction that was decided before the cut",
			changes: in("shardkv/rebuild/settle.go", "Verdict: a.Verdict,", "Verdict: min(a.Verdict, machine.VerdictAborted),"),
			killers: by(rebuild, "TestATransactionIsWholeAtEachCut"),
		},
		{
			name:    "decision-forgotten-early",
			breaks:  "on the hybrid logical clock, a group forgets a decision no earlier than the participants have applied it",
			changes: in("shardkv/internal/machine/txn.go", "	case *Forget:\n		m.raiseMoment(c.Moment)\n", "	case *Forget:\n"),
			killers: by(rebuild, "TestATransactionIsWholeAtEachCut"),
		},
		{
			name:    "write-in-backup-without-its-cause",
			breaks:  "a backup that contains a write also contains everything that the writer had seen",
			changes: in("shardkv/submit.go", "g.raiseMoment(moment)", "g.raiseMoment(0)"),
			killers: by("./shardkv", "TestAWriteNeverGetsAnEarlierMomentThanItsClientSent"),
		},
		{
			name:    "faulty-client-clock-prevents-backups",
			breaks:  "a client cannot prevent future backups by reporting a wrong hybrid logical clock",
			changes: in("shardkv/groups.go", "max(clientMomentMax,", "max(cutMax,"),
			killers: by("./shardkv", "TestNoClientCanEndBackups"),
		},
		{
			name:    "removed-group-used-without-end-of-log",
			breaks:  "the data of a removed group is used only if the backup has the end of its log",
			changes: in("shardkv/rebuild/settle.go", "case o.isRemoved:", "case false:"),
			killers: by(rebuild, "TestAGroupFromItsBeginningToItsEnd"),
		},
		{
			name:    "removed-group-ignored-by-restore",
			breaks:  "a time before a group's removal can be restored only if the backup has the end of that group's log",
			changes: in("internal/backup/spans.go", "if !log.wasRemoved {", "if false {"),
			killers: by("./internal/backup", "TestSpans"),
		},
		{
			name:    "time-of-restore-follows-wrong-clocks",
			breaks:  "a restore to a time uses the real time, even if the clocks were ahead then",
			changes: in("internal/backup/clocks.go", "if e.wasAhead(wallTime) {", "if false {"),
			killers: by(backup, "TestTimesWhenClocksWereAhead"),
		},
		{
			name:    "time-shown-twice-is-not-reported",
			breaks:  "if the clocks showed a time twice, the user chooses between the two occurrences",
			changes: in("internal/backup/clocks.go", "i > 0 && s.isBehind() && (", "i > 0 && false && ("),
			killers: by(backup, "TestTimesWhenClocksWereAhead"),
		},
		{
			name:    "time-of-restore-follows-slow-archive-clock",
			breaks:  "a slow clock on the archive's host does not change which state a restore to a time selects",
			changes: in("internal/backup/clocks.go", " && r.cutHasStalled(previous) {", " {"),
			killers: by(backup, "TestASlowComputerChangesNoTimes"),
		},
		{
			name:    "restarted-archive-ends",
			breaks:  "a restarted archive waits for the cluster",
			changes: in("internal/backup/archive.go", "a.hasSavedRecord = a.hasSavedRecord || slices", "a.hasSavedRecord = a.hasSavedRecord && slices"),
			killers: by(backup, "TestARestartedArchiveWaitsForTheCluster"),
		},
		{
			name:    "join-of-records-drops-clock-changes",
			breaks:  "merged backup records still show when the clocks were changed",
			changes: in("internal/backup/keep.go", "step.mustBeKept()", "false"),
			killers: by(backup, "TestTimesWhenClocksWereAhead"),
		},
		{
			name:    "two-clusters-share-a-backup-location",
			breaks:  "a backup location belongs to only one cluster",
			changes: in("internal/backup/owner.go", "if len(records) > 0 && len(RecordsOf(cluster, records)) == 0 {", "if false {"),
			killers: by(backup, "TestALocationBelongsToOneCluster"),
		},
		{
			name:    "backups-continue-after-a-take-over",
			breaks:  "a cluster stores nothing after another one has taken the location over",
			changes: in("internal/backup/records.go", `owner != "" && owner != r.ClusterID`, "false"),
			killers: by(backup, "TestALocationBelongsToOneCluster"),
		},
		{
			name:    "sweep-removes-pieces-of-long-streams",
			breaks:  "the pieces of long streams are not removed while a record needs them",
			changes: in(files+"sweep.go", "referencedPieces(ctx, listPaths, r.loadPiece)", "referencedPieces(ctx, nil, r.loadPiece)"),
			killers: by(repository, "TestPiecesAreNamedInListsIfTheyAreMany"),
		},
		{
			name:    "sweep-removes-pieces-of-running-archive",
			breaks:  "pieces are not removed while a process is about to save a record that uses them",
			changes: in(files+"sweep.go", "return isOld || !strings", "return true || !strings"),
			killers: byRapid(repository, "TestAnyOrder"),
		},
		{
			name:    "half-stored-piece-reused",
			breaks:  "a stream reuses a piece only if it was stored successfully",
			changes: in(files+"index.go", "state != beingStored", "state <= inUse"),
			killers: by(repository, "TestAPieceThatCouldNotBeStored"),
		},
		{
			name:    "lost-lock-does-not-stop-saving",
			breaks:  "a process that has lost the lock saves no record, because its pieces may be gone",
			changes: in(files+"lock.go", "		if l.isLost() {\n			return r", "		if l == nil {\n			return r"),
			killers: by(repository, "TestALostLock"),
		},
		{
			name:    "stored-after-the-lock-has-expired",
			breaks:  "nothing is stored once another process may hold the lock",
			changes: in(files+"lock.go", "r.put(lockCtx, name", "r.put(ctx, name"),
			killers: by(repository, "TestNothingIsStoredWithoutTheLock"),
		},
		{
			name:    "dead-process-keeps-lock-if-pid-is-reused",
			breaks:  "a dead process's lock ends at once, even if its PID was reused",
			changes: in(files+"process_linux.go", `currentStart != "" && currentStart != start`, `currentStart == "" && currentStart != start`),
			killers: by(repository, "TestTheLockOfADeadProcess"),
		},
		{
			name:    "archive-gives-up",
			breaks:  "an archive runs until it is stopped",
			changes: in("internal/backup/archive.go", ":= !a.hasSavedRecord && ", ":= "),
			killers: by("./internal/backup", "TestAnArchiveGoesOn"),
		},
		{
			name:    "log-given-up-early",
			breaks:  "a group is copied again only if no replica still has the log",
			changes: in("internal/backup/cluster.go", "compactedCount == len(nodes) ||", "compactedCount > 0 ||"),
			killers: by("./internal/backup", "TestALogIsGoneOnlyIfNoReplicaHasIt"),
		},
		{
			name:    "log-not-kept-for-archives",
			breaks:  "the nodes keep the log that an archive needs",
			changes: in("raft/multiraft/trimmer.go", "archiveBytes := t.archiveMax.Load()", "archiveBytes := int64(0)"),
			killers: by("./raft/multiraft", "TestAnArchiveFindsTheLogAgain"),
		},
		{
			name:    "archives-fill-the-disk",
			breaks:  "no log is kept for archives while the disk is nearly full",
			changes: in("raft/multiraft/trimmer.go", "archiveBytes = 0", ""),
			killers: by("./raft/multiraft", "TestAnArchiveFindsTheLogAgain"),
		},
		{
			name:    "restart-forgets-archives",
			breaks:  "a restarted node still keeps the log for the archives that it knew",
			changes: in("node/internal/archives/archives.go", "for _, stored := range known {", "for _, stored := range known[:0] {"),
			killers: by("./node/internal/archives", "TestArchivesAreRemembered"),
		},
		{
			name:    "records-accepted-under-wrong-name",
			breaks:  "a backup record that is stored under the name of another record is refused",
			changes: in(files+"record.go", `hash.Write([]byte(file + "\n"))`, `hash.Write([]byte("\n"))`),
			killers: by(repository, "TestEachDamageIsFound"),
		},
	}
}
