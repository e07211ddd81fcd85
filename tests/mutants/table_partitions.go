package main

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
			name:    "partition-outage-has-no-grace",
			breaks:  "an outage of the cluster moves nothing",
			changes: in("client/partition/successor.go", "lostAt == nil || time.Since(*lostAt) >= s.ttl", "lostAt == nil || time.Since(*lostAt) >= 0"),
			killers: by(pkg, "TestAnOutageMovesNothing"),
		},
		{
			name:    "partition-nobody-steps-in",
			breaks:  "moves go on while the planner is dead",
			changes: in("client/partition/writer.go", "time.Now().Add(w.options.TTL / 10)", "time.Now().Add(w.options.TTL * 10)"),
			killers: by(pkg, "TestOthersStepInForADeadPlanner"),
		},
		{
			name:    "partition-order-needs-no-confirmation",
			breaks:  "a partition leaves a worker only when it is closed",
			changes: in("internal/partitions/plan/step.go", "slices.Contains(reports[e.Name].Closed, o)", "len(reports[e.Name].Closed) > 0"),
			killers: byRapid(planPkg, "TestAnyHistoryEndsWell"),
		},
		{
			name:    "partition-needless-moves",
			breaks:  "a join moves as few partitions as possible",
			changes: in("internal/partitions/plan/shares.go", "s.size = min(w.load, s.sizeMax)", "s.size = min(w.load, s.sizeMax, 0)"),
			killers: byRapid(planPkg, "TestAChangeMovesAsFewPartitionsAsPossible"),
		},
		{
			name:    "partition-window-never-shrinks",
			breaks:  "a slow loader gets few partitions at once",
			changes: in("internal/partitions/plan/pace.go", "p.slowest <= max(quickLoad, p.single*3/2)", "p.slowest <= max(time.Hour, p.single*3/2)"),
			killers: by(pkg, "TestNoCallWaitsForMoreThanThreeLoads"),
		},
		{
			name:    "partition-newcomers-try-at-once",
			breaks:  "a loop of crashes stops one partition",
			changes: in("internal/partitions/plan/served.go", "r.trialsLeft <= 0", "r.trialsLeft <= -96"),
			killers: by(planPkg, "TestNewcomersTryInTurnAfterAFailure"),
		},
		{
			name:    "partition-cancels-oldest-call-first",
			breaks:  "a call that waits for a stream is not sent to a lost worker",
			changes: in("client/partition/grpc_lease.go", "e := l.attempts.Front(); e != nil; e = e.Next()", "e := l.attempts.Back(); e != nil; e = e.Prev()"),
			killers: by("./client/partition", "TestALostLeaseCancelsTheNewestAttemptFirst"),
		},
		{
			name:    "partition-never-parked",
			breaks:  "a partition kills at most two serving workers",
			changes: in("internal/partitions/plan/failures.go", "len(t.Victims) == victimsMax &&", "len(t.Victims) > victimsMax &&"),
			killers: by(planPkg, "TestSuspectsLoadSingly"),
		},
	}
}
