package main

// txnMutants returns bugs in how a group applies transactions on several shards.
func txnMutants() []*mutant {
	const machine = "./shardkv/internal/machine"
	return []*mutant{
		{
			name:    "forecast-ignores-stored-keys",
			breaks:  "the results from Prepare are those that Resolve has",
			changes: in("shardkv/internal/machine/forecast.go", "return f.view.Get(storeKey)", "return nil, false, nil"),
			killers: by("./tests/sim", "TestHotAccounts"),
		},
		{
			name:    "forecast-ignores-removals",
			breaks:  "a forecast sees the earlier operations of its transaction",
			changes: in("shardkv/internal/machine/effects.go", "x.forecast.set(x.storeKey(key), nil)", ""),
			killers: by(machine, "TestAForecastIsWhatResolveReturns"),
		},
		{
			name:    "forecast-releases-pages",
			breaks:  "a forecast changes nothing",
			changes: in("shardkv/internal/machine/collection.go", "x.forecast != nil || ", ""),
			killers: by(machine, "TestAForecastIsWhatResolveReturns"),
		},
		{
			name:    "offer-drops-the-former-home",
			breaks:  "after an offer to decide, the former home is a participant",
			changes: in("internal/routing/hotkeys.go", "append(slices.Delete(t.parties, i, i+1), home)", "append(t.parties[:i], home)"),
			killers: by("./tests/sim", "TestHotAccounts"),
		},
		{
			name:    "offer-deadlocks",
			breaks:  "a lock that was taken out of order yields to requests that wait for it",
			changes: in("shardkv/internal/leader/in_doubt.go", "d.yields && isWaitedFor", "false && isWaitedFor"),
			killers: by("./shardkv", "TestALockOutOfOrderYields"),
		},
		{
			name:    "torn-read-is-reported",
			breaks:  "AllOrNothing reports a result without a commit only from a snapshot",
			changes: in("client/txn_preread.go", "response.GetGroup() != 0", "true"),
			killers: by("./client", "TestAllOrNothingReportsNothingFromATornRead"),
		},
		{
			name:    "home-ignores-its-recorded-response",
			breaks:  "if the home group has forgotten a decision, it finds it in the session's recorded response",
			changes: in("shardkv/internal/machine/txn.go", "		a.Verdict = verdictOf(a.Compared)\n", "		a.Verdict = VerdictAborted\n"),
			killers: by(machine, "TestTheHomeRemembersWhatItDecided"),
		},
		{
			name:    "home-forgets-its-decision",
			breaks:  "the home keeps a decision until all participants have confirmed it, even if the client has acknowledged the response",
			changes: in("shardkv/internal/machine/txn.go", "if d := m.txns.decisions[home]; d != nil {", "if d := m.txns.decisions[home]; d != nil && false {"),
			killers: by(machine, "TestADecisionOutlivesItsAnswer"),
		},
		{
			name:    "aborted-number-not-closed",
			breaks:  "a sequence number that the home group has reported as aborted is closed, so that no write with it takes effect",
			changes: in("shardkv/internal/machine/txn.go", "	return &Answer{Verdict: VerdictAborted}, m.recordAnswer(b, s, n, closedAnswer(abortedMessage))", "	return &Answer{Verdict: VerdictAborted}, nil"),
			killers: by(machine, "TestAnAbortedNumberStaysClosed"),
		},
		{
			name:    "closed-number-reopened",
			breaks:  "forgetting decisions does not reopen a sequence number that was closed",
			changes: in("shardkv/internal/machine/txn.go", "			m.forget(b, home)\n", "			m.forget(b, home)\n			delete(m.shards[home.Shard].sessions.byID, home.ID)\n			m.shards[home.Shard].deleteAnswers(b, home.ID, 9)\n"),
			killers: by(machine, "TestAnAbortedNumberStaysClosed"),
		},
		{
			name:    "closed-number-is-an-error",
			breaks:  "a late step with a closed sequence number gets the response ABORTED, so that the client tries again",
			changes: in("shardkv/internal/machine/txn.go", "	case storedtext.IsAborted(a.Message):\n", "	case storedtext.IsAborted(\"\") || a.Message == \"\":\n"),
			killers: by(machine, "TestAReleaseOvertakesItsPrepare"),
		},
		{
			name:    "release-before-prepare-ignored",
			breaks:  "a Resolve that overtakes its Prepare closes the sequence number",
			changes: in("shardkv/internal/machine/txn.go", "	return m.closeStep(b, answerShard, c.Number)\n", "	return &Answer{Verdict: VerdictAborted}, nil\n"),
			killers: by(machine, "TestAReleaseOvertakesItsPrepare"),
		},
		{
			name:    "decisions-do-not-move-with-home-shard",
			breaks:  "decisions move with the shard of their home",
			changes: in("shardkv/internal/machine/move_import.go", "		m.storeDecision(b, decision)\n", "		_ = decision\n"),
			killers: by(machine, "TestDecisionsMoveWithTheirShard"),
		},
		{
			name:    "locked-shard-handed-off",
			breaks:  "a shard is handed off only when none of its keys is locked",
			changes: in("shardkv/internal/machine/move_export.go", "len(sh.spanLocks); n > 0 {", "len(sh.spanLocks); n < 0 {"),
			killers: by(machine, "TestAShardIsDrainedBeforeItLeaves"),
		},
		{
			name:    "write-ignores-locks",
			breaks:  "a write of a locked key waits",
			changes: in("shardkv/internal/machine/apply_write.go", "if sh.touchesLockedKey(w.Compares, w.Ops, w.Otherwise) && ", "if false && "),
			killers: by(machine, "TestATransactionLocksUntilItIsResolved"),
		},
		{
			name:    "step-ignores-locks",
			breaks:  "a step of a transaction waits for locked keys",
			changes: in("shardkv/internal/machine/txn.go", "if p.isBlocked(sh, &parts[i]) {", "if false {"),
			killers: byRapid(machine, "TestTheMachineIsTheSpec"),
		},
		{
			name:    "locked-key-expires",
			breaks:  "a key does not expire while it is locked",
			changes: in("shardkv/internal/machine/expiry.go", "d.shard.locks[string(key)]; isLocked {", "d.shard.locks[string(key)]; isLocked && false {"),
			killers: by(machine, "TestLockedKeysDoNotExpire"),
		},
		{
			name:    "unlocked-key-never-expires",
			breaks:  "a key that was locked when it expired is removed afterwards",
			changes: in("shardkv/internal/machine/txn_lock.go", "		if !l.needsIndexEntry && m.state.indexFor(key) != leaseIndex {", "		if l.needsIndexEntry {"),
			killers: by(machine, "TestLockedKeysDoNotExpire"),
		},
		{
			name:    "recovered-group-joins-transactions-too-early",
			breaks:  "a recovered group takes part in no transaction until it has adopted the shard table",
			changes: in("shardkv/internal/machine/txn.go", "!isForget && m.state.Unsettled(m.floor)", "!isForget && false"),
			killers: by(machine, "TestARecoveredGroupWaitsForTheTable"),
		},
		{
			name:    "recovered-group-never-joins-transactions",
			breaks:  "a recovered group takes part in transactions again when it has adopted the shard table",
			changes: in("shardkv/internal/moves/settle.go", "len(entries) == 0 && hs.isRecovered", "len(entries) == 0 && hs.isRecovered && hs.floor == 0"),
			killers: by("./shardkv", "TestARecoveredGroupTakesPartAgain"),
		},
	}
}

