package main

// verifyMutants returns bugs in the checks for damage and in their reports.
func verifyMutants() []*mutant {
	return []*mutant{
		{
			name:    "verify-counts-unchecked-replica",
			breaks:  "a replica that was not checked does not count as verified",
			changes: in("shardctrler/internal/verifier/schedule.go", "case verdicts(r.result.GetVerdicts()).allEqual():", "case r.result != nil:"),
			killers: by("./shardctrler/internal/verifier", "TestAMissedReplicaIsNotVerifiedAndHidesNothing"),
		},
		{
			name:    "verify-starts-over",
			breaks:  "a new leader continues the comparisons of the old one",
			changes: in("shardctrler/internal/verifier/schedule.go", `active: record.Next != ""`, "active: false"),
			killers: by("./shardctrler/internal/verifier", "TestAPassOver100GiBSurvivesDailyRestarts"),
		},
		{
			name:    "verify-stalls-after-clocks-were-ahead",
			breaks:  "comparisons count again after the clocks were ahead",
			changes: in("shardctrler/internal/topology/draft.go", "d.setChecksBack(aheadMs)", ""),
			killers: by("./shardctrler/internal/topology", "TestPassesCountAfterTheClocksWereAhead"),
		},
		{
			name:    "verify-counts-finding-twice",
			breaks:  "a finding that is delivered again counts once",
			changes: in("shardctrler/internal/topology/findings.go", "f.Number <= j.Number", "f.Number < j.Number"),
			killers: by("./shardctrler/internal/topology", "TestFindingsCountOnceAndAreBounded"),
		},
		{
			name:    "verify-assumes-repair",
			breaks:  "damage counts as repaired only after a check has found it gone",
			changes: in("internal/ops/verify/judge.go", "key.node && v.Kind == flotillav1.ReplicaVerdict_EQUAL", "key.node"),
			killers: by("./internal/ops/verify", "TestOnlyALaterCheckProvesARepair"),
		},
	}
}
