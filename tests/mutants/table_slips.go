package main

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
			breaks:  "a restore of some keys keeps the writes of clients",
			changes: in("shardkv/internal/machine/load.go", "if exists && (old.Type", "if false && (old.Type"),
			killers: by(tool, "TestARestoreOfSomeKeysKeepsAWriteAfterItsLastCheck"),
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
				"case closure == nil:", "case closure.GetReason() != flotillav1.Closure_FREEZE:"),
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
