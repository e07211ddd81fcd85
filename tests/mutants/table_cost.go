package main

// costMutants returns bugs in the accounting of processor time.
func costMutants() []*mutant {
	return []*mutant{
		{
			name:    "cost-stays-at-the-leader",
			breaks:  "a user is charged for the time at other nodes",
			changes: in("node/internal/ownclient/remote.go", "d.charge(responses)", ""),
			killers: by("./cmd/flotilla", "TestCostlyRequestsRankFirst"),
		},
		{
			name:    "cost-of-a-frame-goes-to-its-first-owner",
			breaks:  "each command of a frame is charged to its own connection",
			changes: in("shardkv/cost.go", "c.commandOwners[command]", "c.commandOwners[0]"),
			killers: by("./shardkv", "TestEachCommandOfAFrameChargesItsOwner"),
		},
		{
			name:    "cost-includes-the-wait-of-a-script",
			breaks:  "a user is not charged for the scripts of others",
			changes: in("shardkv/internal/batches/languages.go", "stopwatchOf(env).Pause(func() { x.ScriptSlots <- struct{}{} })", "x.ScriptSlots <- struct{}{}"),
			killers: by("./shardkv/internal/batches", "TestAProgramIsNotChargedForItsWait"),
		},
		{
			name:    "cost-of-small-commands-is-timed",
			breaks:  "small commands read no clock",
			changes: in("shardkv/internal/batches/program.go", "if !p.isInFrame {", "if true {"),
			killers: by("./shardkv/internal/batches", "TestAFrameTimesOnlyScriptsAndLargeCommands"),
		},
	}
}
