package main

// standbyMutants returns bugs in groups that are closed to clients, and in a standby cluster that
// follows the archive (the continuous backup) of a primary. A takeover turns the standby into the
// primary. A freeze makes a cluster refuse reads and writes, and a thaw undoes it.
func standbyMutants() []*mutant {
	const (
		machine  = "./shardkv/internal/machine"
		virtual  = "./tests/virtual"
		closed   = "shardkv/internal/machine/closed.go"
		backup   = "internal/backup/"
		standby  = "internal/backup/standby/"
		exporter = "internal/backup/exporter/"
	)
	return []*mutant{
		{
			name:    "clock-of-standby-not-held",
			breaks:  "a key does not expire at a standby before its renewal has arrived",
			changes: in(closed, "return min(time, c.Until)", "return time"),
			killers: by(machine, "TestAHeldClockKeepsKeysForTheirRenewal"),
		},
		{
			name:   "anybody-writes-in-an-import",
			breaks: "only the import writes while it runs",
			changes: in(closed, "c.Reason == ForImport && protocol.IsImportClient(c.Name, s.ID.Client)",
				"c.Reason == ForImport"),
			killers: by(machine, "TestOnlyTheImportWrites"),
		},
		{
			name:    "frozen-group-opened-by-abandon",
			breaks:  "only a thaw opens a frozen group",
			changes: in(closed, "closed.Frozen() != (c.Mode == OpenThawed)", "!closed.Frozen() && c.Mode == OpenThawed"),
			killers: by(machine, "TestAFrozenGroupKeepsItsKeys"),
		},
		{
			name:    "delayed-load-overwrites-later-one",
			breaks:  "a load with a lower fencing token does not overwrite a later load",
			changes: in("shardkv/internal/machine/load.go", "case c.Round < closed.Round:", "case false:"),
			killers: by(machine, "TestChangesDeleteAndClear"),
		},
		{
			name:    "take-over-keeps-partial-transactions",
			breaks:  "a standby that takes over has whole transactions",
			changes: in(standby+"syncer.go", "err := s.replayed.SettleAtCut()", "err := error(nil)"),
			killers: by(virtual, "TestATakeOverAfterALossHasWholeTransactions"),
		},
		{
			name:   "cleared-keys-stay-at-standby",
			breaks: "keys that are cleared at the primary are also cleared at the standby",
			changes: in("shardkv/rebuild/changes.go", "if isRange || t.nameBytes > changedBytesMax {",
				"if t.nameBytes > changedBytesMax {"),
			killers: by(virtual, "TestAPlannedSwitchLosesNothing"),
		},
		{
			name:    "old-freeze-allows-take-over",
			breaks:  "a takeover waits for proof that the primary is still frozen",
			changes: in(standby+"takeover.go", "if !f.takeOver.AcceptLoss {", "if !f.takeOver.AcceptLoss && !last.Frozen {"),
			killers: by(virtual, "TestATakeOverWaitsForTheFreeze"),
		},
		{
			name:    "standby-never-repaired",
			breaks:  "a part of a shard that differs from the archive is written again",
			changes: in(standby+"syncer.go", "s.dirtySlices[c.slice] = true", ""),
			killers: by(virtual, "TestAFollowerRepairsItsStandby"),
		},
		{
			name:    "export-misses-thaw",
			breaks:  "an export notices that the freeze was undone, and does not end without the later writes",
			changes: in(backup+"frozen.go", "&& rebuild.Thaws(e) {", "&& rebuild.Thaws(e) && false {"),
			killers: by(virtual, "TestAnExportNoticesAnUndoneFreeze"),
		},
		{
			name:    "export-deletes-keys-of-others",
			breaks:  "no export deletes keys that others have written since the last one",
			changes: in(exporter+"mark.go", "!= s.mark.String() {", "== \"\" {"),
			killers: by("./"+exporter, "TestAnExportDeletesNoKeysOfOthers"),
		},
		{
			name:    "export-overwrites-concurrent-write",
			breaks:  "an export does not replace a key that another client has written just now",
			changes: in(exporter+"server.go", "if attempt == watchedTries {", "if attempt <= watchedTries {"),
			killers: by("./"+exporter, "TestAKeyThatIsWrittenJustBeforeABatchStays"),
		},
		{
			name:    "export-writes-before-checking-keys",
			breaks:  "before an export writes, it reports the keys that the target cannot store",
			changes: in(exporter+"copier.go", "if err == nil && refusedCount > 0 {", "if err == nil && refusedCount < 0 {"),
			killers: by(virtual, "TestAnExportNamesAllThatTheServerCannotStore"),
		},
		{
			name:    "restored-key-without-pages",
			breaks:  "a standby gets the pages of a restored key, whenever they were written",
			changes: in("shardkv/rebuild/rebuild.go", "g.tracker.recordRestoredKeys(commands)", ""),
			killers: by("./shardkv/rebuild", "TestARestoredKeyBringsItsPages"),
		},
		{
			name:    "delayed-record-counts-as-freeze",
			breaks:  "an archive record that was already in flight does not prove a freeze",
			changes: in(standby+"takeover.go", "if newRecords > 1 &&", "if newRecords > 0 &&"),
			killers: by(virtual, "TestADelayedRecordProvesNoFreeze"),
		},
		{
			name:    "mirror-stops-at-a-gap",
			breaks:  "a takeover notices that a record of the archive is missing",
			changes: in(backup+"replayed.go", "PlanForMoment(clusterRecords, latest.Cut)", "PlanForMoment(clusterRecords, Spans(clusterRecords)[0].To)"),
			killers: by(virtual, "TestATakeOverGoesBackBeforeDamage"),
		},
		{
			name:    "loss-not-reported",
			breaks:  "a takeover that loses writes reports the time to which it has gone back",
			changes: in(standby+"takeover.go", "case claim.LostAfter != 0:", "case false:"),
			killers: by(virtual, "TestATakeOverGoesBackBeforeDamage"),
		},
		{
			name:    "entries-pass-the-held-clock",
			breaks:  "no entry makes keys of a standby expire early, whichever leader has stamped it",
			changes: in("shardkv/internal/machine/time.go", "m.state.Closed.CapTime(e.Stamp)", "e.Stamp"),
			killers: by("./tests/sim", "TestHeldClock"),
		},
		{
			name:    "frozen-backup-counts-as-proof-of-freeze",
			breaks:  "only a record of the archive, and not a backup, proves a freeze",
			changes: in(standby+"takeover.go", "if r.Archived && r.Cut > last.Cut {", "if r.Cut > last.Cut {"),
			killers: by(virtual, "TestABackupOfAFrozenClusterAllowsNoPlannedTakeOver"),
		},
		{
			name:   "abandoned-standby-takes-over",
			breaks: "an abandoned standby is not reported as taken over",
			changes: in(standby+"takeover.go",
				"if err == nil && !complete {", "if err == nil && !complete && false {"),
			killers: by(virtual, "TestAnAbandonedStandbyHasNotTakenOver"),
		},
		{
			name:    "take-over-loses-writes-without-consent",
			breaks:  "a takeover goes back to before damaged files only if it is allowed to lose writes",
			changes: in(standby+"follow.go", "if f.takeOver.AcceptLoss && f.intactRecords == nil", "if f.intactRecords == nil"),
			killers: by(virtual, "TestATakeOverGoesBackBeforeDamage"),
		},
		{
			name:   "watch-survives-freeze",
			breaks: "a freeze ends open watches",
			changes: in("shardkv/watch.go",
				"err != nil || !closed.Frozen() {", "err != nil || true {"),
			killers: by(virtual, "TestAFreezeEndsWatches"),
		},
		{
			name:    "archive-needs-lock-before-freezing",
			breaks:  "a replaced primary is frozen, even if its successor holds the lock of the backup location",
			changes: in(backup+"owner.go", "return ReplacedError{ownership.ID}", "return ErrOtherCluster"),
			killers: by(virtual, "TestAReplacedPrimaryFreezesWhenItReturns"),
		},
		{
			name:    "stuck-archive-misses-successor",
			breaks:  "even between two records, an archive checks whether another cluster has taken over",
			changes: in(backup+"archive.go", "m != nil {", "m != nil && false {"),
			killers: by(virtual, "TestAStuckArchiveFreezesItsReplacedCluster"),
		},
		{
			name:    "undo-trusts-silent-archive",
			breaks:  "a freeze is undone only after a check that no standby has taken over",
			changes: in(standby+"thaw.go", "if len(unreached) == 0 {", "if true {"),
			killers: by(virtual, "TestAFreezeIsNotUndoneAfterATakeOver"),
		},
		{
			name:    "archive-does-not-revoke-take-over",
			breaks:  "if the archive undoes a freeze, takeovers that are in progress fail",
			changes: in(backup+"archive.go", "case previous.Frozen && !r.Frozen, ", "case "),
			killers: by(virtual, "TestAnUndoRevokesAClaimThatIsOnItsWay"),
		},
		{
			name:    "thawing-counts-as-frozen",
			breaks:  "no archive record shows a freeze that is being undone",
			changes: in("shardkv/backup.go", " && closed.Name != protocol.Thawing", ""),
			killers: by(virtual, "TestAFreezeIsUndoneWithoutTheLocation"),
		},
		{
			name:    "last-copy-abandoned",
			breaks:  "a standby with the only copy is not abandoned",
			changes: in(standby+"lastcopy.go", "if !o.AcceptLoss {", "if false {"),
			killers: by(virtual, "TestTheLastCopyOpens"),
		},
		{
			name:    "follower-not-asked-to-finish",
			breaks:  "the follow process completes the open transactions when the backup location is lost",
			changes: in(standby+"lostarchive.go", "!complete && state.source != \"\" {", "false {"),
			killers: by(virtual, "TestATakeOverWithoutTheLocationHasWholeTransactions"),
		},
		{
			name:    "unfilled-standby-opens",
			breaks:  "without the archive, a standby opens to clients only if it has a complete copy",
			changes: in(standby+"state.go", "GetUntil() > clockAtStart", "GetUntil() >= clockAtStart"),
			killers: by(virtual, "TestAnUnfilledStandbyDoesNotOpenWithoutTheArchive"),
		},
		{
			name:    "take-over-discards-only-copy",
			breaks:  "a takeover does not go far back without confirmation",
			changes: in(standby+"follow.go", "&& !f.takeOver.AllowRollback {", "&& false {"),
			killers: by(virtual, "TestAStandbyKeepsWhatTheArchiveHasLost"),
		},
		{
			name:    "take-over-reuses-revisions",
			breaks:  "a takeover that loses writes raises the revisions of virtual etcds",
			changes: in(standby+"finish.go", "if !lossless {", "if false {"),
			killers: by(virtual, "TestATakeOverWithALossRaisesRevisions"),
		},
		{
			name:    "lagging-follower-ignores-freeze",
			breaks:  "no replica serves a read after a freeze",
			changes: in("shardkv/internal/reads/source.go", "refusal != nil {", "refusal != nil && false {"),
			killers: by(virtual, "TestALaggingFollowerServesNoReadAfterAFreeze"),
		},
		{
			name:    "frozen-cluster-keeps-waiters",
			breaks:  "a freeze disconnects subscribers and blocked clients",
			changes: in("internal/redis/resp/closed.go", "s.dismissWaitersIfClosed()", ""),
			killers: by(virtual, "TestAFrozenClusterLetsNobodyWait"),
		},
	}
}

