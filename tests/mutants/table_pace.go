package main

// paceMutants returns bugs in the pace of background work.
func paceMutants() []*mutant {
	const pace, planner = "./internal/flow/pace", "./shardctrler/internal/planner"
	return []*mutant{
		{
			name:    "pace-without-a-floor",
			breaks:  "background work ends even if clients take everything",
			changes: in("internal/flow/pace/controller.go", "max(tried/2, Floor)", "max(tried/2, 1)"),
			killers: by(pace, "TestTheModelFindsWhatClientsCanSpare"),
		},
		{
			name:    "pace-ignores-followers",
			breaks:  "a leader waits for the clients of its followers",
			changes: in("internal/flow/pace/budget.go", "p.spend(now, cost, p.current(now).Limit,", "p.spend(now, cost, 0,"),
			killers: by(pace, "TestTheModelFindsWhatClientsCanSpare"),
		},
		{
			name:    "short-pages-wait-for-the-rate",
			breaks:  "a first copy ends whatever clients append",
			changes: in("shardkv/internal/moves/pace.go", "if v.fetch.turnBytes > 0 {", "if false {"),
			killers: by("./tests/virtual", "TestAFirstCopyEndsWhateverClientsWrite"),
		},
		{
			name:    "copy-min-rate-is-ignored",
			breaks:  "copy-min-rate hurries moves and new replicas",
			changes: in("node/shardmap.go", "pace.CopiesOf(n.pacer).SetMinRate(minRate)", "pace.CopiesOf(n.pacer).SetMinRate(0 * minRate)"),
			killers: by("./tests/virtual", "TestCopyMinRateHurriesOnlyCopies"),
		},
		{
			name:    "hurried-copies-starve-backups",
			breaks:  "checks and backups keep their floor beside hurried copies",
			changes: in("internal/flow/pace/budget.go", "\t\treturn waitLimit\n", "\t\ta.freeAt = now.Add(wait + limit.timeFor(cost))\n\t\treturn waitLimit\n"),
			killers: by(pace, "TestCopiesKeepTheirMinimumRate"),
		},
		{
			name:    "hurried-moves-outrun-compactions",
			breaks:  "copy-min-rate does not apply while compactions are behind",
			changes: in("shardkv/move_pace.go", "m.writeRate() > 0", "m.writeRate() < 0"),
			killers: by("./shardkv", "TestTheMinimumRateYieldsToCompactions"),
		},
		{
			name:    "pace-takes-a-slow-disk-for-a-busy-one",
			breaks:  "a disk that is always slow does not slow copies down",
			changes: in("internal/flow/pace/controller.go", "slowSyncFactor*c.usualSync+syncSlack", "syncSlack"),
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
			changes: in("shardctrler/internal/planner/queue_slots.go", "c.isRunning() && !s.nodes[end].startsBefore(c)", "false"),
			killers: by(planner, "TestAFallingPaceHoldsMovesOnlyForMoreUrgentOnes"),
		},
		{
			name:    "changing-pace-holds-moves-again",
			breaks:  "a running move makes way only when a more urgent one starts",
			changes: in("shardctrler/internal/planner/queue_slots.go", "!c.isRunning() && !moves.startsBefore(c)", "!moves.startsBefore(c)"),
			killers: by(planner, "TestAPaceThatRisesAndFallsHoldsNoMoveAgain"),
		},
		{
			name:    "catch-up-waits-for-a-paced-voter",
			breaks:  "a voter computes its digest without pauses if the catch-up needs it",
			changes: in("shardkv/move_vote.go", "scan != nil && p.GetUrgent()", "false"),
			killers: by("./shardkv", "TestAVoterHurriesForTheCatchUpAndForRoom"),
		},
		{
			name:    "paced-backup-fills-the-disk",
			breaks:  "a backup does not pause while the files that it keeps take too much room",
			changes: in("shardkv/backup.go", " && !b.server.options.lacksRoom()", ""),
			killers: by("./shardkv", "TestABackupHurriesIfTheDiskLacksRoom"),
		},
		{
			name:    "stalled-voter-holds-up-a-move",
			breaks:  "a voter whose scan hangs abstains",
			changes: in("shardkv/move_vote.go", " || p.isScanStalled(&export)", ""),
			killers: by("./shardkv", "TestAVoterWhoseScanHangsAbstains"),
		},
	}
}
