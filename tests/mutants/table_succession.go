package main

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
			changes: in("cmd/flotilla/internal/backupcmd/restorepoint.go", "m.interrupted = closure.GetName()", ""),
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
