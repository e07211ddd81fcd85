package main

// maintenanceMutants returns bugs that cost a group its majority or a good copy, mostly during maintenance.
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
			changes: in(topology+"/members.go", "return d.Maintenances.CheckChange(g, members)", "return nil"),
			killers: by("./"+planner, "TestMaintenanceRacesWithAChangeOfMembers"),
		},
		{
			name:    "maintenance-does-not-delay-replacement",
			breaks:  "a node in maintenance keeps its replicas while it is down",
			changes: in(planner+"/plan_replicas.go", "case view.state.Maintenances.Has(id):", "case false:"),
			killers: by("./"+planner, "TestMaintenanceMovesLeadersButNoData"),
		},
		{
			name:    "a-lost-zone-is-never-repaired",
			breaks:  "nodes are replaced in the end, even if more than a third of them are down",
			changes: in(planner+"/outage.go", "		return view.state.Policy.OutageWait()", "		return 1 << 62"),
			killers: by("./"+planner, "TestALostZoneIsRepairedLate"),
		},
		{
			name:    "can-stop-accepts-half-as-majority",
			breaks:  "if can-stop says that some nodes may stop, all groups keep serving without them",
			changes: in("internal/ops/report/canstop.go", "remainingVoters := voters - len(lostVoters);", "remainingVoters := voters - len(lostVoters) + 1;"),
			killers: by("./tests/sim", "TestNodesDeclaredSafeToStopCanBeStopped"),
		},
		{
			name:    "rest-learner-votes-without-data",
			breaks:  "no plan costs a group a good copy",
			changes: in(planner+"/plan_spread.go", "if p.mayVote(learner) {", "if p.isLive(learner.Node) {"),
			killers: by("./"+planner, "TestPlansInAnyHistory"),
		},
	}
}

// lostDiskMutants returns bugs in how a new node takes the name of a lost one.
func lostDiskMutants() []*mutant {
	const (
		topology = "./shardctrler/internal/topology"
		rules    = "shardctrler/internal/topology/succession.go"
	)
	return []*mutant{
		{
			name:    "name-is-taken-from-a-running-node",
			breaks:  "a node loses its name only if it is down",
			changes: in(rules, "return isDown && at <= s.Time", "return (isDown || at > 0) && at <= s.Time"),
			killers: by(topology, "TestANameIsTakenOnlyFromALostNode"),
		},
		{
			name:    "late-mount-is-overwritten",
			breaks:  "a node changes no store of a volume that is mounted over its data directory",
			changes: in("internal/storage/datadir/anchor.go", "if owner == nil {", "if owner == nil || dir != \"\" {"),
			killers: by("./internal/storage/datadir", "TestAnAnchorRefusesToChangeAnotherNodesFiles"),
		},
		{
			name:    "replaced-node-is-removed-with-its-replicas",
			breaks:  "a replaced node may return as long as a group has a replica on it",
			changes: in(rules, "ReplicasAt(s, n.ID) == 0", "ReplicasAt(s, n.ID) >= 0"),
			killers: by(topology, "TestOnlyAnObsoleteRecordIsRemoved"),
		},
	}
}

// frozenConfigMutants returns changes of what the config group stores, with which the nodes of two releases diverge.
func frozenConfigMutants() []*mutant {
	const topology = "shardctrler/internal/topology"
	return []*mutant{
		{
			name:    "event-of-a-replica-move-is-reworded",
			breaks:  "an order to move a replica stores the same event in every release",
			changes: in(topology+"/order_replicas.go", `fmt.Sprintf("an operator wants its replica on`, `fmt.Sprintf("an operator needs its replica on`),
			killers: by("./"+topology, "TestRecordsOfARelease"),
		},
		{
			name:    "zone-rule-of-orders-is-tuned",
			breaks:  "every release accepts the same orders to move a replica",
			changes: in(topology+"/order_zones.go", "const leaderZoneRank = -0.25", "const leaderZoneRank = 0"),
			killers: by("./"+topology, "TestRecordsOfARelease"),
		},
		{
			name:    "node-with-a-skipped-id-is-deleted",
			breaks:  "every release deletes the same node at the limit of nodes",
			changes: in(topology+"/nodes.go", "n.State == shardmap.NodeRemoved && !d.Lost.Nodes.contains(uint64(n.ID)) &&", "n.State == shardmap.NodeRemoved &&"),
			killers: by("./"+topology, "TestRecordsOfAReleaseInRareCases"),
		},
		{
			name:    "new-command-has-no-pinned-history",
			breaks:  "a pinned history applies each kind of command",
			changes: in(topology+"/codec_command.go", "case tagResumeMoves:", "case tagResumeMoves, 200:"),
			killers: by("./"+topology, "TestRecordsOfARelease"),
		},
	}
}

// eventMutants returns bugs in the record of what people did.
func eventMutants() []*mutant {
	const eachClear = "TestEachClearHasOneEventWithATimeToRestore"
	return []*mutant{
		{
			name:    "events-flush-precedes-its-time",
			breaks:  "a restore to the time of a FLUSHDB has all keys",
			changes: in("internal/keys/clears/clearlog/recorder.go", "r.options.ShareMoment(before + 1)", ""),
			killers: by("./tests/virtual", eachClear),
		},
		{
			name:    "events-clear-precedes-its-time",
			breaks:  "a restore to the time of a Clear has all keys",
			changes: in("shardkv/clears.go", "moment = before + 1", ""),
			killers: by("./tests/virtual", eachClear),
		},
		{
			name:    "events-show-a-forbidden-prefix",
			breaks:  "an event names only keys that the caller may read",
			changes: in("node/internal/guard/events.go", "return u.ReadsPrefix(int(r.Database), r.Prefix)", "return true"),
			killers: by("./node/internal/guard", "TestEventsNameOnlyWhatTheCallerMayRead"),
		},
	}
}
