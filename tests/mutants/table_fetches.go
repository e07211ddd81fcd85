package main

// fetchMutants returns bugs in reads of several groups, mostly in their stale fetches.
func fetchMutants() []*mutant {
	const (
		routing = "./internal/routing"
		rules   = "internal/routing/stalefetch.go"
		read    = "internal/routing/multiread.go"
		changes = "shardkv/internal/reads/changes.go"
	)
	return []*mutant{
		{
			name:    "check-trusts-a-page-without-its-owner",
			breaks:  "a page that may be newer than the first read counts as changed, unless its owner is unchanged",
			changes: in(changes, "return len(ownersToCheck) > 0", "return false"),
			killers: by("./shardkv", "TestAPageIsCheckedAgain"),
		},
		{
			name:    "check-takes-a-receipt-for-a-page",
			breaks:  "a new receipt counts as a change, although its owner is unchanged",
			changes: in(changes, "keyspace.Kind(r.Type) != keyspace.KindReceipt", "keyspace.Kind(r.Type) != 0"),
			killers: by("./shardkv", "TestAPageIsCheckedAgain"),
		},
		{
			name:    "slow-read-gets-no-longer-attempt",
			breaks:  "read-only commands finish although they need more than the first attempt's time",
			changes: in("internal/routing/retry.go", "return hasGivenUp && now", "return false && hasGivenUp && now"),
			killers: by(routing, "TestSlowReadOnlyCommandsGetLongerAttempts"),
		},
		{
			name:    "stale-fetch-not-checked",
			breaks:  "the leaders check what a stale fetch has read",
			changes: in(read, "case t.call.Request.GetSkipSnapshot():", "case t.call.Request.GetSkipSnapshot(), len(s.staleParties) > 0:"),
			killers: by("./tests/sim", "TestStaleFetches"),
		},
		{
			name:    "stale-fetch-checked-by-a-stale-read",
			breaks:  "a check is never stale",
			changes: in(rules, " || !c.party.txn.fetchesValues()", ""),
			killers: by(routing, "TestAMissPausesTheStaleFetchesOfItsGroup"),
		},
		{
			name:    "stale-fetch-returned-although-changed",
			breaks:  "a stale fetch that fails its check is discarded",
			changes: in(read, "if answer.GetChanged() {", "if answer.GetChanged() && len(s.staleParties) == 0 {"),
			killers: by("./tests/sim", "TestStaleFetches"),
		},
		{
			name:    "stale-fetch-of-one-group",
			breaks:  "a read of one group has no check, so it is not stale",
			changes: in(rules, " && len(t.parties) > 1", ""),
			killers: by(routing, "TestAFetchIsStaleOnlyIfTheCheckSeesEveryChange"),
		},
		{
			name:    "stale-fetch-without-snapshot",
			breaks:  "a read with SkipSnapshot has no check, so it is not stale",
			changes: in(rules, " && !q.GetSkipSnapshot()", ""),
			killers: by(routing, "TestAFetchIsStaleOnlyIfTheCheckSeesEveryChange"),
		},
		{
			name:    "stale-fetch-misses-own-write",
			breaks:  "a read after a write needs no second attempt",
			changes: in(rules, "min(now.Sub(s.writtenAt), fetchStalenessMax)", "fetchStalenessMax"),
			killers: by(routing, "TestAStaleFetchIncludesTheWritesOfItsRouter"),
		},
		{
			name:    "stale-fetch-never-pauses",
			breaks:  "keys that keep changing waste few stale fetches",
			changes: in(rules, "freshLeft = freshFetchesAfterMiss", "freshLeft = 0"),
			killers: by(routing, "TestAMissPausesTheStaleFetchesOfItsGroup"),
		},
		{
			name:    "stale-fetch-counts-towards-locking",
			breaks:  "a lagging replica does not make a read lock its keys sooner",
			changes: in(read, "case len(s.staleParties) > 0:", "case false:"),
			killers: by(routing, "TestKeysThatChangeAllTheTimeAreLocked"),
		},
		{
			name:    "stale-fetch-size-ends-read",
			breaks:  "the size of an old value does not reach the caller",
			changes: in(read, "if isTooLarge && len(s.staleParties) > 0 {", "if isTooLarge && false {"),
			killers: by(routing, "TestTheSizeOfStaleValuesEndsNoRead"),
		},
		{
			name:    "stale-fetch-refusal-ends-read",
			breaks:  "a refusal that rests on an old state does not reach the caller",
			changes: in("internal/routing/localreads.go", "if a.isStaleFetch() && ruleFor(cause).next == actionGiveUp {", "if false {"),
			killers: by(routing, "TestARefusedStaleFetchIsRepeated"),
		},
		{
			name:    "stale-fetch-confirms-leader",
			breaks:  "a stale answer does not show that a group has its majority",
			changes: in("internal/routing/router.go", " && !attempt.isStaleFetch()", ""),
			killers: by(routing, "TestAStaleFetchDoesNotConfirmTheLeader"),
		},
	}
}
