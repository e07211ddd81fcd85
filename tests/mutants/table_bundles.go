package main

// bundleMutants returns bugs in bundles. A bundle is one transaction with the operations of several callers, its members.
func bundleMutants() []*mutant {
	const (
		routing, glue = "./internal/routing", "internal/routing/bundles.go"
		pkg           = "./internal/routing/internal/bundle"
	)
	seeds := []killer{{pkg: "./tests/sim", test: "TestBundles", args: []string{"-seeds", "100"}}}
	return []*mutant{
		{
			name:    "bundle-ignores-changed-keys",
			breaks:  "a member reads again if one of its keys has changed",
			changes: in(glue, "slices.ContainsFunc(t.reads.changedShards, c.usesShard)", "false"),
			killers: seeds,
		},
		{
			name:    "bundle-dissolves-in-doubt",
			breaks:  "the members of a bundle that may have committed are not sent again",
			changes: in(glue, "case f != nil && f.Possible:\n\t\t\tfailure := *f", "case f != nil && false:\n\t\t\tfailure := *f"),
			killers: by(routing, "TestMembersShareAnUnknownOutcome"),
		},
		{
			name:    "bundle-keeps-a-failed-write",
			breaks:  "a member that has definitely failed does not take effect",
			changes: in(glue, " || (t.method == methodCommit && !isInDoubt)", ""),
			killers: seeds,
		},
		{
			name:    "bundle-repeats-a-lost-write",
			breaks:  "a member with an unknown outcome takes effect only under the number that its caller knows",
			changes: in(glue, "return t.hasMemberInDoubt() || ", "return "),
			killers: by(routing, "TestABundleWithAMemberInDoubtMakesNoFurtherAttempt"),
		},
		{
			name:    "bundle-releases-a-doubted-number",
			breaks:  "the home keeps its response while the caller of a member may ask for it",
			changes: in(glue, "\t\tt.home().number.borrowed = true\n", ""),
			killers: by(routing, "TestTheNumberOfAMemberInDoubtStaysOpen"),
		},
		{
			name:    "bundle-hides-its-decide",
			breaks:  "a member that ends during the Decide has an unknown outcome",
			changes: in("internal/routing/call.go", "carrier := c.carrier(); carrier != nil {", "carrier := c.framing.parent; carrier != nil {"),
			killers: seeds,
		},
		{
			name:    "bundle-member-gets-another-groups-error",
			breaks:  "a refused transaction reports its refusal, and not why another step is retried",
			changes: in("internal/routing/transaction.go", "\t\tfailure.setDetail(f.detail())\n", ""),
			killers: by(routing, "TestARefusalIsNotHiddenByTheRetryOfAnotherStep"),
		},
	}
}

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
			name:    "stale-fetch-refusal-ends-read",
			breaks:  "a refusal that rests on an old state does not reach the caller",
			changes: in("internal/routing/localreads.go", "if a.isStaleFetch() && ruleFor(cause).next == actionGiveUp {", "if false {"),
			killers: by(routing, "TestARefusedStaleFetchIsRepeated"),
		},
	}
}

// contendedMutants returns bugs that the load of tests/internal/contended must find on whole nodes.
func contendedMutants() []*mutant {
	const glue, read = "internal/routing/bundles.go", "internal/routing/multiread.go"
	killers := by("./tests/virtual", "TestContendedHistories")
	return []*mutant{
		{
			name:    "contended-writes-share-results",
			breaks:  "each write in a bundle gets its own results",
			changes: in(glue, "first := c.txn.member.firstOp", "first := c.txn.member.firstOp\nif c.kind == kindWrite {\nfirst = 0\n}"),
			killers: killers,
		},
		{
			name:    "contended-write-in-doubt-counts-as-failed",
			breaks:  "a member that ends during the Decide has an unknown outcome",
			changes: in("internal/routing/call.go", "carrier := c.carrier(); carrier != nil {", "carrier := c.framing.parent; carrier != nil {"),
			killers: killers,
		},
		{
			name:   "contended-port-returns-stale-fetches",
			breaks: "the leaders check what a node has fetched for its Redis clients",
			changes: in(read, "case !s.checking:", "case !s.checking && len(s.staleParties) > 0 && r.options.Self != nil:\n"+
				"r.finish(now, t.call, &flotillav1.Response{Compared: true, Results: s.results}, nil)\ncase !s.checking:"),
			killers: killers,
		},
		{
			name:   "contended-port-ignores-changes-in-bundles",
			breaks: "an MGET in a bundle reads again if one of its keys has changed",
			changes: in(glue, "switch results := carrier.txn.resultsOfMember(c, p); {",
				"if r.options.Self != nil {\ncarrier.txn.reads.changedShards = nil\n}\nswitch results := carrier.txn.resultsOfMember(c, p); {"),
			killers: killers,
		},
	}
}
