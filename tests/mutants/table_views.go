package main

// viewMutants returns bugs in views, checked reads and ranges. tests/model/reads shows why their rules are needed.
func viewMutants() []*mutant {
	const (
		views   = "./shardkv/internal/views"
		virtual = "./tests/virtual"

		part    = "shardkv/internal/views/part.go"
		opening = "internal/keys/snapshot/opening.go"
	)
	patches := by(views, "TestAPartGetsTheTransactionsThatWereDecidedByItsCut")
	return []*mutant{
		{
			name:    "view-before-its-group-has-passed-the-cut",
			breaks:  "a group passes the cut before it is read",
			changes: in(part, "h.committed.moment > p.moment {", "h.committed.moment >= p.moment {"),
			killers: by(views, "TestAPartHasTheLastStateOfItsCut"),
		},
		{
			name:    "holder-misses-a-moment",
			breaks:  "a replica that holds commits each entry on its own",
			changes: in("shardkv/machine.go", "EndsBatch() bool { return m.isHolding }", "EndsBatch() bool { return false }"),
			killers: by("./tests/sim", "TestViews"),
		},
		{
			name:    "view-lacks-a-decided-intent",
			breaks:  "an intent that was decided by the cut adds its writes to a view",
			changes: in(part, "case r.DecidedAt > p.moment:", "case r.DecidedAt >= p.moment:"),
			killers: patches,
		},
		{
			name:    "view-has-a-later-decision",
			breaks:  "an intent that was decided after the cut adds nothing to a view",
			changes: in(part, "case r.DecidedAt > p.moment:", "case false:"),
			killers: patches,
		},
		{
			name:    "view-expires-a-locked-key",
			breaks:  "a view does not show a key as expired that a transaction has extended",
			changes: in("shardkv/internal/machine/resolution.go", "if !resolution.IsAborted {", "if false {"),
			killers: by(virtual, "TestAViewHasAKeyThatIsExtendedAsItExpires"),
		},
		{
			name:    "partial-view-passes-an-intent",
			breaks:  "a view of some shards first waits for their intents",
			changes: in(part, "p.mustFindIntents || awaitsIntents", "p.mustFindIntents"),
			killers: by(views, "TestAPartWaitsOnlyForKeysOfItsScope"),
		},
		{
			name:    "view-lacks-a-shard",
			breaks:  "a view has each shard in exactly one group",
			changes: in(opening, "return owners[shard] != 1", "return owners[shard] > 1"),
			killers: by("./internal/keys/snapshot", "TestAViewHasEachShardOnce"),
		},
		{
			name:    "view-trusts-a-handed-off-copy",
			breaks:  "a handed-off copy counts only while its target imports it",
			changes: in(opening, " && other.Id == move.Id", ""),
			killers: by("./internal/keys/snapshot", "TestAViewHasEachShardOnce"),
		},
		{
			name:    "cut-before-a-spare",
			breaks:  "the cut is the highest moment of all replicas that hold",
			changes: in(opening, "o.cut = max(o.cut, r.GetMoment()) // The follower", "// The follower"),
			killers: by("./internal/keys/snapshot", "TestTheCutIsTheHighestMoment"),
		},
		{
			name:    "spare-is-not-confirmed",
			breaks:  "a view opens only when its spares can be read",
			changes: in("client/snapshot.go", `spareErr = fmt.Errorf("%w: %w", errNoSpare, a.err)`, ""),
			killers: by(virtual, "TestAViewFindsASpare"),
		},
		{
			name:    "checked-read-ignores-changes",
			breaks:  "a checked read is refused if its keys have changed since its position",
			changes: in("shardkv/internal/reads/snapshot.go", "return isVisible && r.dependsOn(response, e)", "return isVisible && false"),
			killers: by(virtual, "TestReportsTakeNoLocks"),
		},
		{
			name:    "range-is-not-counted-again",
			breaks:  "a commit counts its ranges again",
			changes: in("shardkv/internal/machine/txn_range.go", "return page.Count == c.Version,", "return page.Count >= c.Version,"),
			killers: by(virtual, "TestWhatConflictsWithARange"),
		},
		{
			name:    "range-is-not-locked",
			breaks:  "a participant locks its ranges against writes",
			changes: in("shardkv/internal/machine/txn_range.go", "sh.spanLocks = append(sh.spanLocks, spanLock{intent, c.Span})", "_ = intent"),
			killers: by("./shardkv/internal/machine", "TestALockedSpanStopsOnlyWritesInIt"),
		},
	}
}