// successionMutants returns bugs in how a restored cluster or a standby gets the users of its predecessor.
func successionMutants() []*mutant {
	const commands = "./cmd/flotilla"
	return []*mutant{
		{
			name:    "hashes-in-plain-backups",
			breaks:  "only an encrypted location has the hashes of passwords",
			changes: in("internal/backup/users.go", "if !repo.IsEncrypted() {", "if false {"),
			killers: by(commands, "TestOnlyEncryptedBackupsHavePasswords"),
		},
		{
			name:    "follower-trusts-a-plain-claim",
			breaks:  "whoever can write to a location without encryption cannot add a user to a standby",
			changes: in("internal/backup/standby/users.go", "AddsUsers: isWanted && isTrusted,", "AddsUsers: isWanted || isTrusted,"),
			killers: by(commands, "TestAFollowerAddsNoUserFromAPlainArchive"),
		},
		{
			name:    "damaged-record-brings-users-back",
			breaks:  "a take-over installs no older users if the newest record is damaged",
			changes: in("internal/backup/standby/users.go", "source := h.newest()", "source := h.source"),
			killers: by(commands, "TestADamagedRecordBringsNoUserBack"),
		},
		{
			name:    "standby-opens-before-its-users",
			breaks:  "a standby enforces rights before it opens",
			changes: in("internal/backup/standby/users.go", "if h.mayOpen || h.choice() == repository.UsersInstalled {", "if true {"),
			killers: by(commands, "TestAFollowerKeepsTheUsersOfALostArchive"),
		},
		{
			name:    "restore-omits-the-archive",
			breaks:  "a restore goes to the newest time that the archive covers",
			changes: in("cmd/flotilla/internal/backupcmd/restorepoint.go", "if last.Cut == lastBackup.Cut {", "if last.Cut >= lastBackup.Cut {"),
			killers: by(commands, "TestARestoreIncludesTheArchive"),
		},
		{
			name:    "restore-resumes-at-another-time",
			breaks:  "an interrupted restore resumes at the time that it chose first",
			changes: in("cmd/flotilla/internal/backupcmd/restorepoint.go", "m.interrupted = closedState.GetName()", ""),
			killers: by(commands, "TestAnInterruptedRestoreKeepsItsTime"),
		},
		{
			name:    "restore-opens-without-its-users",
			breaks:  "a restored cluster stays closed if its users cannot be installed",
			changes: in("cmd/flotilla/internal/backupcmd/backupusers.go", "err != nil && !u.transfer.AcceptsExposure", "err != nil && false"),
			killers: by(commands, "TestARestoreStaysClosedIfItCannotInstallTheUsers"),
		},
		{
			name:    "successor-keeps-an-unrestricted-user",
			breaks:  "a successor restricts the users that its source has restricted",
			changes: in("internal/backup/rights/users.go", " || own.escapes(u)", ""),
			killers: by(commands, "TestASuccessorRestrictsTheUsersThatItsSourceRestricted"),
		},
		{
			name:    "successor-forgets-deleted-users",
			breaks:  "the certificate of a deleted user registers no node at a successor",
			changes: in("internal/backup/users.go", "if err == nil && len(former) > 0 {", "if false {"),
			killers: by(commands, "TestASuccessorRemembersDeletedUsers"),
		},
		{
			name:    "complete-standby-takes-over-later",
			breaks:  "a standby that follows no more is no target of a planned take-over",
			changes: in("internal/backup/standby/takeover.go", "case isComplete:", "case isComplete && false:"),
			killers: by(commands, "TestAWaitingFollowerOpensNoStandbyWhoseClaimIsGone"),
		},
		{
			name:    "standby-opens-unprotected",
			breaks:  "a follower opens no standby that lacks the rights of its primary",
			changes: in("internal/backup/standby/users.go", "err != nil && !h.isSettled() {", "err != nil && false {"),
			killers: by(commands, "TestAFollowerAddsNoUserFromAPlainArchive"),
		},
	}
}
