package main

// fileMutants returns bugs in the repair of files, and in the handling of damaged replicas and bad nodes.
func fileMutants() []*mutant {
	const planner = "shardctrler/internal/planner"
	return []*mutant{
		{
			name:    "rescue-drops-unapplied-entries",
			breaks:  "a damaged part of a log is dropped only if its entries are applied and the state is durable",
			changes: in("raft/logstore/rescue.go", "start.index > r.applied[item.g.id]", "false"),
			killers: by("./raft/logstore", "TestScrubDropsOnlyAppliedEntries"),
		},
		{
			name:    "reused-segment-counts-as-damaged",
			breaks:  "a file that the log has reused during a check raises no alarm",
			changes: in("raft/logstore/scrub.go", " && w.segment.header == w.header", ""),
			killers: by("./raft/logstore", "TestScrubIgnoresReusedFiles"),
		},
		{
			name:    "free-segment-cuts-the-log",
			breaks:  "damage in a segment without needed entries loses nothing",
			changes: in("raft/logstore/replay.go", "if endedEarly && (err == nil ||", "if false && (err == nil ||"),
			killers: by("./raft/logstore", "TestDamageInAFreeSegmentDoesNotCutTheLog"),
		},
		{
			name:    "log-skips-damaged-unapplied-entries",
			breaks:  "a starting node skips damaged entries only if they were applied",
			changes: in("raft/logstore/gaps.go", "case state.Index < lastMissing:", "case false:"),
			killers: by("./raft/logstore", "TestOpenSkipsOnlyAppliedEntries"),
		},
		{
			name:    "log-alarm-ignored",
			breaks:  "a damaged entry that a read has found is repaired at once",
			changes: in("internal/storage/filecheck/background.go", "!f.Suspect && ", ""),
			killers: by("./node", "TestALeaderMeetsDamageInItsLog"),
		},
		{
			name:    "damage-treated-as-end-of-manifest",
			breaks:  "a store with a damaged manifest does not open with an old state",
			changes: in("raft/statestore/internal/pebblefiles/manifest.go", "damageOffset := endOfChunks(content, 0)", "damageOffset := len(content)"),
			killers: by("./raft/statestore", "TestOpenRefusesDamageWithinTheManifest"),
		},
		{
			name:    "planner-removes-a-needed-replica",
			breaks:  "no replica leaves a damaged group unless an undamaged one stays",
			changes: in(planner+"/plan_replicas.go", "p.risksData(observed, slices.Concat(staying, promoted))", "false"),
			killers: by("./"+planner, "TestNoReplicaLeavesUnlessAWholeOneStays"),
		},
		{
			name:    "planner-lets-a-damaged-replica-lead",
			breaks:  "the planner transfers no leadership to a damaged replica",
			changes: in(planner+"/plan_leaders.go", " && !m.Damaged", ""),
			killers: by("./"+planner, "TestADamagedReplicaIsGivenNoLeadership"),
		},
		{
			name:    "planner-moves-without-an-undamaged-replica",
			breaks:  "no shard begins to move from or to a group without an undamaged replica",
			changes: in(planner+"/plan_moves_level5.go", "p.lacksIntact(r.from) || p.lacksIntact(r.to)", "false"),
			killers: by("./"+planner, "TestNoMoveWithoutAWholeReplica"),
		},
		{
			name:    "silent-voter-counts-as-undamaged",
			breaks:  "a new leader does not assume that a silent voter is undamaged",
			changes: in("raft/multiraft/internal/repair/group.go", " && p.Match > 0 && g.Alive[p.Member.Node]", ""),
			killers: by(repairRules, "TestAHealthyVoterRemains"),
		},
	}
}
