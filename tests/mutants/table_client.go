package main

// promiseMutants returns bugs that break what the doc comments of the Go client promise. A mirror (client.Mirror) is
// a local copy of keys that a watch keeps up to date.
func promiseMutants() []*mutant {
	return []*mutant{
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
			name:    "promise-context-ends-late",
			breaks:  "Context ends a fifth of the TTL before the lock expires",
			changes: in("client/lease.go", "t.ttl - t.ttl/5 - age", "t.ttl - age"),
			killers: by("./tests/virtual", "TestPromises"),
		},
		{
			name:    "promise-mirror-keeps-deleted-keys",
			breaks:  "a mirror follows deletions",
			changes: in("client/mirror.go", "\t\tdelete(items, e.Key)\n", ""),
			killers: by("./tests/virtual", "TestPromises"),
		},
	}
}

// libraryMutants returns bugs in the locks, updates, mirrors, subscriptions and logins of the Go client.
func libraryMutants() []*mutant {
	return []*mutant{
		{
			name:    "lock-outlives-its-key",
			breaks:  "the context of a lock ends before another caller can acquire the lock",
			changes: in("client/lease.go", "t.ttl - t.ttl/5 - age", "2*t.ttl - age"),
			killers: by("./tests/virtual", "TestLocksUpdatesAndMirrors"),
		},
		{
			name:    "update-repeats-applied-writes",
			breaks:  "an Update whose response is lost takes effect once",
			changes: in("client/update.go", "return outcome == Applied, nil", "return false, nil"),
			killers: by("./tests/virtual", "TestLocksUpdatesAndMirrors"),
		},
		{
			name:    "lock-context-trusts-its-timer",
			breaks:  "a holder that was paused learns at once that it has lost the lock",
			changes: in("client/lease.go", "\tc.lease.checkExpiry()\n\treturn c.Context.Err()", "\treturn c.Context.Err()"),
			killers: by("./tests/virtual", "TestAPausedHolder"),
		},
		{
			name:    "unlock-hides-a-loss",
			breaks:  "Unlock reports that the lock was lost",
			changes: in("client/lock.go", "l.keyWasMissing.Store(true)", "l.keyWasMissing.Store(false)"),
			killers: by("./tests/virtual", "TestUnlockReportsALostLock"),
		},
		{
			name:    "mirror-shows-half-a-shard",
			breaks:  "a mirror replaces the keys of a shard in one step",
			changes: in("client/mirror.go", "m.loading[e.Shard] = nil", "_ = e.Shard"),
			killers: by("./tests/virtual", "TestAMirrorSurvivesAReset"),
		},
		{
			name:    "subscription-hides-a-gap",
			breaks:  "a subscriber is told when it may have missed messages",
			changes: in("client/subscribe.go", "\t\ts.deliver(delivery{err: ErrMissed})\n", ""),
			killers: by("./tests/virtual", "TestASubscriptionOutlastsItsNode"),
		},
		{
			name:    "subscription-outlives-its-rights",
			breaks:  "a change to a user applies to open subscriptions",
			changes: in("internal/redis/pubsub/listener.go", "u == l.checkedUser", "l.checkedUser != nil"),
			killers: by("./node", "TestALoginEndsWithItsPassword"),
		},
		{
			name:    "former-leader-publishes-as-usual",
			breaks:  "one client's messages stay in order when a leader comes back",
			changes: in("shardkv/batch_publish.go", "if unsent.isLate {", "if false {"),
			killers: by("./tests/virtual", "TestAFormerLeaderKeepsTheOrderOfMessages"),
		},
		{
			name:    "late-message-has-a-new-time",
			breaks:  "a former leader's message counts as older than those that have overtaken it",
			changes: in("internal/redis/pubsub/hub.go", "if !m.FromLeader {", "if true {"),
			killers: by("./tests/virtual", "TestAFormerLeaderKeepsTheOrderOfMessages"),
		},
		{
			name:    "slow-leader-counts-as-former",
			breaks:  "a slow commit loses no message",
			changes: in("shardkv/batch_publish.go", "err != nil || term != b.commitBegan.Term", "term != 0"),
			killers: by("./shardkv", "TestAMessageIsLateOnlyIfAnotherLeaderMayHaveAnswered"),
		},
		{
			name:    "retry-overtakes-its-messages",
			breaks:  "a retry is answered after the messages of its first attempt",
			changes: in("shardkv/step.go", "isRecordedReply && c.program != nil", "isRecordedReply && false"),
			killers: by("./shardkv", "TestARetryWaitsForTheMessagesOfTheFirstAttempt"),
		},
		{
			name:    "first-denial-is-final",
			breaks:  "a node with outdated users does not end a subscription",
			changes: in("client/subscribe.go", "denial = err", "s.end(err)"),
			killers: by("./tests/virtual", "TestADenialCountsOnlyIfNoNodeAccepts"),
		},
		{
			name:    "login-takes-any-password",
			breaks:  "logging in at the gRPC port needs the user's password",
			changes: in("node/internal/guard/login.go", "!flagPasswords.Accepts(t, u, l.password)", "u == nil"),
			killers: by("./node", "TestALoginDeterminesTheRights"),
		},
		{
			name:    "login-accepts-user-without-password",
			breaks:  "a restricted certificate cannot become a user that has no password",
			changes: in("node/internal/guard/login.go", "g.options.HasTLS && u.NoPass", "false && u.NoPass"),
			killers: by("./node", "TestALoginDeterminesTheRights"),
		},
	}
}

