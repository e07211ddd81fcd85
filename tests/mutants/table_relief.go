package main

// reliefMutants break the rules by which load moves leaders and shards.
func reliefMutants() []*mutant {
	const topology, planner = "shardctrler/internal/topology", "shardctrler/internal/planner"
	return []*mutant{
		{
			name:    "relief-never",
			breaks:  "a saturated group is relieved",
			changes: in(planner+"/plan_load.go", "if g.IsHot() {", "if false {"),
			killers: by("./tests/sim", "TestOnlyASaturatedGroupIsRelieved"),
		},
		{
			name:    "relief-waits-for-any-move",
			breaks:  "a group is relieved while unrelated shards move",
			changes: in(planner+"/relief_waits.go", "!view.state.Has(protocol.Level8) &&", "view.state.Has(protocol.Level7) &&"),
			killers: by("./tests/sim", "TestAGroupIsRelievedWhileAnotherShardMoves"),
		},
		{
			name:    "relief-waits-for-a-stuck-move",
			breaks:  "a move that waits for a full disk holds up no relief",
			changes: in(topology+"/strain.go", "!m.Stalled && ", ""),
			killers: by("./"+planner, "TestAGroupIsRelievedWhileAMoveWaitsForAFullDisk"),
		},
		{
			name:    "relief-waits-for-balancing",
			breaks:  "the moves of a relief come before those for balancing",
			changes: in(planner+"/queue_moves.go", "return UrgencyRelief", "return UrgencyBalancing"),
			killers: by("./"+planner, "TestAReliefDisplacesBalancing"),
		},
		{
			name:    "relief-without-leaders",
			breaks:  "a hot node sheds leaders before shards",
			changes: in(planner+"/plan.go", "\t\tp.relieveByLeaders()\n", ""),
			killers: by("./tests/sim", "TestABusyNodeGivesUpALeadership"),
		},
		{
			name:    "relief-below-the-limit",
			breaks:  "load moves nothing below the limit",
			changes: in(topology+"/strain.go", "utilization >= NearLimit ||", "utilization > 0 ||"),
			killers: by("./"+planner, "TestLoadsThatNoMoveRelieves"),
		},
		{
			name:    "relief-at-once",
			breaks:  "a larger move needs a longer load",
			changes: in(planner+"/plan_load.go", " || b.Over < r.wait()", ""),
			killers: by("./"+planner, "TestALargerMoveNeedsALongerLoad"),
		},
		{
			name:    "relief-of-a-critical-node-is-late",
			breaks:  "a node above 90 % sheds leaders before it is hot",
			changes: in(planner+"/plan_load.go", " || n.IsCritical(n.Utilization())", ""),
			killers: by("./"+planner, "TestACriticalNodeShedsALeaderSooner"),
		},
		{
			name:    "relief-of-a-critical-node-without-rest",
			breaks:  "a node that was above 90 % rests like a hot one",
			changes: in(topology+"/strain.go", "if next.IsCritical(utilization) {", "if false {"),
			killers: by("./"+planner, "TestACriticalNodeShedsALeaderSooner"),
		},
		{
			name:    "relief-leaves-a-critical-load",
			breaks:  "half the gain suffices to get below 90 %",
			changes: in(planner+"/relief.go", ">= shardGainMin/2", ">= shardGainMin"),
			killers: by("./"+planner, "TestASmallReliefPaysOnlyIfItEndsACriticalLoad"),
		},
		{
			name:    "relief-ignores-bytes",
			breaks:  "the fewest bytes move",
			changes: in(planner+"/relief.go", " / float64(m.bytes+moveOverhead)", " / moveOverhead"),
			killers: by("./"+planner, "TestTheFewestBytesMove"),
		},
		{
			name:    "relief-moves-idle-shards",
			breaks:  "shards that bring little relief stay",
			changes: in(planner+"/relief.go", "tailFactor*m.yield <", "1e9*m.yield <"),
			killers: by("./"+planner, "TestShardsWithLittleLoadStay"),
		},
		{
			name:    "relief-moves-the-cause",
			breaks:  "a shard that causes most of a node's work stays",
			changes: in(planner+"/relief.go", "if b.node != 0 &&", "if false &&"),
			killers: by("./"+planner, "TestADominantShardStaysOnItsNode"),
		},
		{
			name:    "relief-overloads-others",
			breaks:  "a relief leaves the other nodes comfortable",
			changes: in(planner+"/relief.go", "onNodes <= comfortable && ", ""),
			killers: by("./"+planner, "TestLoadsThatNoMoveRelieves"),
		},
		{
			name:    "relief-undone-by-sizes",
			breaks:  "the balancing of sizes does not undo a relief",
			changes: in(planner+"/plan_load.go", "return hasRoom &&", "return (hasRoom || true) &&"),
			killers: by("./"+planner, "TestShardsDoNotReturnToAGroupWithoutRoom"),
		},
		{
			name:    "relief-undone-by-numbers",
			breaks:  "the balancing of leaders does not undo a relief",
			changes: in(planner+"/plan_load_leaders.go", "return after <= comfortable ||", "return true ||"),
			killers: by("./"+planner, "TestALeaderDoesNotReturnToANodeWithoutRoom"),
		},
		{
			name:    "relief-without-rest",
			breaks:  "a node that was hot gets no leader back at once",
			changes: in(planner+"/plan_load_leaders.go", "case taker.Rest > 0 &&", "case false &&"),
			killers: by("./"+planner, "TestALeaderReturnsAfterARest"),
		},
		{
			name:    "relief-followed-by-data",
			breaks:  "no data follows a leader that has left a hot node",
			changes: in(topology+"/strain.go", "o.strains.ShedAt = ClusterSizeOf(s)", ""),
			killers: by("./"+planner, "TestAHotNodeShedsALeaderFirst"),
		},
		{
			name:    "relief-forgotten",
			breaks:  "a new leader of the config group knows that leaders follow the load",
			changes: in(topology+"/strain.go", "o.strains.ShedAt = storedShedAt(s)", ""),
			killers: by("./"+planner, "TestANewPlannerKnowsThatLeadersFollowTheLoad"),
		},
		{
			name:    "relief-undone-by-low-costs",
			breaks:  "leaders with underrated costs return only as far as they fit",
			changes: in(planner+"/plan_load_leaders.go", "max(0, taker.hiddenGain) + work.Used", "work.Used"),
			killers: by("./"+planner, "TestUnderratedLeadersReturnOnlyAsFarAsTheyFit"),
		},
		{
			name:    "relief-blocked-by-other-work",
			breaks:  "a hot node's other work does not keep its leaders there",
			changes: in(planner+"/plan_load_leaders.go", "min(max(0, taker.hiddenGain), taker.unexplained)", "taker.hiddenGain"),
			killers: by("./"+planner, "TestOtherWorkDoesNotKeepALeaderOnAHotNode"),
		},
	}
}
