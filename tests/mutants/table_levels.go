package main

// levelMutants returns bugs in how a node prepares for a feature level.
func levelMutants() []*mutant {
	return []*mutant{
		{
			name:    "prepared-log-forgotten",
			breaks:  "a node prepares its log for a feature level before it prepares its state",
			changes: in("node/levels.go", "if err := s.log.Prepare(level); err != nil {", "if err := s.states.Prepare(level); err != nil {"),
			killers: by("./node", "TestCrashWhilePreparing"),
		},
		{
			name:    "half-prepared-node-does-not-finish-preparing",
			breaks:  "a node that starts completes a preparation that a crash has interrupted",
			changes: in("node/levels.go", "prepared := max(s.log.Level(), s.states.Level())", "prepared := min(s.log.Level(), s.states.Level())"),
			killers: by("./node", "TestCrashWhilePreparing"),
		},
		{
			name:    "first-release-reports-newer-data-as-foreign",
			breaks:  "release 0.1.0 reports data of level 2 as too new",
			changes: in("internal/storage/disk/format.go", `%d\n(%s)\n", kind`, `%d (%s)\n", kind`),
			killers: by("./internal/storage/disk", "TestFormatOfEachLevel"),
		},
		{
			name:    "older-build-keeps-its-streams",
			breaks:  "a node that is prepared for a new feature level ends the open streams of older builds",
			changes: in("raft/transport/server.go", "if e.protocols.Current >= t.opts.Levels.Prepared() {", "if true {"),
			killers: by("./raft/transport", "TestPreparedNodesLeaveOlderBuilds"),
		},
		{
			name:    "older-build-still-gets-messages",
			breaks:  "a node that is prepared for a new feature level sends nothing to older builds",
			changes: in("raft/transport/conn.go", "return prepared != sentLevel && pc.p.highestLevel.Load() < prepared", "return prepared != sentLevel && pc.p.highestLevel.Load() < prepared && false"),
			killers: by("./raft/transport", "TestPreparedNodesLeaveOlderBuilds"),
		},
	}
}
