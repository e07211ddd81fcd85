package main

// keyMutants returns bugs in keys, sessions and the client.
func keyMutants() []*mutant {
	const shardkv, machine, client, routing = "./shardkv", "./shardkv/internal/machine", "./client", "./internal/routing"
	return []*mutant{
		{
			name:    "retry-applied-again",
			breaks:  "a write takes effect once, however often it is retried",
			changes: in("shardkv/internal/machine/exactly_once.go", "if answerRef, isAnswered := s.find(n.seq); isAnswered {", "if answerRef, isAnswered := s.find(n.seq); isAnswered && n.seq == 0 {"),
			killers: by(machine, "TestARetryIsAnsweredNotApplied"),
		},
		{
			name:    "session-evicted-silently",
			breaks:  "if the table of responses is full, new writes are refused as busy; no response of a live session is dropped",
			changes: in("shardkv/internal/machine/exactly_once.go", "\t\treturn nil, Refuse(CodeBusy, overLimit), nil\n", "\t\tif s != nil {\n\t\t\ttable.acknowledge(s, s.answers()[0].seq+1)\n\t\t}\n"),
			killers: by(machine, "TestAFullTableSaysBusy"),
		},
		{
			name:    "ended-session-writes",
			breaks:  `a write with a client id older than an hour is answered "expired", whether or not the session still exists`,
			changes: in("shardkv/internal/machine/exactly_once.go", "\tcase id.endsAt() <= m.state.Time:\n\t\treturn m.refuse", "\tcase false:\n\t\treturn m.refuse"),
			killers: by(machine, "TestAnEndedSessionNeverWrites"),
		},
		{
			name:    "refused-condition-not-recorded",
			breaks:  "every response that depends on the state is recorded, including failed conditions",
			changes: in("shardkv/internal/machine/apply_write.go", "\treturn a, m.recordAnswer(b, sess, n, recorded)\n", "\tif len(a.Results) == 0 || a.Results[0].Status != StatusConditionFailed {\n\t\treturn a, m.recordAnswer(b, sess, n, recorded)\n\t}\n\treturn a, nil\n"),
			killers: by(machine, "TestARefusalThatDependsOnTheStateIsRecorded"),
		},
		{
			name:    "outcome-leaves-the-number-open",
			breaks:  "a write that Outcome has reported as not applied is never applied later",
			changes: in("shardkv/internal/machine/exactly_once.go", "\treturn a, m.recordAnswer(b, s, n, a)\n", "\treturn a, nil\n"),
			killers: by(machine, "TestOutcomeClosesTheNumber"),
		},
		{
			name:    "session-table-lost-in-a-snapshot",
			breaks:  "a snapshot includes the recorded responses",
			changes: in("shardkv/internal/machine/restore.go", "if sh == nil || sh.Incarnation != p.inc {", "if sh == nil || sh.Incarnation != p.inc || p.slot >= 0 {"),
			killers: by(machine, "TestARetryAfterASnapshotIsAnswered"),
		},
		{
			name:    "version-from-the-index-of-the-entry",
			breaks:  "the version of a key is its shard's write count, which moves with the shard",
			changes: in("shardkv/internal/machine/machine.go", "\tm.scratch.beginEntry(len(e.Commands), e.Waited)\n", "\tfor _, sh := range m.shards {\n\t\tsh.Writes = max(sh.Writes, uint64(e.Index))\n\t}\n\tm.scratch.beginEntry(len(e.Commands), e.Waited)\n"),
			killers: byRapid(machine, "TestTheMachineIsTheSpec"),
		},
		{
			name:    "expiry-by-the-local-clock",
			breaks:  "keys expire by the group's time, which comes from the log",
			changes: in("shardkv/internal/machine/time.go", "\tm.state.Time = max(m.state.Time, m.clock)\n", "\tm.state.Time = time.Now().UnixMilli()\n"),
			killers: by(machine, "TestKeysExpireByGroupTime"),
		},
		{
			name:    "time-steps-back-too-early",
			breaks:  "a group sets its time back only after it has removed all keys that had expired",
			changes: in("shardkv/internal/machine/time.go", "if isAhead && m.nextExpiry > m.state.Time {", "if isAhead {"),
			killers: by(machine, "TestTimeStepsBackWhenNothingIsLeft"),
		},
		{
			name:    "sessions-ended-at-level-one-come-back",
			breaks:  "a session that ended at feature level 1 stays ended at level 2",
			changes: in("shardkv/internal/machine/level.go", "m.markEndedByTime(sh, m.state.Time)", "m.save(sh)"),
			killers: by(machine, "TestAnEndedSessionStaysEnded"),
		},
		{
			name:    "level-lost-in-a-snapshot",
			breaks:  "a snapshot includes the group's feature level",
			changes: in("shardkv/internal/machine/record.go", "r.Level = uint32(level)", "r.Level = protocol.Level1"),
			killers: by(machine, "TestTheLevelStays"),
		},
		{
			name:    "time-not-committed-first",
			breaks:  "if a key has expired by the leader's clock, the leader commits its time before it answers",
			changes: in("shardkv/internal/reads/source.go", "s.attempt.ChecksClock &&", "false &&"),
			killers: by(shardkv, "TestALeaderCommitsItsTimeFirst"),
		},
		{
			name:    "read-of-a-shard-that-has-moved",
			breaks:  "a read checks ownership in the same state from which it answers",
			changes: in("shardkv/internal/reads/source.go", "!(record.State.Serves() ||", "!(true ||"),
			killers: by(shardkv, "TestAReadChecksOwnershipInItsOwnState"),
		},
		{
			name:    "owner-taken-from-an-earlier-state",
			breaks:  "published ownership does not apply to readers of a later state",
			changes: in("shardkv/machine.go", "applied > o.lastIndex", "false"),
			killers: by(shardkv, "TestAReadChecksOwnershipInItsOwnState"),
		},
		{
			name:    "follower-answers-before-its-index",
			breaks:  "a follower answers a read only after it has applied the index from the leader",
			changes: in("raft/multiraft/reads.go", "if !r.outcomes.addReads(rs.Index, reads) {", "if true {"),
			killers: by("./raft/multiraft", "TestAPromptReadDoesNotWaitForAReplicaThatIsBehind"),
		},
		{
			name:    "local-read-ignores-expiry-by-the-clock",
			breaks:  "only the leader answers for a key that has expired by the clock",
			changes: in("shardkv/read.go", "r.follower && !c.nearby &&", "r.follower &&"),
			killers: by(shardkv, "TestANearbyRead"),
		},
		{
			name:    "nearby-read-without-a-read-index",
			breaks:  "a follower answers a read only after it has applied the leader's commit index",
			changes: in("shardkv/read.go", "if r.hasAskedIndex {", "if r.hasAskedIndex || c.nearby {"),
			killers: []killer{{pkg: "./tests/sim", test: "TestSeeds", args: []string{"-seeds", "200"}}},
		},
		{
			name:    "follower-answers-in-place-of-its-leader",
			breaks:  "a transaction that needs a response from each leader does not ask a follower",
			changes: in("internal/routing/multiread.go", "t.method != methodCommit && !t.reads.checking", "!t.reads.checking"),
			killers: by(routing, "TestATransactionAsksLeadersWhetherTheyAnswer"),
		},
		{
			name:    "an-earlier-read-settles-a-write",
			breaks:  "no read takes the shortcut while a write of its connection may still take effect in its shard",
			changes: in("node/internal/shortcut/lane.go", "settled.add(", "l.settled.Load().add("),
			killers: by("./node/internal/shortcut", "TestAShardIsSettledByALaterFrameThatTheRouterHasRun"),
		},
		{
			name:    "owner-taken-from-a-later-state",
			breaks:  "published ownership does not apply to readers of an earlier state",
			changes: in("shardkv/machine.go", "applied < s.since", "false"),
			killers: by(shardkv, "TestAReadChecksOwnershipInItsOwnState"),
		},
		{
			name:    "write-to-a-shard-that-has-moved",
			breaks:  "ownership is checked when an entry is applied",
			changes: in("shardkv/internal/machine/machine.go", "\tcase !sh.State.Serves():\n", "\tcase false:\n"),
			killers: by(machine, "TestAShardThatWentChangesNothing"),
		},
		{
			name:    "unknown-command-skipped",
			breaks:  "a committed command that cannot be decoded stops the node",
			changes: in("shardkv/internal/machine/machine.go", "\t\tif err != nil {\n\t\t\treturn fmt.Errorf(\"command %d: %w\", i, err)\n\t\t}\n\t\ta, err := m.applyCommand(b, c)", "\t\tif err != nil {\n\t\t\tcontinue\n\t\t}\n\t\ta, err := m.applyCommand(b, c)"),
			killers: by(machine, "TestWhatIsNotUnderstoodStops"),
		},
		{
			name:    "the-oldest-pending-write-finds-no-room",
			breaks:  "there is always room for a session's oldest pending write, however many later ones have completed",
			changes: in("shardkv/internal/machine/session.go", "case seq != lowest && (", "case ("),
			killers: by(machine, "TestTheLowestNumberFindsRoom"),
		},
		{
			name:    "unknown-outcome-reported-as-failure",
			breaks:  "if a write was sent and not answered, the error says that it may have happened",
			changes: in("internal/routing/rules.go", "return rule{next: actionOtherMember, mayHaveEffect: true}\n\tcase CauseUnsent, CauseForeign:", "return rule{next: actionOtherMember}\n\tcase CauseUnsent, CauseForeign:"),
			killers: by(routing, "TestWhetherAWriteMayHaveHappened"),
		},
		{
			name:    "renumbered-after-a-possible-effect",
			breaks:  "a write that may have had an effect is never repeated with another sequence number",
			changes: in("internal/routing/retry.go", "!c.numbered || c.history.mayHaveEffect || c.history.renewals > renewalsMax", "!c.numbered || c.history.renewals > renewalsMax"),
			killers: by(routing, "TestAnExpiredSessionEndsAWriteThatMayHaveHappened"),
		},
		{
			name:    "event-before-commit",
			breaks:  "a watch reports only committed changes",
			changes: in("shardkv/internal/machine/machine.go", "func (m *Machine) Finish(b *statestore.Batch) {\n", "func (m *Machine) Finish(b *statestore.Batch) {\n\tm.History.publish(m.tracker.index, nil)\n"),
			killers: by(machine, "TestNoEventIsPublishedBeforeItIsCommitted"),
		},
		{
			name:    "expired-keys-get-no-version",
			breaks:  "each change has its own version, including the removal of an expired key",
			changes: in("shardkv/internal/machine/expiry.go", "\tsh.Writes++\n", ""),
			killers: byRapid(machine, "TestEventsAreTheWrites"),
		},
		{
			name:    "lost-events-not-reported-as-compacted",
			breaks:  "a watcher is notified if it needs changes that the history no longer has",
			changes: in("shardkv/internal/machine/history.go", "\tif lostEvents {\n\t\th.updateBeginVersions()\n\t}\n", ""),
			killers: by(shardkv, "TestASlowWatchIsCompacted"),
		},
		{
			name:    "watch-goes-on-at-a-deposed-leader",
			breaks:  "a watch ends when its node is no longer the leader",
			changes: in("shardkv/watch.go", "\tif !w.group.canServeWatches() {\n\t\tleader", "\tif false {\n\t\tleader"),
			killers: by(shardkv, "TestAWatchEndsAtADeposedLeader"),
		},
		{
			name:    "watch-goes-on-without-a-quorum",
			breaks:  "a watch ends at an isolated leader, even if the group is idle and the leader has not stepped down",
			changes: in("shardkv/watch.go", " && g.server.options.HasQuorum(g.id)\n", "\n"),
			killers: by(shardkv, "TestAWatchEndsWhereTheQuorumIsLost"),
		},
		{
			name:    "resume-skips-one-event",
			breaks:  "a resumed watch continues after the last reported event",
			changes: in("client/watch.go", "sh.start, sh.version = flotillav1.WatchFrom_AFTER, versionPlusOne-1", "sh.start, sh.version = flotillav1.WatchFrom_AFTER, versionPlusOne"),
			killers: by(client, "TestACompactedShardIsReset"),
		},
		{
			name:    "gap-in-watch-not-noticed",
			breaks:  "the client notices if a server omits changes",
			changes: in("client/watchstream.go", " || p.GetAfter() > sh.version {", " {"),
			killers: by(client, "TestAGapEndsAWatch"),
		},
		{
			name:    "locks-not-released-by-a-full-client",
			breaks:  "a node can end a transaction even if calls that wait for its locks have used up the limit of the node's client",
			changes: in("client/submit.go", "if endsTxn ||", "if false && endsTxn ||"),
			killers: by(client, "TestEndsOfTransactionsPassAFullGate"),
		},
	}
}

