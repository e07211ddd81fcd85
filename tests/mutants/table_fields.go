package main

// fieldMutants returns bugs in the expiry of hash fields.
func fieldMutants() []*mutant {
	const (
		machine  = "./shardkv/internal/machine"
		commands = "./internal/redis/commands"
	)
	return []*mutant{
		{
			name:    "fields-sweep-not-retried",
			breaks:  "a failed sweep (removal of expired fields) is retried",
			changes: in("shardkv/internal/machine/fields.go", "	m.scheduleExpiry(b, d.shard, key, retryTime)\n", "\t_ = retryTime\n"),
			killers: by(machine, "TestSweepsAreAskedForUntilOneIsDone"),
		},
		{
			name:    "fields-index-differs-after-restart-under-lock",
			breaks:  "a replica that was restarted while a key was locked has the same expiry index as the others",
			changes: in("shardkv/internal/machine/txn_lock.go", "m.scheduleExpiry(b, sh, key, m.state.indexedExpiry(key, r.Expires))", "m.indexExpiry(b, sh, key, &r)"),
			killers: by(machine, "TestReplicasAgreeOnSweeps"),
		},
		{
			name:    "fields-leave-an-empty-hash",
			breaks:  "a hash disappears with its last field, even before a sweep",
			changes: in("internal/keys/keyspace/key.go", "	k.hideIfAllFieldsExpired()\n", ""),
			killers: by(commands, "TestFieldsExpireAsInAModel"),
		},
		{
			name:    "fields-keep-expiry-of-deleted-field",
			breaks:  "a hash knows when its last field expires, even after a field with a later expiry was deleted",
			changes: in("internal/keys/keyspace/hashexpiry.go", "	if expiry == h.lastExpiry {", "	if expiryTree.count == 0 {"),
			killers: by(commands, "TestFieldsExpireAsInAModel"),
		},
		{
			name:    "fields-lose-their-expiry-in-rename",
			breaks:  "RENAME refuses to give a hash with expiring fields a name under which fields cannot expire",
			changes: in("internal/redis/commands/hashexpiry.go", "c.checkFieldExpiry(dst, src.LastFieldExpiry())", "c.checkFieldExpiry(dst, 0)"),
			killers: by(commands, "TestFieldsDoNotLoseTheirExpiry"),
		},
		{
			name:    "fields-not-swept",
			breaks:  "the leader removes fields that have expired",
			changes: in("shardkv/sweeps.go", "s.sweeps.Add(1) > limit", "s.sweeps.Add(1) > 0"),
			killers: by("./tests/virtual", "TestFieldsExpireOnTime"),
		},
		{
			name:    "fields-swept-in-another-database",
			breaks:  "the leader sweeps a hash in the database that has the hash",
			changes: in("shardkv/sweeps.go", "Database: uint32(db)}", "Database: uint32(db) * 0}"),
			killers: by("./node", "TestExpiredFieldsAreSwept"),
		},
	}
}
