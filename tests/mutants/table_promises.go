package main

// promiseMutants returns bugs that break what the doc comments of the Go client promise. A mirror (client.Mirror) is
// a local copy of keys that a watch keeps up to date.
func promiseMutants() []*mutant {
	return []*mutant{
		{
			name:    "promise-client-hangs-on-silent-first-address",
			breaks:  "a client connects although the first address of a name is silent",
			changes: in("internal/network/reach/network.go", "race(ctx, len(ips), headStart,", "race(ctx, len(ips), time.Hour,"),
			killers: by("./internal/network/reach", "TestANameWithABadFirstAddress"),
		},
		{
			name:    "promise-slow-dns-prevents-connecting",
			breaks:  "a client connects even if each DNS lookup takes longer than a call waits",
			changes: in("internal/network/reach/connector.go", "c.keepAsSpare(key, newAttempt)", "newAttempt.cancel()"),
			killers: by("./internal/network/reach", "TestANameWithABadFirstAddress"),
		},
		{
			name:    "promise-client-opens-no-tunnels",
			breaks:  "a client works even if it reaches only one node, through a forwarded port",
			changes: in("internal/network/reach/history.go", "serversMax = 3", "serversMax = 0"),
			killers: by("./tests/virtual", "TestOneForwardedPortIsEnough"),
		},
		{
			name:    "promise-client-floods-node-with-connections",
			breaks:  "a client does not add to the overload of a node",
			changes: in("internal/network/reach/pacer.go", "silence > unansweredGrace", "silence < 0"),
			killers: by("./internal/network/reach", "TestAnOverloadedNodeGetsFewConnections"),
		},
		{
			name:    "promise-batch-ignores-its-size",
			breaks:  "a large batch gets through a slow link",
			changes: in("client/batch.go", "c.start(p, bytes, due)", "c.start(p, 0, c.deadlineOf(ctx, 0))"),
			killers: by("./tests/virtual", "TestLargeWritesPassASlowLink"),
		},
		{
			name:    "promise-write-with-seq-zero-applied-twice",
			breaks:  "the write with seq 0 takes effect once",
			changes: in("shardkv/internal/requests/request.go", " || s.GetBirthMs() > 0", ""),
			killers: by("./shardkv/internal/requests", "TestASessionMayCountFromZero"),
		},
		{
			name:    "promise-new-mirror-ignores-intents",
			breaks:  "a new mirror has all acknowledged writes",
			changes: in("shardkv/internal/watches/keys.go", "w.waitsForIntents() || ", ""),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-new-watch-ignores-intents",
			breaks:  "a watch reports no write that was acknowledged before the watch began",
			changes: in("shardkv/internal/watches/events.go", " && !w.waitsForIntents()", ""),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-reads-ignore-intents",
			breaks:  "a scan sees an acknowledged transaction",
			changes: in("shardkv/internal/machine/txn_lock.go", "Contains(key) || visit(key)", "Contains(key) || true"),
			killers: by("./tests/virtual", "TestEveryReaderSeesAnAcknowledgedTransaction"),
		},
		{
			name:    "promise-watch-misses-an-abort",
			breaks:  "a watch that waits for a transaction begins soon after that transaction is aborted",
			changes: in("shardkv/watch.go", "pause > 0 {", "pause < 0 {"),
			killers: by("./shardkv", "TestAWatchBeginsSoonAfterAnAbort"),
		},
		{
			name:    "promise-lag-ignores-intents",
			breaks:  "a mirror's Age grows while the outcome of a transaction is unknown",
			changes: in("shardkv/internal/watches/events.go", "= w.horizon.resolvedTime", "= w.source.Clock()"),
			killers: by("./shardkv", "TestAWatchLagsWhileATransactionIsInDoubt"),
		},
		{
			name:    "promise-mirror-shows-half-a-transaction",
			breaks:  "a mirror shows whole transactions within a shard",
			changes: in("client/watchstream.go", " && !response.GetUnfinished()", ""),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-held-events-outlive-a-reset",
			breaks:  "a mirror never returns to an older state",
			changes: in("client/watchstream.go", "\t\tsh.held = nil\n", ""),
			killers: by("./client", "TestAMirrorHoldsBackHalfATransaction"),
		},
		{
			name:    "promise-mirror-never-ages",
			breaks:  "a mirror is no older than its Age",
			changes: in("client/mirror.go", "max(age, now.Sub", "min(age, now.Sub"),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-mirror-changes-silently",
			breaks:  "Changed signals each change",
			changes: in("client/mirror.go", "\t\treturn !isLoading\n", "\t\treturn false\n"),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-mirror-shows-locks",
			breaks:  "a mirror leaves out the keys of locks",
			changes: in("client/mirror.go", "(e.Expires.IsZero() ||", "(true ||"),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-resume-token-skips-events",
			breaks:  "a resumed watch skips no change",
			changes: in("client/watch.go", "position := shardPosition{e.Version,", "position := shardPosition{w.batch.lastVersion,"),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-update-ignores-conflicts",
			breaks:  "Updates are serializable",
			changes: in("client/update.go", "slices.Concat(tx.conditions, versionChecks)}\n\tfor", "tx.conditions}\n\tfor"),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-update-ignores-conditions",
			breaks:  "a former holder of a lock cannot write under the condition that it holds the lock",
			changes: in("client/update.go", "slices.Concat(tx.conditions, versionChecks)}\n\tfor", "versionChecks}\n\tfor"),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-update-keeps-writes-before-a-failure",
			breaks:  "a transaction whose write fails changes nothing",
			changes: in("shardkv/internal/batches/program.go", "(p.IsDryRun || !p.Answer.Compared)", "p.IsDryRun"),
			killers: by("./tests/virtual", "TestCollectionsInsideUpdate"),
		},
		{
			name:    "promise-update-ignores-changed-replies",
			breaks:  "reads of collections in Updates are serializable",
			changes: in("shardkv/internal/batches/program.go", "sha256.Sum256(encoded) == *c.ReplyDigest", "sha256.Size > 0"),
			killers: by("./tests/virtual", "TestCollectionsInsideUpdate"),
		},
		{
			name:    "promise-forward-drops-the-session",
			breaks:  "a write that is repeated at another node takes effect once",
			changes: in("client/forward.go", "KeepsSession: keepsSession", "KeepsSession: false"),
			killers: by("./tests/virtual", "TestAWriteWithoutAGroupTakesEffectOnce"),
		},
		{
			name:    "promise-messages-come-twice",
			breaks:  "a message arrives at most once",
			changes: in("client/subscribe.go", "range response.GetMessages()", "range slices.Repeat(response.GetMessages(), 2)"),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-node-hides-the-lock-holder",
			breaks:  "a lock has one holder",
			changes: in("shardkv/internal/requests/lockqueue.go", "BeforeToken: f.placeBefore}", "BeforeToken: f.placeBefore + 1}"),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-holder-misses-a-clear",
			breaks:  "a holder learns at once that its key is gone",
			changes: in("client/lockqueue.go", "c.goBackground(l.watchPlace)", "_ = l.watchPlace"),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-waiter-reported-as-holder",
			breaks:  "only callers that have acquired a lock are named as its holder",
			changes: in("client/lockholder.go", "if !first.Claimed {", "if false {"),
			killers: by("./tests/virtual", "TestOnlyCallersThatAcquiredALockAreReportedAsHolders"),
		},
		{
			name:    "promise-late-renewal-displaces-the-holder",
			breaks:  "Holder names the current holder, even if the renewal of a former holder arrives late",
			changes: in("client/lock.go", "IfVersion(l.version)", "IfPresent()"),
			killers: by("./tests/virtual", "TestALateRenewalDoesNotDisplaceTheLockHolder"),
		},
		{
			name:    "promise-waiters-read-the-whole-queue",
			breaks:  "the bytes that a waiter reads do not grow with the queue",
			changes: in("shardkv/internal/reads/ops.go", "\tr.placeFilter.Apply(response)\n", ""),
			killers: by("./tests/virtual", "TestWaitersMoveFewBytes"),
		},
		{
			name:    "promise-context-ends-late",
			breaks:  "Context ends a fifth of the TTL before the lock expires",
			changes: in("client/tenure.go", "t.ttl - t.ttl/5 - age", "t.ttl - age"),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-release-wakes-all",
			breaks:  "a release wakes only the next waiter",
			changes: in("client/lockqueue.go", "l.spec.name, l.token,", "l.spec.name, lockqueue.MinToken,"),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-mirror-keeps-deleted-keys",
			breaks:  "a mirror follows deletions",
			changes: in("client/mirror.go", "\t\tdelete(items, e.Key)\n", ""),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-holders-use-up-watches-of-old-waiters",
			breaks:  "lock waiters of release 0.4.0 still get watches",
			changes: in("client/lockqueue.go", "protocol.Level5", "protocol.Level4"),
			killers: by("./client", "TestHoldersLeaveWatchesToWaiters"),
		},
		{
			name:    "promise-lock-needs-a-watch",
			breaks:  "a lock is granted even if no watch can begin",
			changes: in("client/watchstream.go", "s.watcher.spec.endsIfBusy && ", "false && "),
			killers: by("./client", "TestCallersPollIfWatchesFail"),
		},
		{
			name:    "promise-slow-mirror-ages-without-bound",
			breaks:  "the Age of a mirror that keeps up with the writes is bounded",
			changes: in("shardkv/internal/watches/events.go", "w.horizon.readTime = w.horizon.targetTime", "_ = w.horizon.targetTime"),
			killers: by("./shardkv/internal/watches", "TestTheLagOfAWatchThatStaysBehind"),
		},
	}
}
