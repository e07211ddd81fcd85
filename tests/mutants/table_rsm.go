package main

// rsmMutants returns bugs in the package for users' own state machines.
func rsmMutants() []*mutant {
	const rsm = "./raft/rsm"
	return []*mutant{
		{
			name:    "rsm-repeats-a-command",
			breaks:  "a proposal takes effect at most once",
			changes: in("raft/rsm/machine.go", "if used {", "if used && false {"),
			killers: by(rsm, "TestALostAnswerIsRepeated"),
		},
		{
			name:    "rsm-forgets-its-boot",
			breaks:  "a proposal is not taken for one of an earlier process",
			changes: in("raft/rsm/group.go", "boot: g.host.stores.boot}", "boot: 1}"),
			killers: by(rsm, "TestAllSurviveALossOfPower"),
		},
		{
			name:    "rsm-hides-an-unknown-outcome",
			breaks:  "only a command with ErrUnknownOutcome may still take effect",
			changes: in("raft/rsm/group.go", "case unsure:", "case unsure && false:"),
			killers: by(rsm, "TestErrorsSayWhetherACommandMayTakeEffect"),
		},
		{
			name:    "rsm-reads-without-asking",
			breaks:  "reads of a user's group are linearizable",
			changes: in("raft/rsm/group.go", "{Follower: true}", "{Follower: true, Stale: 1 << 40}"),
			killers: by(rsm, "TestAMemberThatIsCutOffDoesNotRead"),
		},
		{
			name:    "rsm-removes-the-majority",
			breaks:  "a change of members leaves a majority that is up",
			changes: in("raft/rsm/server.go", "if up <= len(m.Voters)/2 {", "if up < 0 {"),
			killers: by(rsm, "TestChangesThatWouldStopAGroupAreRefused"),
		},
	}
}
