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
			name:    "rsm-read-waits-for-a-tick",
			breaks:  "a follower applies at once if a read waits for it",
			changes: in("raft/multiraft/apply.go", "!r.core.Asleep() && !r.hasPendingRequests()", "!r.core.Asleep()"),
			killers: by(rsm, "TestFollowersApplyLazily"),
		},
		{
			name:    "rsm-takes-group-one-for-the-config-group",
			breaks:  "a user's group 1 costs no more than other groups",
			changes: in("raft/multiraft/lifecycle.go", "spec.Lazy || spec.Group", "spec.Group"),
			killers: by(rsm, "TestGroupOneIsLikeTheOthers"),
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
