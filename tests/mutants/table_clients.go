package main

// clientMutants returns bugs in how Redis clients find nodes, retry commands and cache values.
func clientMutants() []*mutant {
	const resp, node = "./internal/redis/resp", "./node"
	return []*mutant{
		{
			name:    "moved-redirects-form-a-loop",
			breaks:  "no command is redirected twice, even if the nodes have different maps",
			changes: in("internal/redis/resp/internal/finder/roster.go", "gaveAway := home == r.self && partNode != home", "gaveAway := home == r.self"),
			killers: by("./internal/redis/resp/internal/finder", "TestNoCommandGoesInACircle"),
		},
		{
			name:    "old-slot-maps-stay-at-clients",
			breaks:  "a cluster client learns that a node has come back",
			changes: in("internal/redis/resp/internal/finder/roster.go", "(gaveAway || returned)", "(gaveAway || returned && false)"),
			killers: by("./internal/redis/resp/internal/finder", "TestOldMapsGetMoved"),
		},
		{
			name:    "cut-off-node-keeps-clients",
			breaks:  "a partitioned node redirects its clients to the others",
			changes: in("internal/redis/resp/internal/finder/finder.go", "isCutOff := len(nodes) > 2 && f.peers.Alone()", "isCutOff := false"),
			killers: by("./internal/redis/resp/internal/finder", "TestWhichNodesAcceptClients"),
		},
		{
			name:    "invalidation-overtakes-value",
			breaks:  "an invalidation never overtakes the value that it invalidates",
			changes: in("internal/redis/resp/tracking.go", "if recordsRead || recordsWrite || (isRead && t.Broadcast) {", "if recordsWrite {"),
			killers: by(resp, "TestNoInvalidationOvertakesAValue"),
		},
		{
			name:    "interrupted-watch-keeps-caches",
			breaks:  "clients with caches are notified if invalidations may be late",
			changes: in("client/watchstream.go", "if s.watcher.spec.namesOnly && !stopped {", "if false {"),
			killers: append(by(node, "TestAWatchOfNamesReportsInterruptions"), by("./tests/virtual", "TestCachesAreOutdatedOnlyBriefly")...),
		},
		{
			name:    "hidden-keys-appear-in-notifications",
			breaks:  "clients get no notifications about pages and receipts",
			changes: in("shardkv/internal/machine/selection.go", "return !keyname.IsHidden(e.Key) && (", "return ("),
			killers: by(node, "TestNotificationsAtAnyNode"),
		},
		{
			name:    "failed-script-runs-again",
			breaks:  "a script that has failed after a change gets a receipt (its stored reply)",
			changes: in("shardkv/internal/batches/once.go", "r.IsError() && !c.Once.KeepsErrors", "r.IsError()"),
			killers: by(node, "TestOnce"),
		},
		{
			name:    "receipt-ends-early",
			breaks:  "a receipt outlasts a failover",
			changes: in("shardkv/internal/batches/once.go", "env.Space.Now()+c.Once.KeepMs", "env.Space.Now()+c.Once.KeepMs/1000"),
			killers: by("./tests/virtual", "TestOnceCountsOnce"),
		},
		{
			name:    "timeout-has-no-receipt",
			breaks:  "a retry of a blocking command that timed out gets the same reply",
			changes: in("internal/redis/resp/blocking.go", "!receiptHasNull && !r.IsNull()", "!receiptHasNull"),
			killers: by(node, "TestOnce"),
		},
		{
			name:    "flushdb-clears-other-receipts",
			breaks:  "clearing a database keeps the receipts of other databases",
			changes: in("shardkv/internal/machine/effects.go", "if x.atLeastLevel3 {", "if false {"),
			killers: by(node, "TestOnce"),
		},
		{
			name:    "receipts-outlive-flushdb",
			breaks:  "clearing a database clears its receipts",
			changes: in("shardkv/internal/machine/effects.go", "isReceipt := x.atLeastLevel3 && r.Type == typeReceipt", "isReceipt := false"),
			killers: by(node, "TestOnce"),
		},
	}
}
