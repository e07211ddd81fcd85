package main

// speedMutants break the rules for slow and distant nodes.
func speedMutants() []*mutant {
	const topology, planner = "shardctrler/internal/topology", "shardctrler/internal/planner"
	return []*mutant{
		{
			name:    "slow-node-keeps-the-config-group",
			breaks:  "a slow node loses all its leaderships",
			changes: in(planner+"/plan_speed.go", "if speed == topology.Fast || (", "if speed != topology.Distant || ("),
			killers: by("./tests/sim", "TestASlowNodeLosesItsLeaderships"),
		},
		{
			name:    "slow-node-always-returns-after-a-minute",
			breaks:  "the calm time doubles with each verdict",
			changes: in(topology+"/speed.go", "r.Count++", "r.Count = 1"),
			killers: by("./"+planner, "TestTheCalmTimeOfASlowNodeDoubles"),
		},
		{
			name:    "slow-node-excused-by-a-good-second",
			breaks:  "a node that loses packets at random is found in time",
			changes: in(planner+"/speed_watch.go", "trends[n.ID] = earlier", "_ = earlier"),
			killers: by("./"+planner, "TestABriefLapseDoesNotDelayAVerdict"),
		},
		{
			name:    "slow-nodes-restart-a-copy-forever",
			breaks:  "a copy ends even if it makes each leader slow",
			changes: in(topology+"/speed.go", "r.SlowDuring = learnersBeside(&d.State, v.Node)", "r.SlowDuring = nil"),
			killers: by("./"+planner, "TestEachVoterInterruptsACopyAtMostOnce"),
		},
		{
			name:    "slow-node-because-it-is-busy",
			breaks:  "a leader that fills its own links or processors is not called slow",
			changes: in(planner+"/speed_watch.go", "case worksHarder:", "case worksHarder && false:"),
			killers: by("./"+planner, "TestSpeedVerdicts"),
		},
	}
}
