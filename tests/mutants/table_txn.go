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
			name:    "forecast-before-the-upgrade",
			breaks:  "results from Prepare and offers to decide need feature level 7",
			changes: in("shardkv/submit.go", "r.Txn.LimitToLevel(g.machine.level.Load())", ""),
			killers: by("./tests/sim", "TestHotAccounts"),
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
			name:    "full-fence-is-not-set",
			breaks:  "a program across groups completes beside constant writes",
			changes: in("shardkv/batch_across.go", "b.NoteFailedCommit(finished)", ""),
			killers: by("./tests/virtual", "TestProgramsAcrossGroupsDoNotStarve"),
		},
		{
			name:    "full-fence-is-not-lifted",
			breaks:  "a batch lifts its fences when it ends",
			changes: in("shardkv/batch_run.go", "b.fences.lift(b.group.server)", ""),
			killers: by("./tests/virtual", "TestWritesOfTheSameKeysInSeveralGroupsDoNotTimeOut"),
		},
		{
			name:    "full-fence-stays-in-the-old-group",
			breaks:  "a fence ends if its shard leaves the group",
			changes: in("shardkv/internal/leader/txn.go", "g.markReady(g.fences.endMoved(g.replica))", ""),
			killers: by("./shardkv/internal/leader", "TestAFullFenceEndsIfItsShardHasLeft"),
		},
		{
			name:    "full-fence-is-missed-in-the-new-group",
			breaks:  "a lift follows a shard that has just moved",
			changes: in("shardkv/batch_fences.go", "len(f.shards) >= ownLiftsMax", "true"),
			killers: by("./shardkv", "TestLiftsGoToTheFirstShardsAndToEachGroup"),
		},
		{
			name:    "full-fence-lets-batches-pass",
			breaks:  "programs wait for a full fence",
			changes: in("shardkv/internal/leader/batch.go", "!g.lockTable.IsIdle() &&", "false &&"),
			killers: by("./shardkv/internal/leader", "TestOnlyItsTicketPassesAFullFence"),
		},
		{
			name:    "full-fence-never-ends",
			breaks:  "the fences of a failed node end",
			changes: in("shardkv/internal/leader/full_fences.go", " || !now.Time.Before(h.Owner.fenceEnd)", ""),
			killers: by("./shardkv/internal/leader", "TestAFullFenceEndsByItself"),
		},
		{
			name:    "full-fence-outlasts-an-abort",
			breaks:  "a transaction that starts again holds no fence out of order",
			changes: in("shardkv/internal/leader/txn.go", "isAbort && fence != nil", "false && fence != nil"),
			killers: by("./shardkv/internal/leader", "TestAnAbortedPrepareLeavesNoFence"),
		},
		{
			name:    "full-fence-is-renewed-by-a-waiter",
			breaks:  "a deadlock of fences ends after a second",
			changes: in("shardkv/internal/leader/txn.go", "if txn != nil && txn.IsHeld() {", "if txn != nil {"),
			killers: by("./shardkv/internal/leader", "TestBatchesThatWaitForEachOtherRenewNoFence"),
		},
		{
			name:    "batch-offer-is-not-made",
			breaks:  "writes of the same keys in several groups share a batch",
			changes: in("shardkv/internal/leader/hot_keys.go", "offer.OffersBatch = isBatch", ""),
			killers: by("./shardkv/internal/leader", "TestWhichPreparesAreOfferedABatch"),
		},
		{
			name:    "batch-offer-counts-as-success",
			breaks:  "a transaction that is offered a batch has had no effect",
			changes: in("internal/routing/transaction.go", "Code: flotillav1.Code_BUSY, Locked: true, OffersBatch: true", "Compared: true, Results: slices.Repeat([]*flotillav1.Result{{}}, len(t.call.Request.Ops))"),
			killers: by("./tests/sim", "TestHotAccounts"),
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
			changes: in("shardkv/internal/machine/move_export.go", "if n := len(sh.locks); n > 0 {", "if n := len(sh.locks); n < 0 {"),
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
			changes: in("shardkv/internal/machine/txn.go", "if sh.touchesLockedKey(parts[i].Compares, parts[i].Ops, parts[i].Otherwise) {", "if false {"),
			killers: byRapid(machine, "TestTheMachineIsTheSpec"),
		},
		{
			name:    "locked-key-expires",
			breaks:  "a key does not expire while it is locked",
			changes: in("shardkv/internal/machine/expiry.go", "if d.shard.locked(key) {", "if false {"),
			killers: by(machine, "TestLockedKeysDoNotExpire"),
		},
		{
			name:    "unlocked-key-never-expires",
			breaks:  "a key that was locked when it expired is removed afterwards",
			changes: in("shardkv/internal/machine/txn_lock.go", "		if !needsIndexEntry && m.state.indexFor(key) != leaseIndex {", "		if needsIndexEntry {"),
			killers: by(machine, "TestLockedKeysDoNotExpire"),
		},
		{
			name:    "participant-keeps-all-answers",
			breaks:  "a Prepare acknowledges the responses to earlier steps, so that the participant can forget them",
			changes: in("shardkv/internal/machine/txn.go", "seq: intent.Number.Seq, lowest: intent.lowest}", "seq: intent.Number.Seq}"),
			killers: by(machine, "TestAParticipantForgetsAnswers"),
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
