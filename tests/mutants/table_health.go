package main

// healthMutants returns bugs in the health reports for operators.
func healthMutants() []*mutant {
	return []*mutant{
		{
			name:    "can-stop-accepts-half-as-majority",
			breaks:  "if can-stop says that some nodes may stop, all groups keep serving without them",
			changes: in("internal/ops/report/canstop.go", "remainingVoters := voters - len(lostVoters);", "remainingVoters := voters - len(lostVoters) + 1;"),
			killers: by("./tests/sim", "TestNodesDeclaredSafeToStopCanBeStopped"),
		},
		{
			name:    "no-zone-counts-as-separate-zone",
			breaks:  "a node without a zone may be in any zone",
			changes: in("internal/ops/report/survival.go", `byZone[zone]+byZone[""] > toleratedFailures`, "byZone[zone] > toleratedFailures"),
			killers: by("./internal/ops/report", "TestSurvival"),
		},
		{
			name:    "zones-not-repaired-if-a-node-has-none",
			breaks:  "a group that would not survive the loss of a zone is repaired, even if some node has no zone",
			changes: in("shardctrler/internal/planner/plan_zones.go", "urgent := !p.zoning.repairsWait &&", "urgent := false &&"),
			killers: by("./shardctrler/internal/planner", "TestWeakZonesAreRepairedIfANodeIsForgotten"),
		},
		{
			name:    "zones-move-data-during-rolling-restart",
			breaks:  "no data moves while a rolling restart gives the nodes their zones",
			changes: in("shardctrler/internal/planner/zoning.go", "view.observed.ZonesArriving || !z.avoided", "!z.avoided"),
			killers: by("./shardctrler/internal/planner", "TestZonesArriveByARollingRestart"),
		},
		{
			name:    "planner-ignores-follower-reads",
			breaks:  "the planner includes reads at followers in a shard's load",
			changes: in("shardctrler/loads.go", "loads[l.Group] = append(loads[l.Group], l.Shards...)", "_ = l"),
			killers: by("./shardctrler", "TestReadsAtFollowersCount"),
		},
		{
			name:    "hot-list-ignores-follower-reads",
			breaks:  "the list of hot shards includes reads at followers",
			changes: in("shardctrler/loads.go", "sumByShard(led[g.Id].GetShards(), atFollowers[g.Id])", "sumByShard(led[g.Id].GetShards(), nil)"),
			killers: by("./shardctrler", "TestReadsAtFollowersCount"),
		},
		{
			name:    "planner-ignores-second-copy",
			breaks:  "a move that the planner chooses between groups on one node needs disk space",
			changes: in("shardctrler/internal/planner/layout.go", "	return n.spareBytes\n}", "	return unlimitedRoom\n}"),
			killers: by("./shardctrler/internal/planner", "TestAMoveOnTheSameNodesNeedsRoom"),
		},
		{
			name:    "order-ignores-second-copy",
			breaks:  "a move that an operator requests between groups on one node needs disk space",
			changes: in("shardctrler/internal/planner/disks.go", "return checkRoomForShard(topology.Reassigned(c), s, &l)", "_ = l\n\treturn nil"),
			killers: by("./shardctrler/internal/planner", "TestAMoveOnTheSameNodesNeedsRoom"),
		},
		{
			name:    "planner-ignores-millicores",
			breaks:  "the planner counts fractions of cores",
			changes: in("shardctrler/internal/topology/observed.go", "if n.Millicores > 0 {", "if false {"),
			killers: by("./shardctrler/internal/planner", "TestHalfACoreCountsAsHalf"),
		},
		{
			name:    "planner-follows-largest-machine",
			breaks:  "one machine with more cores than the others causes no data to move",
			changes: in("shardctrler/internal/planner/plan_regroup.go", "return all - (largest - second), all", "return all, all"),
			killers: by("./shardctrler/internal/planner", "TestOneLargerMachineMovesNothing"),
		},
		{
			name:    "planner-ignores-restarts",
			breaks:  "a rolling restart moves no data",
			changes: in("shardctrler/internal/planner/plan_restarts.go", "restarting[n.ID] = true", "_ = n"),
			killers: by("./shardctrler/internal/planner", "TestARollingRestartMovesNothing"),
		},
		{
			name:    "repeated-copy-counts-as-progress",
			breaks:  "a copy that keeps failing does not count as progress",
			changes: in("shardctrler/copymeter.go", "a.restarts == 1 && c.received > receivedBefore", "c.received > receivedBefore"),
			killers: by("./shardctrler", "TestACopyThatKeepsFailingMakesNoProgress"),
		},
		{
			name:    "move-fills-the-disk",
			breaks:  "a move pauses when a disk's free space has shrunk to its reserve",
			changes: in("shardkv/internal/moves/importer.go", `progress.Attempt == 1 && target.FullDisks != ""`, "false"),
			killers: by("./shardkv/internal/moves", "TestOnlyTheFirstCopyWaitsForDiskSpace"),
		},
	}
}
