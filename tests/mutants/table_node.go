package main

// nodeMutants returns bugs in hosting many groups on a node.
func nodeMutants() []*mutant {
	const multiraft, relay = "./raft/multiraft", "./node/internal/relay"
	return []*mutant{
		{
			name:    "a-relay-trusts-an-address",
			breaks:  "a lost node does not count as alive because another node has taken its address",
			changes: in("node/internal/relay/relay.go", "if !r.awaitPing(s.Context(), target.ID) {", "if false {"),
			killers: by(relay, "TestARelayPingsItsTargetFirst"),
		},
		{
			name:    "two-copies-of-a-node-run",
			breaks:  "nodes that still hear a node refuse a second process with a copy of its data, and say why",
			changes: in("raft/transport/link.go", "return l.boot != boot && l.up && !l.leaving && l.isFresh(now, suspectAfter)", "return false"),
			killers: by("./raft/transport", "TestTwins"),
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

// levelMutants returns bugs in how a node prepares for a feature level.
func levelMutants() []*mutant {
	return []*mutant{
		{
			name:    "prepared-log-forgotten",
			breaks:  "a node prepares its log for a feature level before it prepares its state",
			changes: in("node/levels.go", "if err := s.log.ForNode.Prepare(level); err != nil {", "if err := s.states.ForNode.Prepare(level); err != nil {"),
			killers: by("./node", "TestCrashWhilePreparing"),
		},
		{
			name:    "half-prepared-node-does-not-finish-preparing",
			breaks:  "a node that starts completes a preparation that a crash has interrupted",
			changes: in("node/levels.go", "prepared := max(s.log.ForNode.Level(), s.states.ForNode.Level())", "prepared := min(s.log.ForNode.Level(), s.states.ForNode.Level())"),
			killers: by("./node", "TestCrashWhilePreparing"),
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

// upgradeMutants returns bugs in upgrades and in the handling of wrong clocks. The cluster
// simulation finds them.
func upgradeMutants() []*mutant {
	const sim = "./tests/sim"
	return []*mutant{
		{
			name:    "level-raised-without-preparation",
			breaks:  "every node prepares its files before the cluster gets a feature level; otherwise an old release could open them",
			changes: in("shardctrler/upgrade.go", "\t\t\tlevels.ask(ctx, steps, levels.targetLevel)\n", ""),
			killers: []killer{{pkg: sim, test: "TestSeeds", args: []string{"-seeds", "200"}}},
		},
		{
			name:    "clocks-stay-ahead",
			breaks:  "from feature level 2 on the time of a group steps back once the clocks are right, so that later keys expire on time",
			changes: in("shardkv/internal/machine/time.go", "&& level >= protocol.Level2", "&& level < protocol.Level2"),
			killers: by(sim, "TestWritesAfterClocksWereAhead"),
		},
	}
}

// joiningMutants returns bugs that let a node or a client use the wrong cluster, or create a second one.
func joiningMutants() []*mutant {
	return []*mutant{
		{
			name:    "joins-any-cluster-that-calls",
			breaks:  "a new node joins only a cluster that its --join addresses lead to",
			changes: in("gossip/members.go", "return peer.ClusterID == r.choice.clusterID()", "return true"),
			killers: by("./tests/virtual", "TestNewNodesAtTheAddressOfAnOldSeed"),
		},
		{
			name:    "joins-any-cluster-without-settings",
			breaks:  "a new node without --join and --cluster-name joins no cluster that exists already",
			changes: in("gossip/members.go", "case !r.hasSeeds && r.isNamesake(peer):", "case !r.hasSeeds:"),
			killers: by("./tests/virtual", "TestANodeWithoutSettingsAtTheAddressOfAnOldSeed"),
		},
		{
			name:    "joins-the-quicker-of-two-clusters",
			breaks:  "a new node waits if its --join addresses lead to two clusters",
			changes: in("gossip/scan.go", "grace := scanGrace\n", "grace := time.Duration(0)\n"),
			killers: by("./gossip", "TestSeedsOfTwoClusters"),
		},
		{
			name:    "follows-any-new-node-into-its-cluster",
			breaks:  "a new node follows only the node that has created a cluster",
			changes: in("gossip/members.go", " && entry.Node == 1", ""),
			killers: by("./gossip", "TestNewNodesFollowOnlyAFounder"),
		},
		{
			name:    "registers-with-another-name",
			breaks:  "the config group refuses a new node that expects another name",
			changes: in("shardctrler/service.go", "clustername.Differ(r.ClusterName, s.Policy.ClusterName)", "false"),
			killers: by("./tests/virtual", "TestClusterNames"),
		},
		{
			name:    "client-ignores-the-cluster-name",
			breaks:  "a client uses no cluster with another name",
			changes: in("client/maps.go", "w.current == nil && clustername.Differ(", "false && clustername.Differ("),
			killers: by("./tests/virtual", "TestAClientWithAClusterName"),
		},
		{
			name:    "joins-a-cluster-of-another-name",
			breaks:  "a new node joins no cluster with another name",
			changes: in("gossip/choice.go", "case len(leads) == 1 && clustername.Differ(", "case false && clustername.Differ("),
			killers: by("./tests/virtual", "TestClusterNames"),
		},
		{
			name:    "removed-node-stays-a-member",
			breaks:  "only members of gossip that the shard map lists have the rights of a node",
			changes: in("node/internal/neighbours/neighbours.go", "return !isListed || ", "return (!isListed && false) || "),
			killers: by("./tests/virtual", "TestEtcdMembersAreNodesOfTheMap"),
		},
		{
			name:    "two-nodes-create-a-cluster",
			breaks:  "a node that has let another node go first does not create a cluster in the same attempt",
			changes: in("shardctrler/founding.go", "if c.state == candidacyYielded {", "if false {"),
			killers: by("./shardctrler", "TestOneFounder"),
		},
		{
			name:    "gossip-listens-on-all-addresses",
			breaks:  "if gossip is given a host name, it listens only at the address of that name",
			changes: in("gossip/gossip.go", "c.BindAddr, c.BindPort = listenIP.String(), port", "c.BindAddr, c.BindPort = host, port"),
			killers: by("./gossip", "TestListensAtTheConfiguredAddress"),
		},
	}
}

// commandMutants returns bugs in the output of commands and of a stand-alone peer.
func commandMutants() []*mutant {
	const commands = "./cmd/flotilla"
	return []*mutant{
		{
			name:    "command-delivered-with-wrong-term",
			breaks:  "a command is delivered with its own term",
			changes: in("raft/peer/applier.go", ", CommandTerm: int(d.entries[i].Term)", ""),
			killers: by("./raft/peer", "TestTermOfACommand"),
		},
		{
			name:    "binary-keys-look-equal-in-json",
			breaks:  "JSON output distinguishes keys that are not valid UTF-8",
			changes: in("cmd/flotilla/internal/cli/text.go", "if utf8.ValidString(key) {", "if true || utf8.ValidString(key) {"),
			killers: by(commands, "TestBinaryKeys"),
		},
	}
}

// trafficMutants returns bugs in the compression of messages between zones.
func trafficMutants() []*mutant {
	const compression = "node/internal/compression/compression.go"
	return []*mutant{
		{
			name:    "compressed-message-exceeds-its-limit",
			breaks:  "a message expands to at most 16 MiB",
			changes: in(compression, "if length > messageBytesMax {", "if length > 2*messageBytesMax {"),
			killers: by("./node/internal/compression", "TestBadMessagesAreRefusedCheaply"),
		},
		{
			name:    "compressed-block-exceeds-its-limit",
			breaks:  "the decoder stops at the size of a block",
			changes: in(compression, ", zstd.WithDecoderMaxMemory(blockBytes)", ""),
			killers: by("./node/internal/compression", "TestBadMessagesAreRefusedCheaply"),
		},
		{
			name:    "compressed-block-leaves-old-bytes",
			breaks:  "an expanded message has no bytes of an earlier one",
			changes: in(compression, "if len(in) != len(out) {", "if len(in) > len(out) {"),
			killers: by("./node/internal/compression", "TestBadMessagesAreRefusedCheaply"),
		},
		{
			name:    "compressed-request-of-a-client",
			breaks:  "a client cannot pass admission with a compressed request",
			changes: in("internal/flow/admit/admitrpc/server.go", "return call.receive(m, decode)", "return call.receiveThenAdmit(m, decode)"),
			killers: by("./tests/virtual", "TestOnlyNodesMayCompress"),
		},
	}
}
