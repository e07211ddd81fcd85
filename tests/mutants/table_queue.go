package main

// queueMutants break the order of the queue of copies.
func queueMutants() []*mutant {
	const planner = "shardctrler/internal/planner"
	return []*mutant{
		{
			name:    "queue-ignores-urgency",
			breaks:  "copies run in the order of their urgency",
			changes: in(planner+"/queue.go", "cmp.Or(cmp.Compare(a.Urgency, b.Urgency), cmp.Compare(a.CopiesLeft, b.CopiesLeft))", "cmp.Compare(b.CopiesLeft, a.CopiesLeft)"),
			killers: by("./"+planner, "TestAnOrderDisplacesBalancing"),
		},
		{
			name:    "queue-ignores-copies-left",
			breaks:  "the groups with the fewest copies left are repaired first",
			changes: in(planner+"/queue.go", "cmp.Compare(a.CopiesLeft, b.CopiesLeft)", "0"),
			killers: by("./"+planner, "TestTheFewestCopiesAreRepairedFirst"),
		},
		{
			name:    "queue-displaces-nothing",
			breaks:  "more urgent work displaces less urgent work that is running",
			changes: in(planner+"/queue.go", "return w.IsByOperator() || w.IsForTurn()", "return w.IsByOperator()"),
			killers: by("./"+planner, "TestRepairsDisplaceADrain"),
		},
		{
			name:    "queue-shares-the-nodes-of-a-repair",
			breaks:  "the nodes of a repair run no less urgent copy",
			changes: in(planner+"/queue_replicas.go", "c.Urgency == UrgencyRepair && !q.lacksIntact(c.Group)", "false"),
			killers: by("./"+planner, "TestRepairsDisplaceShardMoves"),
		},
		{
			name:    "queue-displaces-a-catch-up",
			breaks:  "nothing displaces a move that is catching up or handing off",
			changes: in(planner+"/queue_moves.go", "m.Cancel || slices.Contains(q.observed.Ending, m.ID)", "m.Cancel"),
			killers: by("./"+planner, "TestNothingHoldsAMoveThatIsEnding"),
		},
		{
			name:    "queue-waits-behind-a-full-disk",
			breaks:  "a copy that waits for a full disk holds up no other",
			changes: in(planner+"/queue_moves.go", "c.waitFor(q.fullDiskOf(m))", "c.waitFor(blocker{})"),
			killers: by("./"+planner, "TestAFullDiskHoldsUpNoOtherMove"),
		},
		{
			name:    "queue-pauses-repairs",
			breaks:  "a pause holds no repair",
			changes: in(planner+"/queue_plan.go", "c.Urgency != UrgencyRepair && q.state.Holds.Pause.IsOn()", "q.state.Holds.Pause.IsOn()"),
			killers: by("./"+planner, "TestAPauseHoldsAllButRepairs"),
		},
		{
			name:    "queue-repair-waits-for-a-held-learner",
			breaks:  "a repair ends although another learner of its group is held",
			changes: in(planner+"/plan_replicas.go", "isHeld || (isRepair && !p.mayVote(m))", "isHeld && isRepair && false"),
			killers: by("./"+planner, "TestARepairEndsBesideAHeldCopyOfItsGroup"),
		},
		{
			name:    "queue-restarts-a-cancelled-drain",
			breaks:  "what an operator has cancelled is not ordered again",
			changes: in(planner+"/queue_replicas.go", "cancelledIf(q.state.Holds.CancelsDrain(m.Node))", "Runs"),
			killers: by("./"+planner, "TestCancelledCopiesStayCancelled"),
		},
		{
			name:    "queue-forgets-repairs-with-the-leader",
			breaks:  "a repair stays a repair when the config group gets a new leader",
			changes: in("shardctrler/reconciler_queue.go", "if isBeingReplaced {", "if isBeingReplaced && false {"),
			killers: by("./shardctrler", "TestANewLeaderContinuesRepairs"),
		},
	}
}
