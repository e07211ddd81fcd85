package main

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
			changes: in("internal/routing/commit.go", "\t\tif t.isSequential {\n\t\t\tbreak\n\t\t}\n", ""),
			killers: by(routing, "TestPreparesGoOutTogetherUntilOneMeetsALock"),
		},
		{
			name:    "prepares-not-repeated",
			breaks:  "a waiting client repeats its Prepare to the participants",
			changes: in("internal/routing/commit.go", "wakeAt := now.Add(keepAliveEvery)", "wakeAt := t.call.Deadline"),
			killers: by(routing, "TestPreparesAreRepeatedWhileTheTransactionWaits"),
		},
		{
			name:    "home-that-does-not-respond-leaves-locks",
			breaks:  "a transaction whose home group is down leaves no lock in the other groups",
			changes: in("internal/routing/commit.go", "now.Sub(g.answeredAt) <= answerAgeMax", "true"),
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
			changes: in("internal/routing/lane.go", "case c.frontCount < len(c.laneShards):", "case c.frontCount != 1:"),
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
		{
			name:    "accepted-sessions-replaced",
			breaks:  "a client does not start a new session for each transaction on groups whose clocks differ",
			changes: in("internal/routing/commit.go", "c.number.session.accepted = true", "c.number.session.accepted = c.number.session.accepted"),
			killers: by(routing, "TestGroupsWithDifferentTimesTakePartInOneTransaction"),
		},
		{
			name:    "slow-copy-given-up",
			breaks:  "the copy of a shard has no time limit as long as it makes progress",
			changes: in("shardctrler/multiraft.go", "ReceivedBytes: s.Received,", "ReceivedBytes: 0,"),
			killers: by("./node", "TestASlowCopyEndsAtItsFirstAttempt"),
		},
		{
			name:    "config-group-ignores-zones",
			breaks:  "the config group is spread over the zones",
			changes: in("shardctrler/internal/planner/plan_zones.go", "ok && (!p.zoning.incomplete || p.zoning.avoided) {", "ok && false {"),
			killers: by("./tests/virtual", "TestTheConfigGroupIsSpreadOverZones"),
		},
		{
			name:    "copies-ignore-free-disk-space",
			breaks:  "no copy fills a disk beyond the limit",
			changes: in("shardctrler/internal/planner/planner.go", "view.nodeUse(node).roomNow() >= max(1, view.bytesOf(group))", "true"),
			killers: by("./shardctrler/internal/planner", "TestAZoneIsAway"),
		},
		{
			name:    "undone-growth-forgets-nodes-that-are-down",
			breaks:  "a drain removes no groups that the cluster needs when its nodes that are down return",
			changes: in("shardctrler/internal/planner/plan_undo.go", "u.need.withAllNodesUp()", "u.need"),
			killers: by("./shardctrler/internal/planner", "TestADrainRemovesNoGroupsThatASilentNodeNeeds"),
		},
		{
			name:    "undone-growth-is-finished-first",
			breaks:  "a shard stays where it is if the group that it was to move to is removed",
			changes: in("shardctrler/internal/topology/rebalance.go", "serverRemains && !ownerRemains", "serverRemains && !ownerRemains && false"),
			killers: by("./shardctrler/internal/planner", "TestAGrowthThatIsTakenBackLeavesTheOldGroups"),
		},
		{
			name:    "needless-replicas-are-copied-to-the-end",
			breaks:  "a lower number of replicas ends the copies that no repair needs",
			changes: in("shardctrler/internal/topology/settings.go", "next.Replicas < d.Policy.Replicas", "false"),
			killers: by("./shardctrler/internal/planner", "TestEachOrderIsTakenBackCheaply"),
		},
		{
			name:    "groups-added-while-nodes-still-join",
			breaks:  "nothing is copied while nodes are still joining",
			changes: in("shardctrler/internal/planner/plan_regroup.go", "p.regrouping = true", "p.regrouping = false"),
			killers: by("./shardctrler/internal/planner", "TestGroupsWaitForMoreNodes"),
		},
		{
			name:    "estimates-that-barely-differ-move-shards",
			breaks:  "small differences between estimated sizes move no shards",
			changes: in("shardctrler/internal/planner/sizes.go", "min(ratio, max(1, 2*ratio-2))", "ratio"),
			killers: by("./shardctrler/internal/planner", "TestNoisyEstimatesMoveNothing"),
		},
		{
			name:    "settings-not-stored",
			breaks:  "a setting survives a restart",
			changes: in("shardctrler/internal/topology/settings.go", "d.touched[recordKey{kind: recordSettings}] = true", ""),
			killers: by("./shardctrler/internal/topology", "TestSettingsAreStored"),
		},
	}
}