// undoneMutants returns bugs in how operations fail, and in what their failure undoes.
func undoneMutants() []*mutant {
	return []*mutant{
		{
			name:    "veto-is-not-passed-on",
			breaks:  "a participant's failure undoes the transaction",
			changes: in("internal/routing/commit.go", "txn.OpsFail = txn.OpsFail || !f.GetOtherwise()", ""),
			killers: by("./tests/sim", "TestUndoneBundles"),
		},
		{
			name:    "veto-of-the-other-branch-counts",
			breaks:  "a failure counts only in the branch that the compares select",
			changes: in("shardkv/internal/machine/txn_parts.go", "(compared && c.OpsFail) ||", "c.OpsFail ||"),
			killers: by("./shardkv/internal/machine", "TestTheHomeUndoesOnlyTheSelectedBranch"),
		},
		{
			name:    "dry-run-misses-earlier-writes",
			breaks:  "a dry run sees the earlier operations of its branch",
			changes: in("shardkv/internal/machine/dry_run.go", "f.dropsWrites = i == len(ops)-1", "f.dropsWrites = true"),
			killers: by("./shardkv/internal/machine", "TestADryRunSeesEarlierOperations"),
		},
		{
			name:    "txn-commits-a-part",
			breaks:  "by default, a Txn changes nothing if an operation fails",
			changes: in("client/txn.go", "isUndoable := !t.independently &&", "isUndoable := false && !t.independently &&"),
			killers: by("./client", "TestAllOrNothingOnANode"),
		},
		{
			name:    "operation-replaces-etcd",
			breaks:  "no operation of a client changes the key of a virtual etcd",
			changes: in("shardkv/internal/machine/etcd_guard.go", "exists && isEtcdType(old.Type), err", "exists && false, err"),
			killers: by("./tests/virtual", "TestOnlyItsOwnCommandDeletesAVirtualEtcd"),
		},
		{
			name:    "command-replaces-etcd",
			breaks:  "no Redis command changes the key of a virtual etcd",
			changes: in("internal/keys/keyspace/guard.go", "if s.guardsEtcds && k.isEtcd() {", "if false {"),
			killers: by("./tests/virtual", "TestOnlyItsOwnCommandDeletesAVirtualEtcd"),
		},
		{
			name:    "write-finds-lapsed-hash",
			breaks:  "writes take a hash for absent if all its fields have expired",
			changes: in("shardkv/internal/machine/fields.go", "\treturn !isFound\n", "\treturn !isFound && false\n"),
			killers: by("./tests/virtual", "TestWritesFindNoHashWhoseFieldsHaveExpired"),
		},
	}
}

