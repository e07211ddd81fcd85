package main

// stallMutants returns bugs in the warnings about work that makes no progress.
func stallMutants() []*mutant {
	return []*mutant{
		{
			name:    "stall-forgotten-in-election",
			breaks:  "a stall is reported, even if the config group keeps changing its leader",
			changes: in("shardctrler/reconciler_stalls.go", "age < idleGoalsRetention {", "age < 0 {"),
			killers: by("./tests/virtual", "TestAStalledDrainIsReportedDespiteElections"),
		},
		{
			name:    "restarting-learner-hides-stall",
			breaks:  "a copy that keeps starting over is reported as a stall",
			changes: in("shardctrler/internal/planner/stall_watch.go", "h.Restarts++; h.Restarts <= restartsMax {", "h.Restarts++; true {"),
			killers: by("./shardctrler/internal/planner", "TestALearnerThatKeepsStartingOverStalls"),
		},
		{
			name:    "invalid-operation-proposed-without-pause",
			breaks:  "the reconciler backs off if the log refuses an operation as invalid",
			changes: in("shardctrler/reconciler_refusals.go", "isDue = isDue || !now.Before(all[key].notBefore)", "isDue = true"),
			killers: by("./shardctrler", "TestAnInvalidOperationIsRetriedRarelyAndReported"),
		},
	}
}
