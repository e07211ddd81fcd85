package main

// moveMutants returns bugs in shard moves and in changes of membership.
func moveMutants() []*mutant {
	const (
		shardkv    = "./shardkv"
		machine    = "./shardkv/internal/machine"
		moves      = "./shardkv/internal/moves"
		controller = "./shardctrler"
		topology   = "./shardctrler/internal/topology"
		planner    = "./shardctrler/internal/planner"
	)
	return []*mutant{
		{
			name:    "source-deleted-unverified",
			breaks:  "the source deletes its copy only after the target has read back what it stored",
			changes: in("shardkv/internal/moves/importer.go", "case target.Import.Verified && !v.isSearching():", "case true:"),
			killers: by(shardkv, "TestWhatIsStoredIsReadBack"),
		},
		{
			name:    "node-of-another-cluster-answers",
			breaks:  "a node of another cluster that now uses an old address is ignored, because its responses could cause the deletion of replicas",
			changes: in("shardctrler/caller.go", "len(target) > 0 && target[0] != ownCluster", "len(target) > 0 && target[0] == \"\" && ownCluster != \"\""),
			killers: by(controller, "TestANodeOfAnotherClusterRefusesOurCalls"),
		},
		{
			name:    "forgotten-replicas-count-as-removed",
			breaks:  "a config group that was restored to an earlier state does not treat replicas that it does not know as removed",
			changes: in("shardctrler/internal/topology/queries.go", "case doubt.Members && !isMember, !ok", "case doubt.Members && key.Replica == 0, !ok"),
			killers: by(planner, "TestAConfigGroupThatWentBack"),
		},
		{
			name:    "silent-member-counts-as-upgraded",
			breaks:  "an upgrade is finished only if every member of the cluster has said that it supports the new feature level",
			changes: in("shardctrler/upgrade.go", "levels.nodes = append(levels.nodes, node)", "if node.downSince.IsZero() {\n\t\t\tlevels.nodes = append(levels.nodes, node)\n\t\t}"),
			killers: by(controller, "TestUnresponsiveOrOldMembersBlockTheUpgrade"),
		},
		{
			name:   "level-rises-without-asking-a-new-member",
			breaks: "the feature level does not rise if a node has joined that was not asked whether it supports it",
			changes: in("shardctrler/internal/topology/levels.go", "n.State != shardmap.NodeRemoved && !slices.Contains(c.Nodes, n.ID)",
				"n.State != shardmap.NodeRemoved && slices.Equal(c.Nodes, nil)"),
			killers: append(by(topology, "TestRaiseLevel"), byRapid(topology, "TestNoOldNodeAtALevel")...),
		},
		{
			name:    "level-is-forgotten",
			breaks:  "the feature level of the cluster survives restarts and is part of snapshots",
			changes: in("shardctrler/internal/topology/draft.go", "d.touched[recordKey{kind: recordLevel}] = true", ""),
			killers: byRapid(topology, "TestRestoredEqualsApplied"),
		},
		{
			name:    "recovered-copy-goes-on-serving",
			breaks:  "a recovered group drops shards that other groups serve in later generations",
			changes: in("shardkv/internal/moves/settle.go", "h.servedGeneration() < generation && len(entries)", "false && len(entries)"),
			killers: by(moves, "TestWhichOldCopiesAreSettled"),
		},
		{
			name:    "ended-session-mistaken-for-new-one",
			breaks:  "a session that was evicted early is never mistaken for a new one",
			changes: in("shardkv/internal/machine/exactly_once.go", "if n.id.Birth < n.shard.Ended {", "if false {"),
			killers: by(machine, "TestTheOldestSessionsMakeRoom"),
		},
		{
			name:    "watermarks-do-not-move-with-shard",
			breaks:  "a write of a compacted session is not applied again after its shard has moved",
			changes: in("shardkv/internal/machine/watermark.go", "== nil && id.Birth >= sh.Ended {", "== nil && false {"),
			killers: by(machine, "TestACompactedSessionIsOneRecord"),
		},
		{
			name:    "scan-ignores-a-lock",
			breaks:  "a scan of several shards does not read a key that a transaction has locked",
			changes: in("shardkv/internal/reads/source.go", "if o.Kind != noObstacle {", "if o.Kind != noObstacle && o.Kind != Locked {"),
			killers: by(shardkv, "TestAScanStopsBeforeALock"),
		},
		{
			name:    "entry-of-a-move-cannot-be-decoded",
			breaks:  "every proposed entry can be decoded; otherwise all replicas would stop permanently",
			changes: in("shardkv/internal/machine/move_entry.go", "k <= MoveSettle", "k <= MoveDiffers"),
			killers: by(machine, "TestEveryEntryOfAMoveIsUnderstood"),
		},
		{
			name:    "source-deletes-before-the-target-has-it",
			breaks:  "a shard's old copy is deleted when the target says so, not at the handoff",
			changes: in("shardkv/internal/machine/move_apply.go", "case MoveHandOff:\n\t\treturn m.handOff(b, c, sh)", "case MoveHandOff:\n\t\tm.deleteCopy(b, sh)\n\t\treturn m.handOff(b, c, sh)"),
			killers: byRapid(machine, "TestAMoveDoesNotShow"),
		},
		{
			name:    "session-table-left-behind",
			breaks:  "recorded responses that clients may still need move with the shard",
			changes: in("shardkv/internal/machine/copy_pages.go", "if head.seq >= index.lowest {", "if false {"),
			killers: byRapid(machine, "TestAMoveDoesNotShow"),
		},
		{
			name:    "hand-off-taken-back",
			breaks:  "a move cannot be cancelled after the handoff",
			changes: in("shardkv/internal/machine/move_export.go", "\t\treturn refuseInvalid(\"shard %d was handed to group %d: what was decided stands\", sh.ID, sh.Peer)", "\t\tm.endExport(b, sh, ShardOwned)"),
			killers: byRapid(machine, "TestAMoveDoesNotShow"),
		},
		{
			name:    "abandoned-snapshot-refuses-others",
			breaks:  "an incoming snapshot whose sender is gone is replaced by the next leader's",
			changes: in("raft/transport/snapshot_receive.go", "\tr.cancelReplacedLocked(header)\n", ""),
			killers: by("./raft/transport", "TestSnapshotWithoutASender"),
		},
		{
			name:    "goes-to-voters-whose-majority-may-be-down",
			breaks:  "a group changes to a new set of voters only if a majority of them is up and has caught up",
			changes: in("shardctrler/internal/planner/plan_replicas.go", "view.observedNode(m.Node).Alive && m.Lag >= 0 && m.Lag <= lagMax", "view.observedNode(m.Node).Alive && lagMax > 0"),
			killers: by(planner, "TestANewMembershipNeedsACaughtUpMajority"),
		},
		{
			name:    "taken-back-after-hand-off-by-a-timer",
			breaks:  "ownership only changes by log entries: no time-out undoes a handoff",
			changes: in("shardkv/internal/moves/importer.go", "\tcase progress.Refused:\n", "\tcase progress.Refused || v.failures > 1 && !v.handOff.appliedAt.IsZero():\n"),
			killers: by(shardkv, "TestNoTimerTakesAShardBack"),
		},
		{
			name:    "late-delete-hits-a-newer-copy",
			breaks:  "a request to delete a copy names the move that handed the shard off",
			changes: in("shardkv/internal/machine/move_export.go", "\tcase sh.State == ShardHandedOff && sh.Migration == c.ID:\n\tcase sh.Migration >= c.ID", "\tcase sh.State == ShardHandedOff:\n\tcase sh.Migration >= c.ID"),
			killers: by(machine, "TestACancelOfAnotherMoveIsRefused"),
		},
		{
			name:    "time-of-the-target-stays-behind-the-source",
			breaks:  "a group's time is never earlier than that of the group from which a shard came",
			changes: in("shardkv/internal/machine/move_apply.go", "m.state.Time = max(m.state.Time, handOffTime)", "m.state.Time = max(m.state.Time, 0)"),
			killers: by(machine, "TestATimeThatCameWithAShardStays"),
		},
		{
			name:    "served-before-the-time-steps-back",
			breaks:  "a moved key does not expire early because the target's clocks were ahead",
			changes: in("shardkv/internal/machine/move_import.go", "if m.isTimeAhead() {", "if false {"),
			killers: by(machine, "TestAShardWaitsForTheTime"),
		},
		{
			name:    "imported-before-the-feature-level",
			breaks:  "a group imports a shard only after it has reached the feature level of the source",
			changes: in("shardkv/internal/moves/importer.go", "case v.sourceLevel > target.Level:", "case false:"),
			killers: by(shardkv, "TestATargetFirstGetsTheLevelOfItsSource"),
		},
		{
			name:    "cancel-applied-at-the-target-first",
			breaks:  "the target drops its copy only after the source's log has decided",
			changes: in("shardkv/internal/moves/importer.go", "return v.ask(target, flotillav1.PullRequest_WANT_CANCEL, nil)", "return v.propose(target.NewEntry(machine.MoveDropImport))"),
			killers: by(shardkv, "TestACancelledMoveStays"),
		},
		{
			name:    "served-despite-a-wrong-digest",
			breaks:  "a moved shard is served only if its digest equals that of the source",
			changes: in("shardkv/internal/machine/move_import.go", "if importState.Digest != c.Digest {", "if false {"),
			killers: by(shardkv, "TestADamageThatPassesTheChecksumIsNotServed"),
		},
		{
			name:    "touched-keys-not-copied-again-after-a-clear",
			breaks:  "keys that are written after their range was cleared are copied again",
			changes: in("shardkv/internal/machine/copy_pages.go", "\t\t\tlastTouch[t.item] = len(touches)\n", "\t\t\tif _, touched := lastTouch[t.item]; !touched {\n\t\t\t\tlastTouch[t.item] = len(touches)\n\t\t\t}\n"),
			killers: by(machine, "TestARewrittenKeyAppearsOnceInAPage"),
		},
		{
			name:    "first-copy-skips-old-keys",
			breaks:  "the first copy skips only keys that the catch-up sends",
			changes: in("shardkv/internal/machine/copy_pages.go", "return x.Export.scan.record.Writes + 1", "return x.Export.scan.record.Writes"),
			killers: by(machine, "TestTheFirstCopySkipsNewKeys"),
		},
		{
			name:    "history-begin-off-by-one-after-activate",
			breaks:  "the watch history of a moved shard starts at the handoff",
			changes: in("shardkv/internal/machine/move_import.go", "\tsh.historyBegin = c.Writes\n", "\tsh.historyBegin = c.Writes - 1\n"),
			killers: by(shardkv, "TestAWatchGoesOnWhereTheShardMoves"),
		},
		{
			name:    "moved-reported-before-the-last-changes",
			breaks:  "a watch is told that its shard has moved only after all changes were reported",
			changes: in("shardkv/internal/watches/events.go", "if len(w.unserved) > 0 && isAtEnd {\n\t\tw.endMoved", "if len(w.unserved) > 0 {\n\t\tw.endMoved"),
			killers: by(shardkv, "TestALateWatchGetsAllEventsOfAShardThatLeft"),
		},
		{
			name:    "writes-logged-before-activate",
			breaks:  "no write to an incoming shard is in the log before its Activate",
			changes: in("shardkv/internal/leader/moves.go", "isActivating = true\n\t\treturn\n", "isActivating = true\n\t\tstage = ActivateProposed\n"),
			killers: by(shardkv, "TestWritesFollowActivate"),
		},
		{
			name:    "half-of-the-last-page-is-lost",
			breaks:  "the target learns of every key that was changed before the handoff",
			changes: in("shardkv/internal/moves/source.go", "r.Items = append(previous.GetItems(), r.GetItems()...)", "_ = previous"),
			killers: by(moves, "TestTwoPagesAreJoined"),
		},
		{
			name:    "sent-to-new-owner-by-an-outdated-state",
			breaks:  "writers are redirected only according to the currently committed state",
			changes: in("shardkv/internal/leader/commit.go", "export.Export.HandOffTerm == g.now.Term", "export.Export.HandOffTerm <= g.now.Term"),
			killers: by(shardkv, "TestAnOldStateSendsNoClientAway"),
		},
		{
			name:   "two-moves-of-a-shard-at-once",
			breaks: "a shard has at most one move at a time",
			changes: in("shardctrler/internal/topology/moves.go",
				"if m, moving := d.MoveOfShard(c.Shard); moving {", "if m, moving := d.MoveOfShard(c.Shard); moving && m.Cancel {"),
			killers: by(topology, "TestOrderMove"),
		},
		{
			name:    "owner-recorded-before-the-target-serves",
			breaks:  "a new owner is recorded only when the target reports that it serves the shard",
			changes: in("shardctrler/internal/topology/moves.go", "\td.putMove(m)\n\td.addMoveEvent(m, \"move\",", "\td.setOwner(m.Shard, shardmap.Assignment{Group: m.To, Generation: m.Generation + 1})\n\td.putMove(m)\n\td.addMoveEvent(m, \"move\","),
			killers: by(topology, "TestOrderMove"),
		},
		{
			name:    "decision-recorded-without-its-observations",
			breaks:  "a recorded decision gives the same result when it is repeated",
			changes: in("shardctrler/internal/topology/decision.go", "packInputs(s, o.withoutUnusedLoads(planned))", "packInputs(s, Observed{})"),
			killers: byRapid(planner, "TestPlansEndEven"),
		},
		{
			name:    "membership-observed-uncommitted",
			breaks:  "a membership is recorded only when it can no longer be undone",
			changes: in("shardctrler/host.go", "return st.Unsettled || len(st.Membership.Outgoing) > 0", "return len(st.Membership.Outgoing) > 0"),
			killers: by(controller, "TestAnUncommittedMembershipIsNotReported"),
		},
		{
			name:    "replica-id-reused",
			breaks:  "a replica id is never reused",
			changes: in("shardctrler/internal/topology/members.go", "\t\tg.LastReplica++\n\t\tmembers[i].Replica = g.LastReplica\n", "\t\tmembers[i].Replica = 1\n\t\tfor range assigned {\n\t\t\tmembers[i].Replica++\n\t\t}\n"),
			killers: byRapid(planner, "TestPlansEndEven"),
		},
		{
			name:    "learners-not-waited-for",
			breaks:  "a replica becomes a voter only when it has the log",
			changes: in("shardctrler/internal/planner/plan_replicas.go", "return !isCaughtUp(m) || m.Damaged || !view.isLive(m.Node) })", "return false })"),
			killers: by(planner, "TestConfigGroupGrowsLearnersFirst"),
		},
		{
			name:    "extra-shards-passed-around",
			breaks:  "balancing by size and moves of replicas come to an end",
			changes: in("shardctrler/internal/planner/plan_bytes.go", "isWhole && len(view.state.Shards) >= 2*len(groups)", "isWhole"),
			killers: by(planner, "TestBalancingEndsIfFewGroupsHaveTwoShards"),
		},
		{
			name:   "config-group-keeps-five-voters",
			breaks: "the config group survives the loss of any zone if it could with three voters",
			changes: in("shardctrler/internal/planner/plan_zones.go",
				"if !survivesWithFewer ||", "if true || !survivesWithFewer ||"),
			killers: by("./shardctrler/internal/planner", "TestTheConfigGroupSurvivesAnyZoneWithThreeVoters"),
		},
		{
			name:   "silent-zone-lets-the-config-group-grow",
			breaks: "one zone does not get the majority of the config group just because other nodes are silent for a short time",
			changes: in("shardctrler/internal/planner/plan_zones.go",
				"if view.keepsReplicas(n.ID) {", "if view.isLive(n.ID) {"),
			killers: by("./shardctrler/internal/planner", "TestTheConfigGroupSurvivesAnyZoneWithThreeVoters"),
		},
		{
			name:    "replaced-replicas-while-many-nodes-are-down",
			breaks:  "if many nodes are down at once, no replicas are replaced",
			changes: in("shardctrler/internal/topology/absences.go", "return down > max(1, all/3)", "return down > all"),
			killers: by(planner, "TestNothingIsReplacedInALargeFailure"),
		},
	}
}
