package main

// probationMutants returns bugs in the treatment of nodes that keep failing.
func probationMutants() []*mutant {
	const topology, planner = "shardctrler/internal/topology", "shardctrler/internal/planner"
	return []*mutant{
		{
			name:    "probation-after-power-cuts",
			breaks:  "no node is put on probation if most nodes fail",
			changes: in(topology+"/probation.go", "return failing > others", "return false"),
			killers: by("./"+planner, "TestNoProbationIfAllNodesCrash"),
		},
		{
			name:    "leads-groups-while-on-probation",
			breaks:  "a node on probation (one that keeps failing) leads no group that another node can lead",
			changes: in(planner+"/plan_probation.go", "return to, ok && view.isTrusted(to)", "return to, ok && false"),
			killers: by("./"+planner, "TestProbationMovesLeadersButNoData"),
		},
		{
			name:    "new-replicas-go-to-node-on-probation",
			breaks:  "a node on probation gets no replica that another node can take",
			changes: in(planner+"/plan_probation.go", "len(chosen) < needed && ", ""),
			killers: by("./"+planner, "TestProbationMakesANodeTheLastChoice"),
		},
		{
			name:    "short-uptimes-prevent-replacement",
			breaks:  "the replicas of a node that keeps failing are replaced",
			changes: in(planner+"/plan_probation.go", "unfit[n.ID] = true", "unfit[n.ID] = false"),
			killers: by("./"+planner, "TestProbationOutlastsShortUptimes"),
		},
		{
			name:    "probation-command-sent-before-the-upgrade",
			breaks:  "nodes of 0.4.0 get no command that they do not know",
			changes: in("shardctrler/reconciler_probation.go", "!in.State.Has(protocol.Level5)", "!in.State.Has(protocol.Level4)"),
			killers: by("./shardctrler", "TestProbationCommands"),
		},
	}
}
