package main

// libraryMutants returns bugs in the locks, updates, mirrors, subscriptions and logins of the Go client.
func libraryMutants() []*mutant {
	return []*mutant{
		{
			name:    "lock-outlives-its-key",
			breaks:  "the context of a lock ends before another caller can acquire the lock",
			changes: in("client/tenure.go", "t.ttl - t.ttl/5 - age", "2*t.ttl - age"),
			killers: by("./tests/virtual", "TestLocksUpdatesAndMirrors"),
		},
		{
			name:    "update-repeats-applied-writes",
			breaks:  "an Update whose response is lost takes effect once",
			changes: in("client/update.go", "return outcome == Applied, nil", "return false, nil"),
			killers: by("./tests/virtual", "TestLocksUpdatesAndMirrors"),
		},
		{
			name:    "lock-wakes-all-waiters",
			breaks:  "a release wakes only the next waiter",
			changes: in("client/lockqueue.go", "l.spec.name, l.token,", "l.spec.name, lockqueue.MinToken,"),
			killers: by("./tests/virtual", "TestWaitersTakeTurns"),
		},
		{
			name:    "lock-context-trusts-its-timer",
			breaks:  "a holder that was paused learns at once that it has lost the lock",
			changes: in("client/tenure.go", "\tc.tenure.checkExpiry()\n\treturn c.Context.Err()", "\treturn c.Context.Err()"),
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
			name:    "listeners-have-no-total-limit",
			breaks:  "the messages of a node's listeners stay within their limit",
			changes: in("internal/redis/pubsub/backlog.go", "s.bytes <= s.bytesMax", "true"),
			killers: by("./internal/redis/pubsub", "TestStalledListenersMakeRoom"),
		},
		{
			name:    "stalled-listener-stays",
			breaks:  "a listener that does not read is disconnected",
			changes: in("internal/redis/pubsub/listener.go", ">= sendTimeMax", ">= 100*sendTimeMax"),
			killers: by("./internal/redis/pubsub", "TestAStalledListenerEnds"),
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
		{
			name:    "first-groups-placed-before-nodes-join",
			breaks:  "a new cluster waits for the nodes that it knows, before it places its groups",
			changes: in("shardctrler/reconciler_loop.go", "now.Sub(l.foundedAt) < firstNodesWaitMax", "false"),
			killers: by("./node/flotillatest", "TestTheFirstGroupsAreSpread"),
		},
	}
}
