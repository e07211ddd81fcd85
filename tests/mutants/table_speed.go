package main

// speedMutants break the rules for slow and distant nodes.
func speedMutants() []*mutant {
	const topology = "shardctrler/internal/topology"
	return []*mutant{
		{
			name:    "slow-node-keeps-the-config-group",
			breaks:  "a slow node loses all its leaderships",
			changes: in(topology+"/plan_speed.go", "if speed == Fast || (", "if speed != Distant || ("),
			killers: by("./tests/sim", "TestASlowNodeLosesItsLeaderships"),
		},
		{
			name:    "slow-node-always-returns-after-a-minute",
			breaks:  "the calm time doubles with each verdict",
			changes: in(topology+"/speed.go", "r.count++", "r.count = 1"),
			killers: by("./"+topology, "TestTheCalmTimeOfASlowNodeDoubles"),
		},
		{
			name:    "slow-node-excused-by-a-good-second",
			breaks:  "a node that loses packets at random is found in time",
			changes: in(topology+"/speed_watch.go", "trends[n.ID] = earlier", "_ = earlier"),
			killers: by("./"+topology, "TestABriefLapseDoesNotDelayAVerdict"),
		},
		{
			name:    "slow-nodes-restart-a-copy-forever",
			breaks:  "a copy ends even if it makes each leader slow",
			changes: in(topology+"/speed.go", "r.slowDuring = learnersBeside(&d.State, v.Node)", "r.slowDuring = nil"),
			killers: by("./"+topology, "TestEachVoterInterruptsACopyAtMostOnce"),
		},
		{
			name:    "slow-node-because-it-is-busy",
			breaks:  "a leader that fills its own links or processors is not called slow",
			changes: in(topology+"/speed_watch.go", "case worksHarder:", "case worksHarder && false:"),
			killers: by("./"+topology, "TestSpeedVerdicts"),
		},
	}
}
