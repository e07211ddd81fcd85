package main

// failoverMutants returns bugs in how clients leave a lost leader.
func failoverMutants() []*mutant {
	const routing, virtual, failover = "./internal/routing", "./tests/virtual", "internal/routing/failover.go"
	return []*mutant{
		{
			name:    "failover-waits-for-timeouts",
			breaks:  "callers follow an election within a quarter of a second",
			changes: in("internal/routing/router.go", "\tr.failover.checkWaitingCalls(now)\n", "\tr.failover.checkAt = time.Time{}\n"),
			killers: by(virtual, "TestCallersFollowAnElectionAfterTheLossOfAMachine"),
		},
		{
			name:    "bulk-signs-hide-a-half-open-connection",
			breaks:  "a half-open connection is closed within seconds",
			changes: in("internal/routing/backlog.go", "earlier(c.attempt.link.signOfLife, c.attempt.link.receivedAt)", "c.attempt.link.signOfLife"),
			killers: by("./client", "TestBulkTrafficHidesNoHalfOpenConnection"),
		},
		{
			name:    "bulk-reads-include-pipelines",
			breaks:  "pipelined small reads do not wait for the large reads of other groups",
			changes: in("client/link_reads.go", "if len(p.Frame) == 0 {", "if true {"),
			killers: by("./client", "TestOnlyTheReadsOfAGroupFollowItsLargeResponse"),
		},
		{
			name:    "large-write-leaves-a-live-node",
			breaks:  "a large write is sent to a live leader once",
			changes: in("internal/routing/backlog.go", "if c.isLargeWrite() &&", "if false &&"),
			killers: by(routing, "TestALargeWriteWaitsWhileItsNodeAnswersProbes"),
		},
		{
			name:    "large-write-times-out-in-the-log",
			breaks:  "a large write is replicated once",
			changes: in("shardkv/call.go", "KeepsProposed: true", "KeepsProposed: false"),
			killers: by("./shardkv", "TestALargeWriteOutlastsItsAttempt"),
		},
		{
			name:    "large-write-stays-at-a-former-leader",
			breaks:  "a large write follows an election",
			changes: in("shardkv/call.go", "c.hasEnded() || !g.leads() ||", "c.hasEnded() ||"),
			killers: by("./shardkv", "TestALargeWriteOutlastsItsAttempt"),
		},
		{
			name:    "large-write-is-repeated-at-its-deadline",
			breaks:  "a large write that times out is replicated once",
			changes: in("internal/routing/retry.go", "c.hasTimedOutInLog(now) || ", ""),
			killers: by(routing, "TestALargeWriteIsNotRepeatedJustBeforeItsDeadline"),
		},
		{
			name:    "failover-takes-a-new-number",
			breaks:  "a write that leaves a silent node takes effect once",
			changes: in(failover, "\tc.history.redirects = 0\n", "\tc.history.redirects = 0\n\tc.numbered = c.numbered && c.party != nil\n"),
			killers: by(routing, "TestAWriteLeavesASilentLeaderAfterTheElection"),
		},
		{
			name:    "failover-forgets-the-first-attempt",
			breaks:  "a write that has left a silent node may have had an effect there",
			changes: in(failover, "cause := CauseSilent", "cause := CauseUnsent"),
			killers: by(routing, "TestAWriteLeavesASilentLeaderAfterTheElection"),
		},
		{
			name:    "failover-overtakes-messages",
			breaks:  "a command that may publish stays until a former leader would check that its caller waits",
			changes: in(failover, "case mayPublish(c.Request):", "case false:"),
			killers: by(routing, "TestACommandThatMayPublishLeavesOnlyALostNode"),
		},
		{
			name:    "failover-asks-for-each-call",
			breaks:  "the calls of a group share their questions",
			changes: in(failover, "if now.Before(g.questionAt) {", "if false {"),
			killers: by(routing, "TestQuestionsAreShared"),
		},
		{
			name:    "failover-never-gets-patient",
			breaks:  "a slow or far node causes few probes and questions",
			changes: in("internal/routing/silence.go", "\t\ts.raisedAt = now\n", ""),
			killers: by(routing, "TestASlowOrFarNodeCausesFewRequests"),
		},
		{
			name:    "failover-link-stays-half-open",
			breaks:  "a silent connection that all calls bypass is closed",
			changes: in(failover, "\tf.router.checkAbandonedLinks(now, overdue)\n", ""),
			killers: by(routing, "TestAConnectionThatAllCallsBypassIsClosed"),
		},
		{
			name:    "failover-link-closes-under-a-call",
			breaks:  "a silent connection stays open until its calls have timed out",
			changes: in(failover, "checkAbandonedLinks(now, overdue)", "checkAbandonedLinks(now, nil)"),
			killers: by(routing, "TestASilentConnectionStaysOpenForACallThatHasTimeLeft"),
		},
		{
			name:    "failover-link-closes-without-a-probe",
			breaks:  "a connection that works stays open after its calls were cancelled",
			changes: in("internal/routing/halfopen.go", "r.failover.sendProbe(l)", ""),
			killers: by(routing, "TestAConnectionWithoutCallsIsProbedBeforeItIsClosed"),
		},
		{
			name:    "failover-leaves-a-large-response",
			breaks:  "a node whose response is arriving is not silent",
			changes: in("client/inflow.go", "inflowPeriod = 200 *", "inflowPeriod = 400 *"),
			killers: by("./client", "TestAFollowerReadStaysWhileItsResponseArrives"),
		},
	}
}
