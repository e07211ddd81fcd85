package main

// lostWriteMutants returns bugs in what follows a loss of acknowledged writes.
func lostWriteMutants() []*mutant {
	forks := by("./raft/multiraft", "TestAReplicaWithAnotherHistoryStops")
	const stops = "a replica whose leader has another history stops"
	return []*mutant{
		{
			name:    "diverged-terms-not-compared",
			breaks:  stops,
			changes: in("raft/divergence.go", "err == nil && term != leaderTerm", "err == nil && term != leaderTerm && false"),
			killers: by("./raft", "TestAnotherTermAtACommittedIndexIsReported"),
		},
		{
			name:    "diverged-fingerprints-not-compared",
			breaks:  stops,
			changes: in("raft/divergence.go", "if leaders.value == 0 {", "if true {"),
			killers: forks,
		},
		{
			name:    "diverged-read-served",
			breaks:  "a follower serves no write that its leader has lost",
			changes: in("raft/divergence.go", "index != 0 && index < read.commit", "false"),
			killers: forks,
		},
		{
			name:    "diverged-log-dropped-after-restart",
			breaks:  "a restarted leader keeps the entries that a member which is down may need",
			changes: in("raft/raft.go", "r.neededFrom = r.log.firstIndex()", ""),
			killers: forks,
		},
		{
			name:    "diverged-short-candidate-elected",
			breaks:  "a candidate that lacks committed entries gets no vote",
			changes: in("raft/elections.go", "b.LastLogIndex >= r.log.commit", "true"),
			killers: by("./raft", "TestACandidateWithoutCommittedEntriesGetsNoVote"),
		},
		{
			name:    "diverged-follower-commits-leaders-entries",
			breaks:  "a follower acknowledges no uncommitted entry that it has not compared",
			changes: in("raft/append_entries.go", "min(r.log.commit, a.LeaderCommit)", "r.log.commit"),
			killers: by("./raft", "TestAHeartbeatIsAcknowledgedOnlyAsFarAsBothHaveCommitted"),
		},
		{
			name:    "recovery-repeats-versions",
			breaks:  "versions rise after a recovery",
			changes: in("shardkv/internal/machine/machine.go", "skipAfterRecovery(m)", ""),
			killers: by("./cmd/flotilla", "TestVersionsAndTokensRiseAfterARecovery"),
		},
		{
			name:    "recovery-repeats-versions-of-a-move",
			breaks:  "versions rise if a recovery has lost the end of a move",
			changes: in("shardkv/internal/machine/versions.go", " || id < r.lostWrites.beforeMove", ""),
			killers: by("./shardkv/internal/machine", "TestVersionsSkipBesideAMove"),
		},
	}
}
