package main

// healthMutants returns bugs in the health reports for operators.
func healthMutants() []*mutant {
	return []*mutant{
		{
			name:    "can-stop-accepts-half",
			breaks:  "all groups keep serving without the nodes that can-stop accepts",
			changes: in("internal/ops/report/canstop.go", "remainingVoters := voters - len(lostVoters);", "remainingVoters := voters - len(lostVoters) + 1;"),
			killers: by("./tests/sim", "TestNodesDeclaredSafeToStopCanBeStopped"),
		},
		{
			name:    "no-zone-is-a-zone",
			breaks:  "a node without a zone may be in any zone",
			changes: in("internal/ops/report/survival.go", `byZone[zone]+byZone[""] > toleratedFailures`, "byZone[zone] > toleratedFailures"),
			killers: by("./internal/ops/report", "TestSurvival"),
		},
		{
			name:    "zones-never-settle",
			breaks:  "a weak zone is repaired although a node has no zone",
			changes: in("shardctrler/internal/topology/plan_zones.go", "urgent := !p.zoning.repairsWait &&", "urgent := false &&"),
			killers: by("./shardctrler/internal/topology", "TestWeakZonesAreRepairedIfANodeIsForgotten"),
		},
		{
			name:    "zones-do-not-wait",
			breaks:  "zones that arrive by a rolling restart move no data",
			changes: in("shardctrler/internal/topology/zoning.go", "p.observed.ZonesArriving || !z.avoided", "!z.avoided"),
			killers: by("./shardctrler/internal/topology", "TestZonesArriveByARollingRestart"),
		},
		{
			name:    "planner-ignores-follower-reads",
			breaks:  "reads at followers count for the planner",
			changes: in("shardctrler/loads.go", "loads[l.Group] = append(loads[l.Group], l.Shards...)", "_ = l"),
			killers: by("./shardctrler", "TestReadsAtFollowersCount"),
		},
		{
			name:    "hot-list-ignores-follower-reads",
			breaks:  "reads at followers count for the list of hot shards",
			changes: in("shardctrler/loads.go", "sumByShard(led[g.Id].GetShards(), atFollowers[g.Id])", "sumByShard(led[g.Id].GetShards(), nil)"),
			killers: by("./shardctrler", "TestReadsAtFollowersCount"),
		},
		{
			name:    "planner-ignores-second-copy",
			breaks:  "a planned move between groups on one node needs room",
			changes: in("shardctrler/internal/topology/layout.go", "countsTwice: s.Has(protocol.Level5),", "countsTwice: false && s.Has(protocol.Level5),"),
			killers: by("./shardctrler/internal/topology", "TestAMoveOnTheSameNodesNeedsRoom"),
		},
		{
			name:    "order-ignores-second-copy",
			breaks:  "an ordered move between groups on one node needs room",
			changes: in("shardctrler/internal/topology/disks.go", "l.countsTwice = true", "l.countsTwice = false"),
			killers: by("./shardctrler/internal/topology", "TestAMoveOnTheSameNodesNeedsRoom"),
		},
		{
			name:    "planner-ignores-millicores",
			breaks:  "half a core counts as half",
			changes: in("shardctrler/internal/topology/layout.go", "if observed.Millicores > 0 {", "if false {"),
			killers: by("./shardctrler/internal/topology", "TestHalfACoreCountsAsHalf"),
		},
		{
			name:    "planner-follows-largest-machine",
			breaks:  "one large machine moves no data",
			changes: in("shardctrler/internal/topology/plan_regroup.go", "return all - (largest - second), all", "return all, all"),
			killers: by("./shardctrler/internal/topology", "TestOneLargerMachineMovesNothing"),
		},
		{
			name:    "planner-ignores-restarts",
			breaks:  "a rolling restart moves no data",
			changes: in("shardctrler/internal/topology/plan_restarts.go", "restarting[n.ID] = true", "_ = n"),
			killers: by("./shardctrler/internal/topology", "TestARollingRestartMovesNothing"),
		},
		{
			name:    "repeated-copy-is-progress",
			breaks:  "a copy that keeps failing makes no progress",
			changes: in("shardctrler/copymeter.go", "a.restarts == 1 && c.received > receivedBefore", "c.received > receivedBefore"),
			killers: by("./shardctrler", "TestACopyThatKeepsFailingMakesNoProgress"),
		},
		{
			name:    "move-fills-the-disk",
			breaks:  "a move pauses at a disk's reserve",
			changes: in("shardkv/internal/moves/importer.go", `progress.Attempt == 1 && target.FullDisks != ""`, "false"),
			killers: by("./shardkv/internal/moves", "TestOnlyTheFirstCopyWaitsForDiskSpace"),
		},
	}
}
