package main

// rsmMutants returns bugs in the package for users' own state machines.
func rsmMutants() []*mutant {
	const rsm = "./raft/rsm"
	return []*mutant{
		{
			name:    "rsm-serves-before-hearing-from-peers",
			breaks:  "replicas that return after a recovery form no second group",
			changes: in("raft/rsm/fence.go", "case !g.host.decisionsSynced():", "case false:"),
			killers: by(rsm, "TestLostReplicasThatReturnFormNoSecondGroup"),
		},
		{
			name:    "rsm-obeys-a-deletion-by-lost-replicas",
			breaks:  "lost replicas cannot delete a recovered group",
			changes: in("raft/rsm/ledger.go", " && d.floor == f.latest.floor", ""),
			killers: by(rsm, "TestTheOldMajorityCannotHarmARecoveredGroup"),
		},
		{
			name:    "rsm-mixes-two-restores",
			breaks:  "a restore keeps no key of an interrupted one",
			changes: in("raft/rsm/control.go", "== 1 && restoring:\n\t\tdeleteData(b)", "== 1 && restoring:"),
			killers: by(rsm, "TestHalfARestoreIsNeverVisible"),
		},
		{
			name:    "rsm-repeats-a-command",
			breaks:  "a proposal takes effect at most once",
			changes: in("raft/rsm/machine.go", "if err != nil || !found {", "if err != nil || !found || true {"),
			killers: by(rsm, "TestALostAnswerIsRepeated"),
		},
		{
			name:    "rsm-keeps-old-serials-after-a-snapshot",
			breaks:  "a proposal takes effect at most once, even at a replica that has received a snapshot",
			changes: in("raft/rsm/machine.go", "\tm.serials = nil\n", ""),
			killers: by(rsm, "TestASnapshotReplacesTheSerials"),
		},
		{
			name:    "rsm-confuses-proposals-of-earlier-process",
			breaks:  "a proposal is not mistaken for a proposal of an earlier process",
			changes: in("raft/rsm/group.go", "boot: g.host.stores.boot}", "boot: 1}"),
			killers: by(rsm, "TestAllSurviveALossOfPower"),
		},
		{
			name:    "rsm-hides-an-unknown-outcome",
			breaks:  "only a command with ErrUnknownOutcome may still take effect",
			changes: in("raft/rsm/group.go", "case outcomeUnknown:", "case outcomeUnknown && false:"),
			killers: by(rsm, "TestErrorsSayWhetherACommandMayTakeEffect"),
		},
		{
			name:    "rsm-reads-without-read-index",
			breaks:  "reads of a user's group are linearizable",
			changes: in("raft/rsm/group.go", "{Follower: true}", "{Follower: true, Stale: 1 << 40}"),
			killers: by(rsm, "TestAMemberThatIsCutOffDoesNotRead"),
		},
		{
			name:    "rsm-removes-the-majority",
			breaks:  "a change of members leaves a majority that is up",
			changes: in("raft/rsm/server.go", "if liveVoters <= len(m.Voters)/2 {", "if liveVoters < 0 {"),
			killers: by(rsm, "TestChangesThatWouldStopAGroupAreRefused"),
		},
	}
}