// readRuleMutants returns bugs in the rules for locks and expiry that all reads share.
func readRuleMutants() []*mutant {
	return []*mutant{
		{
			name:    "rule-program-ignores-the-time-of-a-lock",
			breaks:  "a read that passes a lock has the lock's time",
			changes: in("shardkv/internal/reads/program.go", "now = keys.passedLock.Time", ""),
			killers: by("./shardkv", "TestAProgramThatPassesALockHasItsTime"),
		},
		{
			name:    "rule-only-the-first-lock-counts",
			breaks:  "a stale read waits for each lock that is too old",
			changes: in("shardkv/internal/reads/source.go", "return obstacle.Kind == noObstacle", "return false"),
			killers: by("./shardkv", "TestAStaleReadChecksEachLock"),
		},
		{
			name:    "rule-stale-script-passes-locks-in-several-shards",
			breaks:  "a script sees all of a transaction or nothing",
			changes: in("shardkv/internal/reads/program.go", "len(s.foundLocks) > 0", "keys.passedLock != nil"),
			killers: by("./shardkv", "TestAStaleScriptSeesAllOfATransactionOrNothing"),
		},
		{
			name:    "rule-hash-lapses-with-a-lasting-field",
			breaks:  "a hash exists as long as any of its fields",
			changes: in("shardkv/internal/machine/fields.go", "d.uint() != 2*fieldCount", "d.uint() > 2*fieldCount"),
			killers: by("./shardkv", "TestAHashLapsesOnlyWithAllItsFields"),
		},
		{
			name:    "rule-lapsed-hash-fails-a-watch",
			breaks:  "a key that was read as absent compares as absent",
			changes: in("shardkv/internal/batches/program.go", "(version == 0 &&", "(false &&"),
			killers: by("./shardkv", "TestALapsedHashComparesAsAbsent"),
		},
		{
			name:    "rule-old-entries-hide-a-lapsed-hash",
			breaks:  "entries below level 7 apply as they did",
			changes: in("shardkv/internal/machine/scratch.go", "m.state.Level >= protocol.Level7", "true"),
			killers: by("./shardkv/internal/machine", "TestEntriesHideALapsedHashFromLevel7"),
		},
		{
			name:    "rule-batch-holds-back-locks-forever",
			breaks:  "a program cannot deadlock with the locks that it holds back",
			changes: in("shardkv/internal/leader/txn.go", "g.endLateBarriers()", ""),
			killers: by("./shardkv/internal/leader", "TestAProgramHoldsBackLocksOnlyBriefly"),
		},
		{
			name:    "rule-proposed-program-is-refused",
			breaks:  "a refused program has no effect",
			changes: in("shardkv/internal/leader/wait.go", "if w.Owner.barrierEnd.IsZero() {", "if true {"),
			killers: by("./shardkv/internal/leader", "TestAProgramThatHoldsBackLocksIsNotRefusedAsAWaiter"),
		},
	}
}

