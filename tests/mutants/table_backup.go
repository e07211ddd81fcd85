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
			name:    "entry-without-its-preface",
			breaks:  "a write gets its client's moment even if the clock steps back",
			changes: in("raft/multiraft/proposals.go", "command := m.Preface(stamp); command != nil", "command := m.Preface(stamp); command != nil && false"),
			killers: by("./raft/multiraft", "TestAPrefaceComesFirstAndKnowsTheStamp"),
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
			name:    "log-not-kept-for-archives",
			breaks:  "the nodes keep the log that an archive needs",
			changes: in("raft/multiraft/trimmer.go", "archiveBytes := t.archiveMax.Load()", "archiveBytes := int64(0)"),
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

// insertMutants returns bugs in the restore of missing keys beside clients.
func insertMutants() []*mutant {
	const pkg, cli = "./shardkv/internal/machine", "./cmd/flotilla"
	const insert, stage = "shardkv/internal/machine/insert.go", "shardkv/internal/machine/stage.go"
	return []*mutant{
		{
			name:    "insert-overwrites",
			breaks:  "a restore never changes a key that exists",
			changes: in(insert, "	case exists:\n", "	case exists && p.Stage == 0:\n"),
			killers: by(pkg, "TestRandomInserts"),
		},
		{
			name:    "insert-ignores-locks",
			breaks:  "a restore leaves the keys of a transaction alone",
			changes: in(insert, "x.target.locked(p.Name) ||", "x.target.locked(nil) ||"),
			killers: by(pkg, "TestInsertWritesOnlyMissingKeys"),
		},
		{
			name:    "insert-misses-a-clear",
			breaks:  "a collection is restored whole or not at all",
			changes: in(stage, "x.get(keyname.Page(key, id, lastPage))", "x.get(keyname.Remnant(key, id))"),
			killers: by(cli, "TestAListThatIsClearedOrWrittenDuringItsRestore"),
		},
		{
			name:    "insert-stage-never-ends",
			breaks:  "a restore that is killed leaves no pages",
			changes: in("shardkv/internal/machine/expiry.go", "r.Type == typeStage &&", "r.Type == typeCleanup &&"),
			killers: by(cli, "TestALiveRestoreIsRunAgainAfterAKill"),
		},
		{
			name:    "insert-restart-drops-a-stage",
			breaks:  "replicas stay equal, whenever they restart",
			changes: in("shardkv/internal/machine/collection.go", "if !isStageMarker(it.Value()) {", "if !isStageMarker(nil) {"),
			killers: by(pkg, "TestRandomInserts"),
		},
		{
			name:    "insert-standby-lacks-staged-pages",
			breaks:  "a standby gets all pages of a restored collection",
			changes: in("shardkv/internal/machine/served.go", "p.Root != nil && p.Stage != 0", "p.Root != nil && p.Stage == 0"),
			killers: by(cli, "TestAStandbyThatStartsDuringALiveRestoreGetsAllPages"),
		},
	}
}

// undoMutants returns bugs with which undoing a delete does harm.
func undoMutants() []*mutant {
	return []*mutant{
		{
			name:    "restore-brings-locks-back",
			breaks:  "a live restore gives no lock a second holder",
			changes: in("internal/keys/presence/presence.go", "if expiry != 0 && lockqueue", "if expiry < 0 && lockqueue"),
			killers: by("./cmd/flotilla", "TestUndoBringsNoLockBack"),
		},
		{
			name:    "restore-brings-workers-back",
			breaks:  "a live restore adds no entry to the table of a set",
			changes: in("internal/keys/presence/presence.go", `"}/table/worker/"`, `"}/table/nobody/"`),
			killers: by("./cmd/flotilla", "TestUndoBringsNoWorkerBack"),
		},
		{
			name:    "repair-removes-live-workers",
			breaks:  "the repair of a set's table deletes only the entries of workers that have ended",
			changes: in("internal/partitions/store/conflict.go", "holder.Token > entry.lease", "holder.Token != entry.lease"),
			killers: by("./client/partition", "TestALeaseThatHasReturnedCostsNoLiveWorkerItsEntry"),
		},
	}
}

