package main

// paceMutants returns bugs in the pace of background work.
func paceMutants() []*mutant {
	const pace, topology = "./internal/base/pace", "./shardctrler/internal/topology"
	return []*mutant{
		{
			name:    "pace-without-a-floor",
			breaks:  "background work ends even if clients take everything",
			changes: in("internal/base/pace/controller.go", "max(tried/2, Floor)", "max(tried/2, 1)"),
			killers: by(pace, "TestTheModelFindsWhatClientsCanSpare"),
		},
		{
			name:    "pace-ignores-followers",
			breaks:  "a leader waits for the clients of its followers",
			changes: in("internal/base/pace/budget.go", "p.spend(now, cost, p.current(now).Limit)", "p.spend(now, cost, 0)"),
			killers: by(pace, "TestTheModelFindsWhatClientsCanSpare"),
		},
		{
			name:    "pace-takes-a-slow-disk-for-a-busy-one",
			breaks:  "a disk that is always slow does not slow copies down",
			changes: in("internal/base/pace/controller.go", "slowSyncFactor*c.usualSync+syncSlack", "syncSlack"),
			killers: by(pace, "TestTheModelFindsWhatClientsCanSpare"),
		},
		{
			name:    "catch-up-is-paced",
			breaks:  "the catch-up of a move never pauses",
			changes: in("shardkv/move_pace.go", " && q.GetWant() == flotillav1.PullRequest_WANT_SCAN", ""),
			killers: by("./shardkv", "TestOnlyTheFirstCopyOfAMoveIsPaced"),
		},
		{
			name:    "repair-is-paced",
			breaks:  "a repair never pauses",
			changes: in("raft/multiraft/pace.go", "!needsRepair(r.group(), votersWanted)", "votersWanted > 0"),
			killers: by("./raft/multiraft", "TestASnapshotPausesForItsReceiverUnlessItIsARepair"),
		},
		{
			name:    "falling-pace-holds-moves",
			breaks:  "a running move is held only for a more urgent one",
			changes: in("shardctrler/internal/topology/queue_slots.go", "isRunning && c.Urgency <=", "isRunning && c.Urgency <"),
			killers: by(topology, "TestAFallingPaceHoldsMovesOnlyForMoreUrgentOnes"),
		},
	}
}
