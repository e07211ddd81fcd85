package main

// coreMutants returns bugs in the Raft core: elections, log, commitment, reads
// and membership.
func coreMutants() []*mutant {
	const raft = "./raft"
	return []*mutant{
		{
			name:    "vote-not-durable",
			breaks:  "term and vote are durable before the reply is sent",
			changes: in("raft/durability.go", "seq = max(seq, r.disk.hardSeq)", "seq = max(seq, 0)"),
			killers: by(raft, "TestVoteIsDurableFirst"),
		},
		{
			name:    "own-vote-not-durable",
			breaks:  "a candidate counts its own vote only when it is durable",
			changes: in("raft/elections.go", "e.ownVoteSeq != 0 && e.ownVoteSeq <= r.disk.ackedSeq", "e.ownVoteSeq != 0"),
			killers: by(raft, "TestOwnVoteNeedsItsOwnWrite"),
		},
		{
			name:    "two-votes-a-term",
			breaks:  "a replica votes at most once per term",
			changes: in("raft/elections.go", "r.role != Leader && (r.votedFor == 0 || r.votedFor == m.From)", "r.role != Leader"),
			killers: by(raft, "TestOneVotePerTerm"),
		},
		{
			name:    "vote-for-a-shorter-log",
			breaks:  "a replica only votes for a candidate whose log is at least as up-to-date (section 5.4.1)",
			changes: in("raft/elections.go", "r.mayVote(m, b) && r.log.isUpToDate(b.LastLogIndex, b.LastLogTerm)", "r.mayVote(m, b)"),
			killers: by(raft, "TestVoterComparesLogs"),
		},
		{
			name:    "append-acknowledged-before-sync",
			breaks:  "a follower acknowledges entries only when all of them are durable",
			changes: in("raft/append_entries.go", "r.sendAfter(r.seqCovering(lastNew), to, reply)", "r.send(to, reply)"),
			killers: by(raft, "TestLeaderReplicatesInParallel"),
		},
		{
			name:    "detour-heartbeat-of-another-term",
			breaks:  "a heartbeat that passes large entries refers only to an entry of its own leader",
			changes: in("raft/internal/detour/merger.go", "if stub.Term != m.Term || stub.From != m.From {", "if false {"),
			killers: by("./raft/internal/detour", "TestHeartbeatsAndVotesPassAStub"),
		},
		{
			name:    "detour-overtaken-by-its-group",
			breaks:  "the entries of a group keep their order if some take the connection for large entries",
			changes: in("raft/internal/detour/merger.go", "case isAppend && len(earlier) > 0:", "case isStub && len(earlier) > 0:"),
			killers: by("./raft/internal/detour", "TestGroupsWaitOnlyForTheirOwnEntries"),
		},
		{
			name:    "leader-counts-what-it-has-not-synced",
			breaks:  "a leader counts its own log only as far as it is durable",
			changes: in("raft/commit.go", "return r.log.durable\n", "return r.log.last\n"),
			killers: by(raft, "TestCommitByMajority"),
		},
		{
			name:    "acknowledgement-of-a-replaced-entry",
			breaks:  "if entries are replaced during a disk write, the end of that write does not mark the new ones as durable",
			changes: in("raft/append_entries.go", "\tr.disk.entriesReplaced(last)\n", ""),
			killers: by(raft, "TestAReplacedWriteDoesNotMakeNewEntriesDurable"),
		},
		{
			name:    "old-term-counted",
			breaks:  "only entries of the leader's own term are committed by counting replicas (section 5.4.2, figure 8)",
			changes: in("raft/commit.go", "n <= r.log.commit || n < r.leading.termStart", "n <= r.log.commit"),
			killers: by(raft, "TestOldTermsAreNotCounted"),
		},
		{
			name:    "commit-index-of-follower-goes-to-end-of-log",
			breaks:  "a follower's commitIndex advances at most to the last entry of the message, not to the end of its log",
			changes: in("raft/append_entries.go", "min(a.LeaderCommit, lastNew)", "min(a.LeaderCommit, r.log.last)"),
			killers: by(raft, "TestCommitOnlyWhatTheMessageVouchesFor"),
		},
		{
			name:    "late-append-truncates",
			breaks:  "entries are only removed after a conflict: a late AppendEntries does not truncate the log",
			changes: in("raft/append_entries.go", "if storedTerm != e.Term {", "if storedTerm != e.Term || true {"),
			killers: by(raft, "TestTruncateOnlyOnConflict"),
		},
		{
			name:    "applied-before-locally-durable",
			breaks:  "a replica only applies entries that are durable in its own log",
			changes: in("raft/commit.go", "return min(r.log.commit, r.log.durable)", "return r.log.commit"),
			killers: by(raft, "TestAppliesOnlyWhatIsDurableHere"),
		},
		{
			name:    "read-before-own-term-commit",
			breaks:  "a leader answers reads only after it has committed an entry of its own term (section 8)",
			changes: in("raft/readindex.go", "awaitsOpenRound || !r.committedOwnTerm() {", "awaitsOpenRound {"),
			killers: by(raft, "TestReadWaitsForOwnTerm"),
		},
		{
			name:    "read-without-a-quorum",
			breaks:  "a read waits until a quorum has confirmed a round of heartbeats that started after the read",
			changes: in("raft/readindex.go", "reads.confirming[n].round <= confirmed", "min(reads.confirming[n].round, confirmed) <= confirmed"),
			killers: by(raft, "TestReadNeedsARoundOfItsOwn"),
		},
		{
			name:    "overlap-shares-an-earlier-round",
			breaks:  "the confirmation of a round answers no read of a later round",
			changes: in("raft/readindex.go", "reads.confirming[n].round <=", "reads.confirming[0].round <="),
			killers: by(raft, "TestReadRoundsOverlap"),
		},
		{
			name:    "any-follower-confirms-its-read",
			breaks:  "a follower's read needs a round of heartbeats, unless the follower and the leader are a quorum",
			changes: in("raft/readindex.go", "id == r.self || id == read.from })", "true })"),
			killers: by(raft, "TestAFollowersReadCountsAsItsConfirmation"),
		},
		{
			name:    "suspect-confirms-its-read",
			breaks:  "a suspect replica (one that may have lost entries) counts for no quorum, not even for its own read",
			changes: in("raft/readindex.go", " || r.leading.find(read.from).suspect", ""),
			killers: by(raft, "TestSuspectDoesNotConfirmItsRead"),
		},
		{
			name:    "follower-reads-before-own-term-commit",
			breaks:  "a follower's read waits until the leader has committed an entry of its own term",
			changes: in("raft/readindex.go", ".suspect || !r.committedOwnTerm() {", ".suspect {"),
			killers: by(raft, "TestAFollowersReadWaitsForOwnTerm"),
		},
		{
			name:    "read-reply-from-before-restart-accepted",
			breaks:  "a reply to a read from before a restart is ignored",
			changes: in("raft/readindex.go", "uint64(r.rand(1<<31-1)+1) << 32", "1 << 32"),
			killers: by(raft, "TestReadReplyFromBeforeARestartIsIgnored"),
		},
		{
			name:    "reply-confirms-the-latest-round",
			breaks:  "a reply confirms the round that it echoes, not the latest one",
			changes: in("raft/replication.go", "r.confirmRound(p, b.ReadRound)", "r.confirmRound(p, l.reads.round)"),
			killers: by(raft, "TestReadNeedsARoundOfItsOwn"),
		},
		{
			name:    "suspect-votes",
			breaks:  "a replica whose log was cut does not vote",
			changes: in("raft/elections.go", "case r.suspicion.on || r.memberships.current().Epoch == 0:", "case r.memberships.current().Epoch == 0:"),
			killers: by(raft, "TestSuspectDoesNotVote"),
		},
		{
			name:    "suspect-counts-towards-quorum",
			breaks:  "acknowledgements of a replica whose log was cut do not count",
			changes: in("raft/commit.go", "p != nil && !p.suspect {", "p != nil {"),
			killers: by(raft, "TestSuspectDoesNotCount"),
		},
		{
			name:    "suspect-trusted-before-it-is-repaired",
			breaks:  "a suspect replica is trusted again only when its log is durably repaired",
			changes: in("raft/suspect.go", "s.matchIndex >= s.target && r.log.durable >= s.target", "s.matchIndex >= s.target"),
			killers: by(raft, "TestSuspectIsTrustedWhenWhole"),
		},
		{
			name:    "cut-log-does-not-stop-the-node",
			breaks:  "a replica that has lost acknowledged entries stops its node",
			changes: in("raft/suspect.go", "if r.suspicion.on || acknowledged <= r.log.last {", "if true {"),
			killers: by(raft, "TestALogThatIsCutUnnoticed"),
		},
		{
			name:    "membership-before-own-term-commit",
			breaks:  "a leader changes the membership only after it has committed an entry of its own term",
			changes: in("raft/reconfigure.go", "case !r.committedOwnTerm():", "case false:"),
			killers: by(raft, "TestOneMembershipChangeAtATime"),
		},
		{
			name:    "membership-outlives-its-entry",
			breaks:  "a membership whose entry is truncated is no longer in effect",
			changes: in("raft/append_entries.go", "\tr.memberships.truncate(last)\n", ""),
			killers: by(raft, "TestMembershipFollowsTheLog"),
		},
		{
			name:    "joint-commit-by-one-majority",
			breaks:  "during joint consensus an entry needs both majorities",
			changes: in("raft/membership.go", "v = min(v, majorityValue(m.Outgoing, valueOf))", "v = max(v, majorityValue(m.Outgoing, valueOf))"),
			killers: by(raft, "TestJointNeedsBothMajorities"),
		},
		{
			name:    "joint-election-by-one-majority",
			breaks:  "during joint consensus a leader needs the votes of both majorities",
			changes: in("raft/membership.go", "return hasMajority(m.Voters, agrees) && (len(m.Outgoing) == 0 || hasMajority(m.Outgoing, agrees))", "return hasMajority(m.Voters, agrees)"),
			killers: by(raft, "TestJointElectionNeedsBothMajorities"),
		},
		{
			name:    "joint-phase-left-early",
			breaks:  "the final membership is proposed only when the joint one is committed",
			changes: in("raft/reconfigure.go", "if r.memberships.index() > r.log.commit {", "if false {"),
			killers: by(raft, "TestJointPhaseEndsWhenItIsCommitted"),
		},
		{
			name:    "lost-replicas-accepted-after-recovery",
			breaks:  "a recovered group ignores the replicas from before its recovery",
			changes: in("raft/admit.go", "case r.memberships.current().isLost(m.From):", "case m.From == 0:"),
			killers: by(raft, "TestRecover"),
		},
		{
			name:    "lost-replicas-accepted-by-new-replicas",
			breaks:  "replicas that a recovered group gets later also ignore those from before its recovery",
			changes: in("raft/reconfigure.go", "Learners: slices.Clone(learners), Floor: current.Floor, Survivor: current.Survivor}", "Learners: slices.Clone(learners)}"),
			killers: by(raft, "TestRecover"),
		},
		{
			name:    "snapshot-of-lost-replica-installed",
			breaks:  "a recovered group does not install snapshots of replicas from before its recovery",
			changes: in("raft/snapshot.go", "return !r.memberships.current().isLost(from) && r.replacesState", "return r.replacesState"),
			killers: by("./raft/multiraft", "TestASurvivorRefusesASnapshotFromLostReplicas"),
		},
		{
			name:    "learner-counted",
			breaks:  "learners do not count for commitment",
			changes: in("raft/membership.go", "v := majorityValue(m.Voters, valueOf)", "v := majorityValue(append(m.Voters[:len(m.Voters):len(m.Voters)], m.Learners...), valueOf)"),
			killers: by(raft, "TestLearnersDoNotCount"),
		},
		{
			name:    "voter-added-before-it-has-caught-up",
			breaks:  "a new voter's log durably includes the current membership",
			changes: in("raft/reconfigure.go", "p == nil || p.suspect || p.match < r.memberships.index()", "p == nil || p.suspect"),
			killers: by(raft, "TestNewVoterHasCaughtUp"),
		},
		{
			name:    "snapshot-skips-an-entry",
			breaks:  "after a snapshot at index i the next applied entry is i+1",
			changes: in("raft/snapshot.go", "\tr.skipTo(s.Index)\n", "\tr.skipTo(s.Index + 1)\n"),
			killers: by(raft, "TestLaggardGetsSnapshot"),
		},
	}
}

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