// rsmGuardMutants returns bugs in the guards of package rsm against mistakes and damage.
func rsmGuardMutants() []*mutant {
	const rsm = "./raft/rsm"
	return []*mutant{
		{
			name:    "rsm-guard-admits-another-cluster",
			breaks:  "nodes of different clusters refuse each other",
			changes: in("raft/rsm/identity.go", "r.conflict(other); err != nil", "r.conflict(other); err != nil && false"),
			killers: by(rsm, "TestANodeOfAnEarlierClusterIsRefused"),
		},
		{
			name:    "rsm-guard-empty-directory-runs",
			breaks:  "a node stops if its directory is empty but its ID has been used before",
			changes: in("raft/rsm/identity.go", "&& r.isAlone()", "&& false"),
			killers: by(rsm, "TestANodeThatHasLostCommandsDoesNotVote"),
		},
		{
			name:    "rsm-guard-older-copy-votes",
			breaks:  "a node that runs on an older copy of its directory votes only when it has caught up",
			changes: in("raft/rsm/identity.go", "err := i.log.MarkSuspect()", "var err error"),
			killers: by(rsm, "TestANodeThatHasLostCommandsDoesNotVote"),
		},
		{
			name:    "rsm-guard-does-not-report-progress",
			breaks:  "if a running node's directory is copied, a node that later starts on the copy is recognized as outdated",
			changes: in("raft/rsm/upkeep.go", "h.peers.regreet(h.witnesses())", "h.peers.regreet(nil)"),
			killers: by(rsm, "TestANodeThatHasLostCommandsDoesNotVote"),
		},
		{
			name:    "rsm-guard-serves-without-asking-peers",
			breaks:  "a host asks the nodes that it reaches before it serves",
			changes: in("raft/rsm/admission.go", "withinStartWait := true", "withinStartWait := false"),
			killers: by(rsm, "TestAnEmptyMajorityAsksBeforeItServes"),
		},
		{
			name:    "rsm-guard-admits-copy-of-running-node",
			breaks:  "a copy of a running node does not take its place",
			changes: in("raft/rsm/greeting.go", "if h.stores.identity.mayHaveDir(", "if false && h.stores.identity.mayHaveDir("),
			killers: by(rsm, "TestACopyOfARunningNodeStops"),
		},
		{
			name:    "rsm-guard-accepts-messages-of-refused-node",
			breaks:  "only the messages of admitted processes are accepted",
			changes: in("raft/rsm/host.go", ", Admit: h.peers.checkAdmitted", ""),
			killers: by(rsm, "TestOnlyAdmittedProcessesAreHeard"),
		},
		{
			name:    "rsm-guard-sends-before-handshake",
			breaks:  "only processes that have completed the handshake get messages",
			changes: in("raft/rsm/admission.go", "(to); s.maySend {", "(to); s.maySend || true {"),
			killers: by(rsm, "TestNothingIsSentToAnAddressThatWasNotGreeted"),
		},
		{
			name:    "rsm-guard-takes-a-foreign-state",
			breaks:  "a host refuses a state store that does not belong to its log",
			changes: in("raft/rsm/stores.go", "err != nil || hasOwner", "err != nil || !hasOwner"),
			killers: by(rsm, "TestTheLogAndTheStateBelongTogether"),
		},
		{
			name:    "rsm-guard-creates-group-without-asking",
			breaks:  "a node that creates a group alone first asks the other nodes",
			changes: in("raft/rsm/replica.go", "g.needsConfirmation(replica)", "false"),
			killers: by(rsm, "TestWrongFoundersAreExplainedAndCorrected"),
		},
		{
			name:    "rsm-guard-recreates-a-used-group",
			breaks:  "creating a group with other first members never replaces a replica that has commands",
			changes: in("raft/rsm/founding.go", "case !unused:", "case !unused && false:"),
			killers: by(rsm, "TestFoundersOfAGroupThatHasRunStay"),
		},
		{
			name:    "rsm-guard-skips-an-unknown-command",
			breaks:  "an unknown command halts its replica",
			changes: in("raft/rsm/machine.go", "errors.Is(err, ErrUnknownCommand)", "false"),
			killers: by(rsm, "TestAnUnknownCommandHaltsOnlyItsReplica"),
		},
		{
			name:    "rsm-guard-skips-comparison-after-restart",
			breaks:  "replicas are compared after a restart",
			changes: in("raft/rsm/verify.go", " || p.lacksProcess(boots)", ""),
			killers: by(rsm, "TestANodeThatWasUpgradedTooLateIsRepaired"),
		},
		{
			name:    "rsm-guard-stops-at-damage",
			breaks:  "a damaged replica is repaired",
			changes: in("raft/rsm/replica.go", "HaltOnDamage: true", "HaltOnDamage: false"),
			killers: by(rsm, "TestAFlippedBitIsRepaired"),
		},
		{
			name:    "rsm-guard-checks-no-files",
			breaks:  "a host finds damage that nobody reads",
			changes: in("raft/rsm/host.go", "\th.lifetime.spawn(h.checkFiles)\n", ""),
			killers: by(rsm, "TestFilesAreCheckedInTheBackground"),
		},
	}
}
