package main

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
			breaks:  "a key leaves the roster only after it was removed",
			changes: in("shardkv/internal/owners/reaper.go", "names...); err != nil {\n\t\treturn nil, err", "names...); err != nil {\n\t\treturn entries, err"),
			killers: by(owners, "TestAGroupThatIsDownDelaysOnlyItsKeys"),
		},
		{
			name:    "owners-pruning-ignores-stamps",
			breaks:  "a key that is written during a pruning stays in the roster",
			changes: in(commands, "bytes.Equal(stamp, entry[1])", "stamp != nil"),
			killers: by(owners, "TestARosterForgetsDeletedKeys"),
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
