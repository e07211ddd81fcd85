package main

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
		{
			name:    "contended-updates-take-no-turns",
			breaks:  "Updates take turns beside other transactions and faults",
			changes: in("client/update_turns.go", "return tt.patience > 0 && tt.functionTime < functionTimeMax", "return false"),
			killers: killers,
		},
	}
}
