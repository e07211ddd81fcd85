package main

// maintenanceMutants returns bugs in the maintenance of nodes.
func maintenanceMutants() []*mutant {
	const topology, planner = "shardctrler/internal/topology", "shardctrler/internal/planner"
	return []*mutant{
		{
			name:    "maintenance-of-a-majority",
			breaks:  "the nodes in maintenance are a minority of each group",
			changes: in(topology+"/maintenance_quorum.go", `return m.Node == node || q.WhyLost(g.ID, m) != ""`, "return m.Node == node"),
			killers: by("./"+planner, "TestMaintenanceInAnyHistory"),
		},
		{
			name:    "maintenance-ignores-pending-members",
			breaks:  "a pending change of members does not make a group depend on nodes in maintenance",
			changes: in(topology+"/maintenance_quorum.go", "o.Body.(ChangeMembership); ok {", "o.Body.(ChangeMembership); ok && false {"),
			killers: by("./"+planner, "TestMaintenanceRacesWithAChangeOfMembers"),
		},
		{
			name:    "maintenance-overtaken-by-old-plan",
			breaks:  "an outdated plan does not make a group depend on nodes in maintenance",
			changes: in(topology+"/members.go", "return d.maintenances.CheckChange(g, members)", "return nil"),
			killers: by("./"+planner, "TestMaintenanceRacesWithAChangeOfMembers"),
		},
		{
			name:    "maintenance-does-not-delay-replacement",
			breaks:  "a node in maintenance keeps its replicas while it is down",
			changes: in(planner+"/plan_replicas.go", "case topology.MaintenancesOf(view.state).Has(id):", "case false:"),
			killers: by("./"+planner, "TestMaintenanceMovesLeadersButNoData"),
		},
		{
			name:    "maintenance-stops-all-repairs",
			breaks:  "a node in maintenance does not count toward the third of the nodes that delays repairs",
			changes: in(topology+"/absences.go", " || s.maintenances.Has(n.ID)", ""),
			killers: by("./"+planner, "TestMaintenanceDelaysNoOtherRepair"),
		},
		{
			name:    "a-lost-zone-is-never-repaired",
			breaks:  "nodes are replaced in the end, even if more than a third of them are down",
			changes: in(planner+"/outage.go", "		return topology.OutageWait(view.state.Policy)", "		return 1 << 62"),
			killers: by("./"+planner, "TestALostZoneIsRepairedLate"),
		},
		{
			name:    "a-group-gets-too-many-learners",
			breaks:  "a group gets only as many learners as the log accepts",
			changes: in(planner+"/member_limit.go", "max(0, topology.MembersMax(s)-members)", "topology.MembersMax(s)"),
			killers: by("./"+planner, "TestAllNodesAreReplacedInRounds"),
		},
		{
			name:    "maintenance-shrinks-the-config-group",
			breaks:  "a drain keeps the size of the config group if a node in maintenance can take the replica later",
			changes: in(planner+"/plan_replicas.go", "countFreeLater(topology.MaintenancesOf(view.state), view, voters)", "0"),
			killers: by("./"+planner, "TestAConfigGroupOfFiveWaitsForATargetInMaintenance"),
		},
		{
			name:    "maintenance-ends-in-probation",
			breaks:  "failures during a maintenance do not count after it",
			changes: in(topology+"/probation.go", "r.Node, r.Number = c.Node, f.Number", "r.Node = c.Node"),
			killers: by("./"+planner, "TestMaintenanceSuspendsProbation"),
		},
	}
}
