package main

// nodeMutants returns bugs in hosting many groups on a node.
func nodeMutants() []*mutant {
	const multiraft, relay = "./raft/multiraft", "./node/internal/relay"
	return []*mutant{
		{
			name:    "a-broken-link-is-not-bypassed",
			breaks:  "a node that cannot be reached directly is reached through any third node that reaches it",
			changes: in("node/internal/relay/route.go", "for len(untried) > 0 || pendingAttempts > 0 {", "for pendingAttempts > 0 {"),
			killers: by(relay, "TestAThirdNodeConnects"),
		},
		{
			name:    "a-relay-trusts-an-address",
			breaks:  "a lost node does not count as alive because another node has taken its address",
			changes: in("node/internal/relay/relay.go", "if !r.awaitPing(s.Context(), target.ID) {", "if false {"),
			killers: by(relay, "TestARelayPingsItsTargetFirst"),
		},
		{
			name:    "a-watch-waits-for-a-dead-node",
			breaks:  "a watch that one node has opened at another soon tries a third node if the other is lost",
			changes: in("node/internal/relay/route.go", "if rt.failFast && ", "if false && rt.failFast && "),
			killers: by(relay, "TestAWatchSoonGivesUpADeadNode"),
		},
		{
			name:    "a-watch-asks-many-third-nodes",
			breaks:  "a watch tries only a few nodes as relays, so that it does not wait long",
			changes: in("node/internal/relay/route.go", "min(len(candidates), relaysFailFast)", "min(len(candidates), relaysMax)"),
			killers: by(relay, "TestAWatchAsksFewThirdNodes"),
		},
		{
			name:    "half-open-connections-are-kept",
			breaks:  "connections to a node that no longer responds end at once",
			changes: in("node/internal/relay/direct.go", "if c.node() == node {", "if false {"),
			killers: by(relay, "TestAThirdNodeConnects"),
		},
		{
			name:    "joining-connection-is-not-watched",
			breaks:  "the connection over which a node has joined also ends if its link is cut",
			changes: in("node/internal/relay/route.go", "return rt.trackDirect(0, addr, conn), nil", "return conn, nil"),
			killers: by("./tests/virtual", "TestRedisOrdersAvoidACutLink"),
		},
		{
			name:    "healing-of-link-breaks-calls",
			breaks:  "calls that are not retried survive the return to the direct link",
			changes: in("node/internal/relay/route.go", "resends && directFor >= directTime", "directFor >= directTime"),
			killers: by(relay, "TestTheDirectWayIsTakenAgain"),
		},
		{
			name:    "relayed-bytes-pile-up",
			breaks:  "a relayed connection whose receiver does not read buffers a limited number of bytes",
			changes: in("node/internal/relay/carry.go", "w.free -= n", "w.free -= 0"),
			killers: by(relay, "TestBytesInFlightAreLimited"),
		},
		{
			name:    "handed-over-to-unreachable-node",
			breaks:  "a leader does not hand over to a node that it cannot reach",
			changes: in("raft/multiraft/leadership.go", "if to == 0 || !r.canReach(to) {", "if to == 0 {"),
			killers: by(multiraft, "TestLeadershipIsNotHandedToAnUnreachableNode"),
		},
		{
			name:    "two-copies-of-a-node-run",
			breaks:  "nodes that still hear a node refuse a second process with a copy of its data, and say why",
			changes: in("raft/transport/link.go", "return l.boot != boot && l.up && !l.leaving && l.isFresh(now, suspectAfter)", "return false"),
			killers: by("./raft/transport", "TestTwins"),
		},
		{
			name:    "a-stuck-worker-looks-alive",
			breaks:  "a node does not report itself alive while one of its workers is stuck",
			changes: in("raft/transport/conn.go", "if !isStuck(pc.t.handler) {", "if true {"),
			killers: by(multiraft, "TestAStuckWorkerOverTheRealTransport"),
		},
		{
			name:    "slow-disks-count-as-dead-nodes",
			breaks:  "a node with a slow disk does not count as dead, and pauses of all disks do not make leaderships move around",
			changes: in("raft/multiraft/watchdog.go", "min(2*wd.factor, factorMax)", "1"),
			killers: by(multiraft, "TestSlowDisksAreNotMistakenForDeadNodes"),
		},
		{
			name:    "requests-wait-for-a-hanging-disk",
			breaks:  "a node that has given up a group because of its disk sends the waiting clients to the new leader",
			changes: in("node/host.go", "\t\tn.kv.Redirect(c.Group)\n", ""),
			killers: by("./node", "TestRequestsDoNotWaitForAHangingDisk"),
		},
		{
			name:    "entry-applied-twice",
			breaks:  "the applied index is that of the last entry whose effects are stored with it",
			changes: in("raft/multiraft/statemachine.go", "b.SetApplied(last.Index, last.Term, r.appliedMembership)", "b.SetApplied(last.Index-1, last.Term, r.appliedMembership)"),
			killers: by(multiraft, "TestARestartAppliesEachEntryOnce"),
		},
		{
			name:    "entry-skipped",
			breaks:  "a restart does not skip committed entries",
			changes: in("raft/multiraft/statemachine.go", "b.SetApplied(last.Index, last.Term, r.appliedMembership)", "b.SetApplied(last.Index+1, last.Term, r.appliedMembership)"),
			killers: by(multiraft, "TestARestartAppliesEachEntryOnce"),
		},
		{
			name:   "applied-index-stored-apart-from-the-data",
			breaks: "each batch stores the applied index together with its effects",
			changes: in("raft/multiraft/statemachine.go", "\tb.SetApplied(last.Index, last.Term, r.appliedMembership)\n", `	before, term, members, err := r.state.Applied()
	if err != nil {
		return n, err
	}
	b.SetApplied(before, term, members)
	if err := b.Commit(); err != nil {
		return n, err
	}
	b = r.state.NewBatch()
	b.SetApplied(last.Index, last.Term, r.appliedMembership)
`),
			killers: by(multiraft, "TestARestartAppliesEachEntryOnce"),
		},
		{
			name:    "snapshot-replays-an-entry",
			breaks:  "entries that a snapshot includes are not applied again",
			changes: in("raft/multiraft/applyqueue.go", "q.entries[0].Index <= index {", "q.entries[0].Index < index {"),
			killers: by(multiraft, "TestASnapshotDropsTheQueuedEntriesThatItCovers"),
		},
		{
			name:   "log-reset-before-the-install",
			breaks: "the log is reset to a snapshot only when the snapshot's state is durable",
			changes: in("raft/multiraft/snapshots.go", "\terr := r.installState(header, install)\n", `	r.worker.run(func() {
		r.phase = running
		r.stepInstalled(header)
		r.worker.touch(r)
		r.phase = frozen
		if r.core.HasReady() {
			r.worker.handleReady(r, r.core.Ready())
			r.worker.appendWrites()
		}
	})
	err := r.installState(header, install)
`),
			killers: by(multiraft, "TestTheLogIsResetBehindTheInstall"),
		},
		{
			name:    "admission-without-a-bound",
			breaks:  "proposals in progress are limited per group, and more are refused at once",
			changes: in("raft/multiraft/proposals.go", "groupBytes > h.opts.Limits.GroupBytes && groupBytes > size", "groupBytes < 0"),
			killers: by(multiraft, "TestADiskThatStandsStill"),
		},
		{
			name:    "undecided-proposal-reported-as-failed",
			breaks:  "a proposal that may still be committed ends as unknown, not as failed",
			changes: in("raft/multiraft/ticks.go", "\th.failWaiters(waiters, ErrUnknown)\n\tlateReads = append", "\th.failWaiters(waiters, r.notLeader())\n\tlateReads = append"),
			killers: by(multiraft, "TestReplacedProposalsHaveNoEffectAndUndecidedOnesAreUnknown"),
		},
		{
			name:    "answered-with-result-of-another-term",
			breaks:  "if another entry was committed at a proposal's index, the proposal had no effect, and the response says so",
			changes: in("raft/multiraft/apply.go", "if w.term != applied.term {", "if false {"),
			killers: by(multiraft, "TestReplacedProposalsHaveNoEffectAndUndecidedOnesAreUnknown"),
		},
		{
			name:    "lease-not-checked-again",
			breaks:  "a lease read that had to wait checks the lease again before it answers",
			changes: in("raft/multiraft/outcomes.go", "if rd.leaseIndex == 0 {", "if true {"),
			killers: by(multiraft, "TestALeaseReadThatWaitedLooksAtTheLeaseAgain"),
		},
		{
			name:    "stamp-by-the-clock-of-the-leader",
			breaks:  "an entry's time stamp is the lower median of the clocks of the group's voters",
			changes: in("raft/multiraft/clock.go", "return lowerMedian(clocks), true", "return h.opts.Wall(), true"),
			killers: by(multiraft, "TestStampsFollowTheLowerMedian"),
		},
		{
			name:    "clock-that-jumped-trusted-at-once",
			breaks:  "no key expires because a clock is ahead for a short time",
			changes: in("node/internal/clock/filter.go", "if ahead <= clockJumpMin || hasReturned || uptime < clockSettleTime {", "if hasReturned || true {"),
			killers: by("./node/internal/clock", "TestClockFilter"),
		},
		{
			name:    "stamp-by-too-few-clocks",
			breaks:  "no entry gets a time stamp before a quorum of clocks is known",
			changes: in("raft/multiraft/clock.go", "len(clocks) <= len(voters)/2", "len(clocks) == 0"),
			killers: by(multiraft, "TestNothingIsStampedByTooFewClocks"),
		},
		{
			name:    "cut-log-not-noticed",
			breaks:  "if the state is ahead of the log and did not come from a snapshot, the log counts as cut",
			changes: in("raft/multiraft/open.go", "logLost = logLost || !isFromSnapshot", "logLost = logLost && !isFromSnapshot"),
			killers: by(multiraft, "TestAStateAheadOfItsLogMakesSuspect"),
		},
		{
			name:    "change-of-the-map-keeps-old-users",
			breaks:  "applying the changes of a shard map gives the same map as the sender has",
			changes: in("internal/protocol/mapcodec/history.go", "merged.usersChanged = merged.usersChanged || s.usersChanged", "merged.usersChanged = s.usersChanged"),
			killers: by("./internal/protocol/mapcodec", "TestChangesLeadToTheSameMap"),
		},
		{
			name:    "new-stream-brings-the-whole-map",
			breaks:  "only a receiver that is far behind gets the whole map",
			changes: in("shardctrler/mapsource.go", "ChangesSince: new(base.Digest)", "ChangesSince: new(uint64)"),
			killers: by("./shardctrler", "TestNodesGetChanges"),
		},
		{
			name:    "subscription-does-not-wait-for-publishers",
			breaks:  "a message reaches a subscription that was confirmed before it",
			changes: in("internal/redis/pubsub/grants.go", "if g.confirmedVersion >= version ||", "if g.sentVersion >= version || g.confirmedVersion > 0 ||"),
			killers: by("./internal/redis/pubsub", "TestNoMessageAfterASubscriptionIsLost"),
		},
		{
			name:    "lease-on-subscriber-list-never-ends",
			breaks:  "a message reaches a subscription that was confirmed before it",
			changes: in("internal/redis/pubsub/lease.go", "return publishTime.Before(l.expiry) &&", "return l.interest != nil &&"),
			killers: by("./internal/redis/pubsub", "TestASubscriptionOutwaitsLeases"),
		},
		{
			name:    "subscribe-confirmed-before-publishers-know",
			breaks:  "a message reaches a subscription that was confirmed before it",
			changes: in("internal/redis/resp/pubsub.go", "\tc.server.pubsub.Announce(c.gone)\n", ""),
			killers: by("./node", "TestAMessageAfterSubscribeArrives"),
		},
		{
			name:    "impatience-of-callers-ends-the-map-stream",
			breaks:  "a newer map arrives, however often it is requested",
			changes: in("shardctrler/mapsource.go", "wait, kick = min(wait, remaining), nil", "wait = min(wait, remaining)"),
			killers: by("./shardctrler", "TestFrequentRefreshesDoNotDelayTheMap"),
		},
		{
			name:    "next-leader-drops-log-of-absent-member",
			breaks:  "a new leader keeps the log that its predecessor kept for a member that has not contacted it yet",
			changes: in("raft/replication.go", "next = max(next, r.neededFrom)", "next = 0"),
			killers: by("./raft/multiraft", "TestTheNextLeaderHasTheLogToo"),
		},
		{
			name:    "stale-read-without-its-bound",
			breaks:  "a stale read returns no data that is older than its bound",
			changes: in("raft/multiraft/reads.go", "age <= bound &&", "age <= 1000*bound &&"),
			killers: by("./raft/multiraft", "TestLongStaleReadsStayWithinTheirBound"),
		},
		{
			name:    "log-compacted-before-the-flush",
			breaks:  "the log is compacted only up to the index that is durable in the state store",
			changes: in("raft/multiraft/trimplan.go", "through := min(u.durable, u.needed-1, u.pinned-1)", "through := min(u.needed-1, u.pinned-1)"),
			killers: byRapid(multiraft, "TestNoCutGoesBehindWhatIsDurableOrPinned"),
		},
		{
			name:    "gone-replica-inferred-from-an-old-map",
			breaks:  "a replica is deleted only if its own log or a linearizable read of the config group says so",
			changes: in("node/internal/assignments/follower.go", "if err != nil || !response.Removed {", "if err != nil || !response.Removed && false {"),
			killers: by("./node", "TestAnOldMapRemovesNothing"),
		},
		{
			name:    "gone-replica-inferred-from-a-lagging-peer",
			breaks:  "an unknown higher ReplicaID does not count as removed, because a lagging replica may not know it yet",
			changes: in("shardctrler/internal/topology/queries.go", "\tcase key.Replica == 0 || key.Replica > g.LastReplica:\n\t\treturn false, false\n", ""),
			killers: by("./shardctrler", "TestALaggingReplicaDoesNotSayWhatIsGone"),
		},
		{
			name:    "removal-answered-from-an-old-state",
			breaks:  "the question whether a replica was removed is answered from the config group's current state",
			changes: in("shardctrler/forward.go", "if err := host.Barrier(ctx); err != nil {", "if err := ctx.Err(); err != nil {"),
			killers: by("./shardctrler", "TestALaggingReplicaDoesNotSayWhatIsGone"),
		},
		{
			name:    "foreign-cluster-messages-accepted",
			breaks:  "a message from another cluster closes the stream",
			changes: in("raft/transport/codec.go", "case e.clusterID != self.ClusterID:", "case false:"),
			killers: by("./raft/transport", "TestEnvelopeCheck"),
		},
		{
			name:    "alive-although-peer-does-not-hear-us",
			breaks:  "a peer counts as alive only if it also hears us",
			changes: in("raft/transport/link.go", "now.Sub(l.heardAt) < timeout && now.Sub(l.provenAt) < timeout", "now.Sub(l.heardAt) < timeout"),
			killers: by("./raft/transport", "TestLinkDeafPeerGoesDown"),
		},
	}
}
