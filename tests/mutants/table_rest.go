package main

// restMutants returns bugs with which a cluster does not come to rest with its goals reached, or loses a copy on the way.
func restMutants() []*mutant {
	const planner = "shardctrler/internal/planner"
	return []*mutant{
		{
			name:    "rest-copy-shrinks-its-disk",
			breaks:  "what a copy has written does not count as the data of other programs",
			changes: in(planner+"/disks.go", "s.storedBytes+s.receivedBytes+free", "s.storedBytes+free"),
			killers: by("./"+planner, "TestACopyThatFillsMostOfADiskIsKept"),
		},
		{
			name:    "rest-config-group-wants-no-voter",
			breaks:  "the config group can be drained to a single new node",
			changes: in(planner+"/plan_replicas.go", "size := max(keptVoters, 1)", "size := keptVoters"),
			killers: by("./"+planner, "TestTheConfigGroupIsDrainedToASingleNewNode"),
		},
		{
			name:    "rest-drain-taken-for-a-cancelled-copy",
			breaks:  "a drain that is ordered after a cancellation ends",
			changes: in(planner+"/queue_replicas.go", "\tslices.SortStableFunc(needs, cancelledLast)\n", ""),
			killers: by("./"+planner, "TestADrainEndsAlthoughMoreReplicasAreCancelled"),
		},
		{
			name:    "rest-learner-votes-without-data",
			breaks:  "no plan costs a group a good copy",
			changes: in(planner+"/plan_spread.go", "if p.mayVote(learner) {", "if p.isLive(learner.Node) {"),
			killers: by("./"+planner, "TestPlansInAnyHistory"),
		},
	}
}