// frozenEntryMutants returns changes to what the log entries of a data group do.
func frozenEntryMutants() []*mutant {
	const machine = "shardkv/internal/machine"
	return []*mutant{
		{
			name:    "kind-of-entry-without-a-history",
			breaks:  "a pinned history applies each kind of entry",
			changes: in(machine+"/command_decode.go", "\tcase commandInsert:\n", "\tcase commandInsert, 46:\n"),
			killers: by("./"+machine, "TestReleasedBytes"),
		},
		{
			name:    "frame-refuses-one-operation-earlier",
			breaks:  "every release refuses the same commands of a frame",
			changes: in(machine+"/frame.go", "n == frameOpsMax", "n == frameOpsMax-1"),
			killers: by("./"+machine, "TestReleasedBytes"),
		},
		{
			name:    "kind-of-item-without-a-history",
			breaks:  "a pinned history applies each kind of item of a move",
			changes: in(machine+"/move_import.go", "\tcase itemSession:\n", "\tcase itemSession, 'X':\n"),
			killers: by("./"+machine, "TestReleasedBytes"),
		},
		{
			name:    "scan-in-an-entry-returns-more-keys",
			breaks:  "every release ends the page of a scan in an entry at the same key",
			changes: in(machine+"/view.go", "keysMax: scanKeysMax,", "keysMax: countKeysMax,"),
			killers: by("./"+machine, "TestReleasedBytes"),
		},
		{
			name:    "backlog-after-a-loss-ends-earlier",
			breaks:  "every release applies the entries after a loss of keys in the same way",
			changes: in(machine+"/loss_backlog.go", "entry <= l.backlogEnd", "entry < l.backlogEnd"),
			killers: by("./"+machine, "TestReleasedBytes"),
		},
		{
			name:    "limit-of-intents-is-tuned",
			breaks:  "every release takes the same number of intents",
			changes: in(machine+"/txn.go", "intentsMax = 16_384", "intentsMax = 32_768"),
			killers: by("./"+machine, "TestReleasedLimits"),
		},
	}
}
