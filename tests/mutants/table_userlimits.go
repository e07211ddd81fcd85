package main

// userLimitMutants returns bugs in the limits of users.
func userLimitMutants() []*mutant {
	const limiter, virtual = "./internal/flow/admit/userlimit", "./tests/virtual"
	return []*mutant{
		{
			name:    "user-limits-forget-who-was-served",
			breaks:  "the connections of a user share its rate evenly",
			changes: in("internal/flow/admit/userlimit/turns.go", "f.served += int64(w.Commands)", "f.served++"),
			killers: by(limiter, "TestConnectionsShareTheRateEvenly"),
		},
		{
			name:    "user-limits-unlock-default",
			breaks:  "a limit does not change the rights of the default user",
			changes: in("internal/keys/access/user.go", "case keepsInitialRights:", "case keepsInitialRights && false:"),
			killers: by("./internal/keys/access", "TestALimitDoesNotUnlockTheDefaultUser"),
		},
		{
			name:    "user-limits-let-commands-overtake",
			breaks:  "no command of a pipeline overtakes one that the rate has refused",
			changes: in("internal/redis/resp/userlimits.go", "	l := &c.limits\n	switch {\n", "	l := &c.limits\n	l.rateFault, l.waited = \"\", 0\n	switch {\n"),
			killers: by(virtual, "TestARefusedCommandHasNoEffect"),
		},
		{
			name:    "user-limits-run-commands-at-the-timeout",
			breaks:  "a command that has waited for the rate does not run when its client times out",
			changes: in("internal/flow/admit/userlimit/pause.go", "if nextSecond == 0 {", "if nextSecond >= 0 {"),
			killers: by(virtual, "TestAWriteDoesNotRunWhenItsClientTimesOut"),
		},
		{
			name:    "user-limits-refuse-clean-ups",
			breaks:  "a rate leaves no lock of etcd blocked",
			changes: in("internal/etcd/etcdport/tenant.go", "p.isCleanUp = isCleanUp(q)", "p.isCleanUp = false"),
			killers: by(virtual, "TestNoLockStaysBlockedAboveARate"),
		},
		{
			name:    "user-limits-read-beyond-the-allowance",
			breaks:  "connections that wait for a rate stay within the node's memory",
			changes: in("internal/redis/resp/turn.go", "c.input.watch(room)", "c.input.watch(watchBytesMax)"),
			killers: by(virtual, "TestAWaitingConnectionIsReadOnlyWithinItsAllowance"),
		},
		{
			name:    "user-limits-seat-refused-connections",
			breaks:  "a refused Redis connection never takes the seat of another",
			changes: in("internal/flow/admit/userlimit/seat.go", "s.isBarred = s.isBarred || isLastTry", "s.isBarred = false"),
			killers: by(virtual, "TestARefusedConnectionEndsAndKeepsNoSeat"),
		},
		{
			name:    "user-limits-delay-renewals",
			breaks:  "an owner survives while its user is above its rate",
			changes: in("shardkv/userlimits.go", "case exemption == requests.Free:", "case false:"),
			killers: by(virtual, "TestRenewalsAndLaterStepsPassTheRate"),
		},
		{
			name:    "user-limits-delay-later-prepares",
			breaks:  "a transaction does not hold locks while it waits for the rate",
			changes: in("internal/routing/commit.go", "bool { return other.isPrepared }", "bool { return false }"),
			killers: by(virtual, "TestATransactionAboveTheRateCommits"),
		},
		{
			name:    "user-limits-give-back-too-much",
			breaks:  "a refused step gets back only what it was charged",
			changes: in("shardkv/userlimits.go", "r.commands = charged", "_ = charged"),
			killers: by("./shardkv", "TestARedirectedLaterStepErasesNoDebt"),
		},
		{
			name:    "user-limits-delay-keep-alives",
			breaks:  "a transaction stays alive while its user is in debt",
			changes: in("internal/routing/commit.go", "HoldsLocks: p.isPrepared}", "HoldsLocks: false}"),
			killers: by("./internal/routing", "TestPreparesAreRepeatedWhileTheTransactionWaits"),
		},
	}
}
