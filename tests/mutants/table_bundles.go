package main

// bundleMutants returns bugs in bundles. A bundle is one transaction with the operations of several callers, its members.
func bundleMutants() []*mutant {
	const (
		routing, glue  = "./internal/routing", "internal/routing/bundles.go"
		pkg, scheduler = "./internal/routing/internal/bundle", "internal/routing/internal/bundle/scheduler.go"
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
			name:    "bundle-ignores-reply-limits",
			breaks:  "each member has its own reply limit",
			changes: in(glue, "c.exceedsReplyLimit(bytes)", "bytes < 0"),
			killers: by(routing, "TestEachReadInABundleHasItsOwnReplyLimit"),
		},
		{
			name:    "bundle-takes-reads-of-silent-groups",
			breaks:  "a group without a majority delays only those who need it",
			changes: in(glue, " || now.Sub(g.answeredAt) > answerAgeMax", ""),
			killers: by(routing, "TestASilentGroupDelaysOtherReadsOnlyBriefly"),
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
			name:    "bundle-scatters-after-a-cancel",
			breaks:  "a cancelled call does not make the other writes of a hot key queue one by one",
			changes: in(glue, "case hasLostMember,", "case hasLostMember && false,"),
			killers: by(routing, "TestCancelledWritesDoNotScatterTheOtherMembers"),
		},
		{
			name:    "bundle-scatters-after-a-move",
			breaks:  "after a move, the writes that still have the same groups form a new bundle",
			changes: in(glue, "const bundlesMax = 3", "const bundlesMax = 1"),
			killers: by(routing, "TestABundleOfWritesDoesNotFollowAShard"),
		},
		{
			name:    "bundle-scatters-readers-of-a-changing-key",
			breaks:  "the readers of a key that keeps changing lock it together",
			changes: in("internal/routing/multiread.go", "!r.bundler.addAgain(now, t.call)", "true"),
			killers: by(routing, "TestReadersOfAChangingKeyLockItTogether"),
		},
		{
			name:    "bundle-mixes-reads-and-writes",
			breaks:  "a read that locks its keys shares no bundle with a write",
			changes: in(glue, "d.IsLockingRead = c.kind == kindRead", ""),
			killers: by(routing, "TestReadersOfAChangingKeyLockItTogether"),
		},
		{
			name:    "bundle-waits-for-a-lost-member",
			breaks:  "a locked key of a member that has ended does not make the others time out",
			changes: in("internal/routing/transaction.go", "t.hasMemberInDoubt() && !t.inDoubt {", "t.hasMemberInDoubt() && false {"),
			killers: by(routing, "TestABundleDoesNotWaitForTheKeyOfAMemberThatHasLeft"),
		},
		{
			name:    "bundle-misses-early-writes",
			breaks:  "writes that began before their key was hot do not time out",
			changes: in(glue, "dissolvedCount == 0 &&", "dissolvedCount < 0 &&"),
			killers: by("./tests/virtual", "TestEightClientsShareTwoHotKeysWithoutTimeouts"),
		},
		{
			name:    "bundle-takes-a-refused-write-again",
			breaks:  "the members of a refused bundle go alone until each has its own error",
			changes: in(glue, "dissolvedCount == 0 &&", "dissolvedCount >= 0 &&"),
			killers: by(routing, "TestTheMemberOfARefusedBundleStaysAlone"),
		},
		{
			name:    "bundle-member-gets-another-groups-error",
			breaks:  "a refused transaction reports its refusal, and not why another step is retried",
			changes: in("internal/routing/transaction.go", "\t\tfailure.setDetail(f.detail())\n", ""),
			killers: by(routing, "TestARefusalIsNotHiddenByTheRetryOfAnotherStep"),
		},
		{
			name:    "bundle-keeps-a-stray-member",
			breaks:  "no member depends on a group that it does not need",
			changes: in(glue, "return !t.bundle.HasGroups(groups)", "return false"),
			killers: by(routing, "TestABundleOfWritesDoesNotFollowAShard"),
		},
		{
			name:    "bundle-counts-as-one-transaction",
			breaks:  "the metric counts the transactions of callers",
			changes: in("internal/routing/commit.go", "uint32(t.bundle.size)", "1"),
			killers: by("./tests/virtual", "TestTransactionsOnTwoHotKeysShareCommits"),
		},
		{
			name:    "bundle-keeps-all-queues",
			breaks:  "the number of queues is bounded by the number of calls",
			changes: in(scheduler, "return q.calls == 0 }", "return false }"),
			killers: by(pkg, "TestTheNumberOfQueuesIsBounded"),
		},
	}
}