// slipMutants returns bugs in the guards against mistakes of operators.
func slipMutants() []*mutant {
	const tool = "./cmd/flotilla"
	return []*mutant{
		{
			name:    "slip-damaged-piece-reused",
			breaks:  "a backup does not build on a damaged file",
			changes: in("internal/backup/repository/writer.go", "exists && r.isReusable(ctx, path)", "exists"),
			killers: by("./internal/backup/repository", "TestADamagedPieceIsNotReused"),
		},
		{
			name:    "slip-retention-trusts-the-clock",
			breaks:  "a clock that is ahead deletes no backups",
			changes: in("internal/backup/backupjob/prune.go", ".Add(-clockLead(records))", ""),
			killers: by("./internal/backup/backupjob", "TestKeepWithAClockThatIsAhead"),
		},
		{
			name:    "slip-revisions-repeat",
			breaks:  "a second restore does not reuse the revisions of the first",
			changes: in("internal/etcd/store/standalone.go", "e.revision < startRevision", "false"),
			killers: by(tool, "TestEachRestoreGivesHigherRevisions"),
		},
		{
			name:    "slip-restore-overwrites-client-writes",
			breaks:  "a load into an open group, which old logs may have, keeps the writes of clients",
			changes: in("shardkv/internal/machine/load.go", "if exists && (old.Type", "if false && (old.Type"),
			killers: by("./shardkv/internal/machine", "TestALoadChangesNoKeyOfAnOpenGroup"),
		},
		{
			name:    "slip-abandoned-restore-succeeds",
			breaks:  "a restore fails if it was abandoned and its keys were deleted",
			changes: in("internal/backup/restoreend.go", "if !response.GetRestored() {", "if response == nil {"),
			killers: by(tool, "TestARestoreIsEitherCompletedOrAbandoned"),
		},
		{
			name:    "slip-versions-repeat",
			breaks:  "a second restore does not reuse the versions of the first",
			changes: in("shardkv/internal/machine/load.go", "max(c.VersionFloor, m.versionBase())", "c.VersionFloor"),
			killers: by(tool, "TestEachRestoreGivesHigherVersions"),
		},
		{
			name:    "slip-rejoin-deletes-last-copy",
			breaks:  "a removed node keeps its data while a group has no majority",
			changes: in("node/internal/rejoin/majorities.go", "aliveVoters <= voters/2", "aliveVoters < 0"),
			killers: by(tool, "TestARemovedNodeKeepsWhatMayBeTheLastCopy"),
		},
		{
			name:    "slip-archive-replaces-good-backup",
			breaks:  "a backup record that lacks some shards replaces no backup",
			changes: in("internal/backup/backupjob/archive.go", "r.LacksShards = a.lostShards.areLost", ""),
			killers: by(tool, "TestABackupWithLostShardsIsRefused"),
		},
		{
			name:    "slip-backup-fills-mount-point",
			breaks:  "a backup location that has become empty is refused",
			changes: in("internal/backup/backupjob/location.go", "if wasUsed {", "if wasUsed && false {"),
			killers: by(tool, "TestALocationThatHasBecomeEmptyIsRefused"),
		},
		{
			name:   "slip-closed-cluster-takes-location",
			breaks: "a cluster that cannot be backed up does not take over a backup location",
			changes: in("internal/backup/backupjob/guards.go",
				"case closedState == nil:", "case closedState.GetReason() != flotillav1.Closure_FREEZE:"),
			killers: by(tool, "TestTheWrongClusterDoesNotTakeALocationOver"),
		},
		{
			name:   "slip-lost-shards-hidden",
			breaks: "every node reports lost shards",
			changes: in("shardctrler/status_planner.go",
				"splitLostShards(plannerWaits)", "splitLostShards(plannerWaits[:0])"),
			killers: by(tool, "TestABackupWithLostShardsIsRefused"),
		},
		{
			name:    "slip-needed-node-removed",
			breaks:  "a replica that has lost entries does not count towards a majority",
			changes: in("shardctrler/removal.go", " && !replica.GetSuspect()", ""),
			killers: by(tool, "TestANodeThatAGroupNeedsIsNotRemoved"),
		},
		{
			name:    "slip-any-answer-confirms",
			breaks:  "only the input 'y' or 'yes' confirms a command",
			changes: in("cmd/flotilla/internal/cli/confirm.go", "line == \"y\" ||", "line != \"\" ||"),
			killers: by(tool, "TestQuestionsOnATerminal"),
		},
		{
			name:    "slip-foreign-state-opened",
			breaks:  "a node refuses the state of another node",
			changes: in("internal/storage/datadir/owner.go", "case owner == randomID:", "case owner != \"\":"),
			killers: by("./node", "TestLogAndStateMustBelongTogether"),
		},
		{
			name:    "slip-recovery-revives-users",
			breaks:  "a node brings its newer users into a recovered cluster",
			changes: in("shardctrler/registrar.go", "request.UsersBeforeRecovery = c.maps.earlierUsers.toWire()", ""),
			killers: by(tool, "TestARecoveryKeepsTheNewestUsers"),
		},
		{
			name:    "slip-users-of-another-log",
			breaks:  "users from before two recoveries do not count as newer",
			changes: in("node/internal/recovery/recovery.go", "m.ClusterID == oldCluster && m.Revision == 0", "false"),
			killers: by(tool, "TestUsersFromBeforeTwoRecoveriesAreNotNewer"),
		},
		{
			name:    "slip-node-follows-a-second-recovery",
			breaks:  "a node that has run after one recovery does not follow a different recovery",
			changes: in("node/internal/recovery/recovery.go", "case !canLeaveRecovery(fs, log, dataDir, oldCluster):", "case false:"),
			killers: by("./node", "TestAMistakenRecoveryIsCorrected"),
		},
	}
}