// coordinatorMutants returns bugs in how the client coordinates transactions on several shards.
func coordinatorMutants() []*mutant {
	const routing = "./internal/routing"
	return []*mutant{
		{
			name:    "released-by-client-after-decide",
			breaks:  "once Decide was sent, the client does not abort the transaction on its own",
			changes: in("internal/routing/transaction.go", "\tif !t.mayHaveEffect() {\n\t\tr.abortAttempt(now, t)", "\tif true {\n\t\tr.abortAttempt(now, t)"),
			killers: by(routing, "TestACallThatEndsAfterItsDecideMayHaveHadAnEffect"),
		},
		{
			name:    "unanswered-prepares-not-released",
			breaks:  "abandoning an attempt also closes the sequence numbers of the Prepare requests that got no response",
			changes: in("internal/routing/commit.go", "p.mayBePrepared = p.step.mayHaveEffect()", ""),
			killers: by(routing, "TestPreparesGoOutTogetherUntilOneMeetsALock"),
		},
		{
			name:    "waits-for-locks-in-any-order",
			breaks:  "transactions that wait for locks take them in the order of groups",
			changes: in("internal/routing/commit.go", "\t\tif p.waits {\n\t\t\tbreak\n\t\t}\n", ""),
			killers: by(routing, "TestPreparesGoOutTogetherUntilOneMeetsALock"),
		},
		{
			name:    "home-that-does-not-respond-leaves-locks",
			breaks:  "a transaction whose home group is down leaves no lock in the other groups",
			changes: in("internal/routing/routes.go", "now.Sub(g.answeredAt) <= answerAgeMax", "true"),
			killers: by(routing, "TestAHomeThatWasNotHeardFromIsAskedFirst"),
		},
		{
			name:    "locked-keys-stay-while-a-group-is-down",
			breaks:  "an unresponsive group does not keep the keys of other groups locked",
			changes: in("internal/routing/retry.go", "if c.wouldHoldUpOthers(rule) {", "if false {"),
			killers: by(routing, "TestAGroupThatFailsDoesNotKeepOthersLocked"),
		},
		{
			name:    "moved-decide-taken-for-aborted",
			breaks:  "only the log of the home group can prove that a Decide with an unknown outcome had no effect",
			changes: in("internal/routing/transaction.go", "\tcase !t.inDoubt:\n", "\tcase flotillav1.Code(f.Last) == flotillav1.Code_MOVED, !t.inDoubt:\n"),
			killers: by(routing, "TestADecideThatMovedIsCleared"),
		},
		{
			name:    "step-routed-by-only-one-of-its-shards",
			breaks:  "a step of a transaction is sent only to a group that serves all of its shards",
			changes: in("internal/routing/attempt.go", "if c.isPinned() && c.attempt.group != c.party.group {", "if false {"),
			killers: by(routing, "TestAMapMayMoveAStepThatWaits"),
		},
		{
			name:    "participants-forget-too-early",
			breaks:  "a client acknowledges a participant's sequence number only after it has the results",
			changes: in("internal/routing/commit.go", "int(answer.GetResultBytes())\n", "int(answer.GetResultBytes())\n\tp.number.finish()\n"),
			killers: by(routing, "TestParticipantResultsAreNotAcknowledgedBeforeTheyArrive"),
		},
		{
			name:    "values-read-at-different-times",
			breaks:  "values that are read together come from the same point in time",
			changes: in("internal/routing/multiread.go", "len(t.parties) == 1, s.checking && (len(s.changedShards) == 0 || t.bundle != nil):", "true:"),
			killers: by(routing, "TestAReadOfSeveralGroupsIsChecked"),
		},
		{
			name:    "transaction-starts-when-first-in-only-one-shard",
			breaks:  "a transaction starts only when it is first in line in all its shards",
			changes: in("internal/routing/lane.go", "if c.frontCount >= len(c.laneShards) {", "if c.frontCount == 1 {"),
			killers: by(routing, "TestATransactionWaitsUntilItIsFirstInAllItsShards"),
		},
		{
			name:    "unknown-transaction-overtaken",
			breaks:  "a transaction with an unknown outcome cannot take effect after the next call in any shard of its home group",
			changes: in("internal/routing/lane.go", "(c.txn == nil || carrier.txn.isAtHome(shard)) {", "shard == c.laneShards[0] {"),
			killers: by(routing, "TestAnUnknownTransactionIsClosedBeforeTheNextCall"),
		},
		{
			name:    "old-steps-are-sent-again",
			breaks:  "a step of an attempt that has ended is not sent again",
			changes: in("internal/routing/links.go", "if c.state == stateInFlight {", "if true {"),
			killers: by(routing, "TestALostConnectionEndsAllStepsOnce"),
		},
	}
}
