package main

// collectionMutants returns bugs in pages, the separately stored parts of large collections.
func collectionMutants() []*mutant {
	const (
		machine  = "./shardkv/internal/machine"
		keyspace = "./internal/keys/keyspace"
		commands = "./internal/redis/commands"
		file     = "shardkv/internal/machine/collection.go"
	)
	return []*mutant{
		{
			name:    "pages-outlive-their-collection",
			breaks:  "a collection's pages are removed when its key is deleted or overwritten",
			changes: in(file, "case id == newRecord.collectionID():", "case true:"),
			killers: by(machine, "TestPagesGoWithTheirCollection"),
		},
		{
			name:    "cleared-collections-keep-their-pages",
			breaks:  "clearing a span clears the pages of the collections in it",
			changes: in(file, "	if !hasPages {\n", "	if true {\n"),
			killers: by(machine, "TestPagesGoWithTheirCollection"),
		},
		{
			name:    "scans-show-pages",
			breaks:  "clients do not see pages",
			changes: in(file, "	return []storedRange{{lo, from}, {to, hi}}\n", "	return []storedRange{{lo, hi}}\n"),
			killers: by(machine, "TestClientsSeeNoPages"),
		},
		{
			name:    "separator-too-short",
			breaks:  "a lookup in a collection's tree descends to the child that has the key",
			changes: in("internal/keys/keyspace/tree.go", "rightKey[:min(n+1, len(rightKey))]", "rightKey[:min(n, len(rightKey))]"),
			killers: by(keyspace, "TestLongRandomProgramsWithPages"),
		},
		{
			name:    "a-large-element-leaves-its-pages",
			breaks:  "a large element's pages are removed together with it",
			changes: in("internal/keys/keyspace/tree.go", "	t.pages.drop(leaf.node.elements[leaf.i : leaf.i+n]...)\n", ""),
			killers: by(keyspace, "TestLongRandomProgramsWithPages"),
		},
		{
			name:    "pages-outlive-their-consumer-group",
			breaks:  "the pages with a consumer group's pending entries are removed when the group is destroyed",
			changes: in("internal/keys/keyspace/streamgroup.go", "		s.groups[i].open().pending.clear()\n", ""),
			killers: by(keyspace, "TestStreamsWithPagesAreStored"),
		},
		{
			name:    "scores-of-removed-members-stay",
			breaks:  "ZREMRANGEBYSCORE removes members from both trees of a sorted set",
			changes: in("internal/keys/keyspace/ranking.go", "	r.second.removeAll(memberKeys)\n", ""),
			killers: by(commands, "TestLongZSetsInPages"),
		},
		{
			name:    "failed-command-changes-keys",
			breaks:  "a Redis command that has failed changes no keys",
			changes: in("internal/redis/commands/call.go", "		c.Env = &Env{Space: keyspace.New(keyspace.EmptySource{}, c.Space.Now()), Random: c.Random}\n", ""),
			killers: by(commands, "TestWrongArgumentsDoNoHarm"),
		},
	}
}

// stringMutants returns bugs in large strings, which are stored in parts called pages. A program is
// a set of Redis commands that run together.
func stringMutants() []*mutant {
	const (
		keyspace = "./internal/keys/keyspace"
		machine  = "./shardkv/internal/machine"
		strings  = "shardkv/internal/machine/large_string.go"
	)
	return []*mutant{
		{
			name:    "string-loses-what-follows-a-write",
			breaks:  "a write to a part of a string leaves the rest of the page unchanged",
			changes: in("internal/keys/largestring/largestring.go", "	copy(b, page)\n", ""),
			killers: by("./internal/keys/largestring", "TestPages"),
		},
		{
			name:    "string-is-cached-while-pages-are-missing",
			breaks:  "a program that lacked pages sees them when it runs again",
			changes: in("internal/keys/keyspace/text.go", "if len(t.key.space.missingKeys) == 0 &&", "if"),
			killers: by(keyspace, "TestLongRandomProgramsWithPages"),
		},
		{
			name:    "string-is-cached-after-a-write",
			breaks:  "a program sees what it has written to a string",
			changes: in("internal/keys/keyspace/text.go", "	t.cachedBytes = nil\n", ""),
			killers: by(keyspace, "TestLongRandomProgramsWithPages"),
		},
		{
			name:    "new-string-asks-for-its-pages",
			breaks:  "a program does not fetch the pages of strings that it has created; they differ in each run, so it would never end",
			changes: in("internal/keys/keyspace/text.go", "	k.isLoaded = k.isLoaded || t.key.space.newStringIDs[t.head.ID]\n", ""),
			killers: by(keyspace, "TestNewStringsAskForNoPages"),
		},
		{
			name:    "append-overwrites-the-last-page",
			breaks:  "an append keeps the contents of the last page",
			changes: in(strings, "if err == nil && s.From > 0 {", "if false {"),
			killers: by(machine, "TestAppendsKeepTheString"),
		},
		{
			name:    "large-string-stored-below-level-three",
			breaks:  "no group stores large strings as long as nodes of release 0.2.0 can be in it",
			changes: in("shardkv/internal/machine/effects.go", "if r.Type == 0 && x.atLeastLevel3 &&", "if r.Type == 0 &&"),
			killers: by(machine, "TestNoLargeStringsBelowLevelThree"),
		},
		{
			name:    "restore-splits-strings-into-pages",
			breaks:  "a restore stores strings as the backup has them, so that the digests are equal",
			changes: in("shardkv/internal/machine/effects.go", "x.atLeastLevel3 && !x.keepUnsplit &&", "x.atLeastLevel3 &&"),
			killers: by(machine, "TestALoadStoresRecordsAsTheyAre"),
		},
		{
			name:    "watch-shows-large-string-without-its-pages",
			breaks:  "a watch reports the string that was written",
			changes: in("shardkv/internal/watches/events.go", "machine.ReadString(", "machine.ReadKey("),
			killers: by("./shardkv", "TestLargeStringsAreWatched"),
		},
	}
}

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

