package main

// successionMutants returns bugs in how a restored cluster or a standby gets the users of its predecessor.
func successionMutants() []*mutant {
	const commands = "./cmd/flotilla"
	return []*mutant{
		{
			name:    "hashes-in-plain-backups",
			breaks:  "only an encrypted location has the hashes of passwords",
			changes: in("internal/ops/backup/users.go", "if !repo.IsEncrypted() {", "if false {"),
			killers: by(commands, "TestOnlyEncryptedBackupsHavePasswords"),
		},
		{
			name:    "follower-trusts-a-plain-claim",
			breaks:  "whoever can write to a location without encryption cannot add a user to a standby",
			changes: in("internal/ops/standby/users.go", "AddsUsers: isWanted && isTrusted,", "AddsUsers: isWanted || isTrusted,"),
			killers: by(commands, "TestAFollowerAddsNoUserFromAPlainArchive"),
		},
		{
			name:    "damaged-record-brings-users-back",
			breaks:  "a take-over installs no older users if the newest record is damaged",
			changes: in("internal/ops/standby/users.go", "source := h.newest()", "source := h.source"),
			killers: by(commands, "TestADamagedRecordBringsNoUserBack"),
		},
		{
			name:    "standby-opens-before-its-users",
			breaks:  "a standby enforces rights before it opens",
			changes: in("internal/ops/standby/finish.go", "f.users.install(ctx, f.Repository, f.Logf)", "error(nil)"),
			killers: by(commands, "TestAFollowerKeepsTheUsersOfALostArchive"),
		},
	}
}