// partitionMutants returns bugs in package client/partition and its planner.
func partitionMutants() []*mutant {
	const pkg, planPkg = "./client/partition", "./internal/partitions/plan"
	underFaults := func(output string) []killer {
		return []killer{{pkg: "./tests/virtual", test: "TestPartitionsHaveOneWriter", wantOutput: output}}
	}
	return []*mutant{
		{
			name:    "partition-held-ignores-the-token",
			breaks:  "after a holder's first write, no earlier holder's write takes effect",
			changes: in("client/partition/partition.go", "client.VersionIs(p.set.FenceKey(p.id), p.token)", "client.Exists(p.set.FenceKey(p.id))"),
			killers: underFaults("a late write took effect"),
		},
		{
			name:    "partition-dead-worker-stays",
			breaks:  "every partition gets an owner",
			changes: in("client/partition/successor.go", "err == nil && holder.Token == 0", "err == nil && holder.Token == 0 && failures < 0"),
			killers: underFaults("unequal shares"),
		},
		{
			name:    "partition-late-claim-wins",
			breaks:  "a former owner cannot overwrite the fence of a later one",
			changes: in("client/partition/partition.go", "[]byte(worker), client.IfVersion(fence.Version))", "append(fence.Value, worker...))"),
			killers: by(pkg, "TestALateClaimDoesNotFenceTheNextOwner"),
		},
		{
			name:    "partition-claim-without-a-lease",
			breaks:  "a worker that has lost its lease claims nothing",
			changes: in("client/partition/partition.go", "tx.Require(p.lease.Held())", "tx.Require()"),
			killers: by(pkg, "TestAClaimNeedsItsLease"),
		},
		{
			name:    "partition-handed-over-during-work",
			breaks:  "an orderly hand-over waits for the work on the partition",
			changes: in("client/partition/holdings.go", "hs.byID[id] == nil || hs.byID[id].isOverdue", "hs.byID[id] == nil || hs.byID[id].deadline != nil"),
			killers: by(pkg, "TestAHandOverWaitsForDo"),
		},
		{
			name:    "partition-saved-during-calls",
			breaks:  "OnClose runs after the last call",
			changes: in("client/partition/holding.go", "		h.awaitWork(ctx, p)\n", ""),
			killers: by(pkg, "TestOnCloseLosesNoWrite"),
		},
		{
			name:    "partition-order-needs-no-confirmation",
			breaks:  "a partition leaves a worker only when it is closed",
			changes: in("internal/partitions/plan/step.go", "slices.Contains(reports[e.Name].Closed, o)", "len(reports[e.Name].Closed) > 0"),
			killers: byRapid(planPkg, "TestAnyHistoryEndsWell"),
		},
	}
}