// ownerMutants returns bugs in keys that end with their owner.
func ownerMutants() []*mutant {
	const (
		owners   = "./shardkv/internal/owners"
		commands = "shardkv/internal/owners/commands.go"
		permit   = "shardkv/internal/requests/permit_owners.go"
		key      = "internal/keys/keyspace/key.go"
	)
	byRights := by("./shardkv/internal/requests", "TestClientsCannotAlterAnOwner")
	return []*mutant{
		{
			name:    "owners-put-without-a-lease",
			breaks:  "an owner writes a key only while its lease exists",
			changes: in(commands, "if !o.lease.IsPresent() || !exists {", "if !exists {"),
			killers: by(owners, "TestAPutNeedsTheLease"),
		},
		{
			name:    "owners-keys-end-before-the-lease",
			breaks:  "no key is removed while its owner's lease exists",
			changes: in(commands, "case !o.lease.Exists():", "case o.lease.Expires() <= o.space.Now()+1:"),
			killers: by(owners, "TestAGroupThatIsDownDelaysOnlyItsKeys"),
		},
		{
			name:    "owners-remove-ignores-the-number",
			breaks:  "a sweep deletes only the keys that still have the owner's mark",
			changes: in(commands, "key.Expires() == o.id.Number().Mark(name)", "ownership.IsMark(name, key.Expires())"),
			killers: by(owners, "TestOnlyKeysWithTheOwnersMarkAreRemoved"),
		},
		{
			name:    "owners-remove-ignores-the-mark",
			breaks:  "a key that was written again does not end with its former owner",
			changes: in(commands, "key.Expires() == o.id.Number().Mark(name)", "key.Exists()"),
			killers: by(owners, "TestOnlyKeysWithTheOwnersMarkAreRemoved"),
		},
		{
			name:    "owners-removal-ends-with-its-leader",
			breaks:  "a new leader continues the removal of an owner's keys",
			changes: in(commands, "\t\treturn removeKeys\n", "\t\tr.save(math.MaxInt64)\n\t\treturn removeKeys\n"),
			killers: by(owners, "TestARemovalContinuesAtANewLeader"),
		},
		{
			name:    "owners-failed-removal-is-forgotten",
			breaks:  "a key leaves the key list only after it was removed",
			changes: in("shardkv/internal/owners/reaper.go", "names...); err != nil {\n\t\treturn nil, err", "names...); err != nil {\n\t\treturn entries, err"),
			killers: by(owners, "TestAGroupThatIsDownDelaysOnlyItsKeys"),
		},
		{
			name:    "owners-pruning-ignores-stamps",
			breaks:  "a key that is written during a pruning stays in the key list",
			changes: in(commands, "bytes.Equal(stamp, entry[1])", "stamp != nil"),
			killers: by(owners, "TestAKeyListForgetsDeletedKeys"),
		},
		{
			name:    "owners-share-a-number",
			breaks:  "no two owners have the same marks",
			changes: in(commands, "if o.reservation().IsPresent() {", "if false {"),
			killers: by(owners, "TestANumberIsReservedUntilTheLastKeyIsGone"),
		},
		{
			name:    "owners-number-is-never-freed",
			breaks:  "an owner leaves no record behind",
			changes: in(commands, "\to.reservation().Delete()\n", ""),
			killers: by(owners, "TestANumberIsReservedUntilTheLastKeyIsGone"),
		},
		{
			name:    "owners-rename-drops-a-chosen-expiry",
			breaks:  "RENAME keeps an expiry that is a mark only by chance",
			changes: in(key, "s.denial == nil && s.Stored(number.Reservation()).IsPresent()", "s.denial == nil && number.Reservation() != nil"),
			killers: by("./shardkv/internal/batches", "TestRenameDropsOnlyTheMarkOfAnOwner"),
		},
		{
			name:    "owners-renewed-by-another-user",
			breaks:  "only an owner's user can renew it",
			changes: in(permit, "ok && id.User() == user && e.TtlMs > 0", "ok && e.TtlMs > 0"),
			killers: byRights,
		},
		{
			name:    "owners-renewed-for-ever",
			breaks:  "a renewal has the owner's TTL",
			changes: in(permit, " && id.HasTTL(e.TtlMs)", ""),
			killers: byRights,
		},
		{
			name:    "owners-ended-by-another-user",
			breaks:  "only an owner's user can end it, or add keys to it",
			changes: in(permit, "if c.Op != ownership.Open && c.ID.User() != user {", "if false {"),
			killers: byRights,
		},
		{
			name:    "owners-kept-by-an-unrestricted-user",
			breaks:  "not even a user without restrictions can remove the expiry of a lease",
			changes: in("shardkv/rights.go", "return c.authorizeUnrestricted(u.Name, q)", "return true"),
			killers: by("./tests/virtual", "TestAUserWithoutRestrictionsCannotKeepAnOwner"),
		},
	}
}
