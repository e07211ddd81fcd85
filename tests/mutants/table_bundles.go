package main

// bundleMutants returns bugs in bundles. A bundle is one transaction with the operations of several callers, its members.
func bundleMutants() []*mutant {
	const (
		routing, glue  = "./client/routing", "client/routing/bundles.go"
		pkg, scheduler = "./client/routing/internal/bundle", "client/routing/internal/bundle/scheduler.go"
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
			name:    "bundle-keeps-all-queues",
			breaks:  "the number of queues is bounded by the number of calls",
			changes: in(scheduler, "return q.calls == 0 }", "return false }"),
			killers: by(pkg, "TestTheNumberOfQueuesIsBounded"),
		},
	}
}
