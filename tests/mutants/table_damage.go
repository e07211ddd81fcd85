package main

// damageMutants returns bugs in the handling of unreadable data.
func damageMutants() []*mutant {
	return []*mutant{
		{
			name:    "damage-forgotten-by-iterator",
			breaks:  "an iterator reports an error whenever it fails to move to another key",
			changes: in("raft/statestore/iter.go", "i.err = i.raw.Error()", "i.err = nil"),
			killers: by("./raft/statestore", "TestDamageIsNotForgottenByAReader"),
		},
		{
			name:    "damage-ignored-by-batch-commit",
			breaks:  "a batch with a failed read is not committed",
			changes: in("raft/statestore/batch.go", "b.recordError(err)", "b.recordError(nil)"),
			killers: by("./raft/statestore", "TestDamageIsNotForgottenByAReader"),
		},
		{
			name:    "damage-forgotten-by-restart",
			breaks:  "a replica that is marked as damaged is still marked after a restart",
			changes: in("raft/statestore/pebble_damage.go", "c.marks.load(names, markName)", ""),
			killers: by("./raft/statestore", "TestADamageMarkIsClearedWhenTheDamageIsGone"),
		},
		{
			name:    "damage-repaired-by-older-state",
			breaks:  "a repair never moves a state backwards",
			changes: in("raft/damage.go", "index == r.delivery.handedOut && r.damage", "r.damage"),
			killers: by("./raft/multiraft", "TestAnOfferStopsADamagedFollowerForAWhile"),
		},
		{
			name:    "damage-in-idle-group-not-repaired",
			breaks:  "an idle group repairs its replicas",
			changes: in("raft/damage.go", "index == r.delivery.handedOut &&", "false &&"),
			killers: by("./raft/multiraft", "TestAnIdleGroupRepairsDamage"),
		},
		{
			name:    "damage-follower-applies-past-offered-snapshot",
			breaks:  "a damaged follower waits for the snapshot that it was offered",
			changes: in("raft/multiraft/snapshots.go", "r.holdForRepair()", ""),
			killers: by("./raft/multiraft", "TestAnOfferStopsADamagedFollowerForAWhile"),
		},
		{
			name:    "damage-does-not-end-leadership",
			breaks:  "a damaged leader transfers its leadership",
			changes: in("raft/multiraft/damage.go", "_ = r.transfer(to)", "_ = to"),
			killers: []killer{{pkg: "./tests/sim", test: "TestUnreadable", args: []string{"-seeds", "500"}}},
		},
		{
			name:    "damage-not-reported",
			breaks:  "a damaged follower tells its leader",
			changes: in("raft/damage.go", "reply.Damage = r.damage", "reply.Damage = Whole"),
			killers: []killer{{pkg: "./tests/sim", test: "TestUnreadable", args: []string{"-seeds", "500"}}},
		},
		{
			name:    "damage-halts-replica-even-after-repair",
			breaks:  "a repaired replica resumes applying entries",
			changes: in("raft/multiraft/applyqueue.go", "q.halted = false", ""),
			killers: []killer{{pkg: "./tests/sim", test: "TestUnreadable", args: []string{"-seeds", "500"}}},
		},
		{
			name:    "damage-last-undamaged-voter-removed",
			breaks:  "the last undamaged voter stays in its group",
			changes: in("raft/multiraft/internal/repair/group.go", "len(voters) > 0 &&", "false &&"),
			killers: by(repairRules, "TestAHealthyVoterRemains"),
		},
		{
			name:    "damage-log-unbounded",
			breaks:  "the log of a halted replica has a limit",
			changes: in("raft/multiraft/damage.go", "&& r.repair.logFull.Load()", "&& false"),
			killers: by("./raft/multiraft", "TestAHaltedReplicaVotesAndAcknowledges"),
		},
		{
			name:    "damage-unrestored-replica-serves",
			breaks:  "a replica whose state machine could not be restored serves nothing",
			changes: in("shardkv/machine.go", "m.restoreFailed.Store(true)", ""),
			killers: by("./shardkv", "TestAReplicaThatCannotBeRestoredIsHidden"),
		},
		{
			name:    "loss-half-value-stays",
			breaks:  "a recovery deletes a value that loses a page",
			changes: in("shardkv/broken.go", "return loss.Dependents, nil", "return nil, nil"),
			killers: by("./cmd/flotilla", "TestARecoveryDeletesAValueThatLosesAPage"),
		},
		{
			name:    "loss-pages-stay",
			breaks:  "a recovery deletes the pages of a lost key",
			changes: in("shardkv/internal/integrity/assess.go", "case a.isLost(owner):", "case false:"),
			killers: by("./cmd/flotilla", "TestARecoveryDeletesThePagesOfALostKey"),
		},
		{
			name:    "loss-archive-continues",
			breaks:  "an archive copies a group again after a recovery has deleted keys",
			changes: in("shardkv/backup.go", " || g.machine.isBeforeLoss(q.GetAfter(), q.GetTerm())", ""),
			killers: by("./cmd/flotilla", "TestFollowersLearnOfARecovery"),
		},
		{
			name:    "loss-watch-continues",
			breaks:  "a watch starts over after a recovery has deleted keys",
			changes: in("shardkv/internal/machine/loss.go", "record.Writes++", ""),
			killers: by("./shardkv/internal/machine", "TestALossSkipsAVersion"),
		},
		{
			name:    "loss-old-basis-trusted",
			breaks:  "a batch that has read a key before a recovery deleted it has no effect",
			changes: in("shardkv/internal/machine/restore.go", "m.lastWrites.lastUnknownChange++", ""),
			killers: by("./shardkv/internal/machine", "TestABatchFromBeforeALossIsCompared"),
		},
		{
			name:    "loss-backlog-skips-compares",
			breaks:  "an entry that a lost leader has proposed brings back no part of a deleted value",
			changes: in("shardkv/internal/machine/last_writes.go", " && !m.loss.isInBacklog(entry)", ""),
			killers: by("./shardkv/internal/machine", "TestTheBacklogBringsBackNoLostValue"),
		},
		{
			name:    "loss-verify-blind",
			breaks:  "verify names the values that lack a page",
			changes: in("node/internal/damagecheck/checker.go", "response.BrokenKeys = names", "_ = names"),
			killers: by("./cmd/flotilla", "TestBrokenValuesAreNamedAndCanBeDeleted"),
		},
		{
			name:    "loss-backup-blind",
			breaks:  "backup create names the values that lack a page",
			changes: in("internal/backup/copy.go", "c.copied.brokenKeys = brokenKeys", "_ = brokenKeys"),
			killers: by("./cmd/flotilla", "TestBrokenValuesAreNamedAndCanBeDeleted"),
		},
		{
			name:    "loss-keep-ignores-status",
			breaks:  "backup create --keep deletes nothing while the status reports a value that lacks a page",
			changes: in("internal/backup/backupjob/create.go", "b.Retention > 0 && !b.mustKeepAll", "b.Retention > 0"),
			killers: by("./cmd/flotilla", "TestKeepDeletesNothingAfterSayingSo"),
		},
		{
			name:    "loss-read-retries",
			breaks:  "a read that needs a lost page fails at once",
			changes: in("shardkv/internal/reads/program.go", "case space.Torn() && ", "case false && "),
			killers: by("./cmd/flotilla", "TestBrokenValuesAreNamedAndCanBeDeleted"),
		},
		{
			name:    "loss-cross-group-retries",
			breaks:  "a command on several groups that needs a lost page gets the reason",
			changes: in("shardkv/internal/batches/batch.go", "case !x.batch.MixesSnapshots && !x.readLocally:", "case false:"),
			killers: by("./cmd/flotilla", "TestBrokenValuesAreNamedAndCanBeDeleted"),
		},
		{
			name:    "loss-etcd-watch-silent",
			breaks:  "a watch of a virtual etcd ends if it needs a lost page",
			changes: in("internal/etcd/etcdport/deliver.go", "status.Code(state.err) == codes.DataLoss", "false"),
			killers: by("./cmd/flotilla", "TestAnEtcdWatchEndsAtALostPage"),
		},
		{
			name:    "loss-backup-silent",
			breaks:  "a backup says that it cannot read a group",
			changes: in("internal/backup/cluster.go", "damagedCount++", ""),
			killers: by("./cmd/flotilla", "TestBackgroundWorkSaysWhatItCannotRead"),
		},
		{
			name:    "loss-cleanup-halts",
			breaks:  "deleting a value with an unreadable page does not halt its group",
			changes: in("shardkv/damage.go", "if u.hasUnreadablePage(shard, shardState.incarnation, key) {", "if false {"),
			killers: by("./cmd/flotilla", "TestAValueWithAnUnreadablePageIsNotDeleted"),
		},
		{
			name:    "old-state-deleted-without-a-witness",
			breaks:  "a state that was set aside stays until its copies are confirmed",
			changes: in("raft/multiraft/internal/repair/unconfirmed.go", "!s.IsWitnessed &&", "false &&"),
			killers: by(repairRules, "TestASnapshotMarksItsReceiver"),
		},
		{
			name:    "follower-ignores-a-recovery",
			breaks:  "a follower writes the keys again that a recovery of the standby has deleted",
			changes: in("internal/backup/standby/damage.go", "s.dirtySlices[i] = true", "_ = i"),
			killers: by("./cmd/flotilla", "TestATakeOverWaitsForAStandbyWithAnUnreadableKey"),
		},
		{
			name:    "take-over-ignores-damage",
			breaks:  "a planned take-over waits while the standby has unreadable keys",
			changes: in("internal/backup/standby/damage.go", "if lossless {", "if false {"),
			killers: by("./cmd/flotilla", "TestATakeOverWaitsForAStandbyWithAnUnreadableKey"),
		},
	}
}

// blockMutants returns bugs in the handling of damaged tables.
func blockMutants() []*mutant {
	return []*mutant{
		{
			name:    "block-hole-read-as-missing-key",
			breaks:  "reading a key that may have been in a hole (a range lost to damage) returns an error",
			changes: in("raft/statestore/pebble_read.go", "if holes.Contains(key) {", "if false {"),
			killers: by("./raft/statestore", "TestANeighbourKeepsWhatIsReadable"),
		},
		{
			name:    "block-hole-skipped-by-scan",
			breaks:  "a scan does not skip over a hole",
			changes: in("raft/statestore/pebble_read.go", "g.err = errHole", "g.err = nil"),
			killers: by("./raft/statestore", "TestANeighbourKeepsWhatIsReadable"),
		},
		{
			name:    "block-hole-forgotten",
			breaks:  "holes survive a restart",
			changes: in("raft/statestore/pebble_damagemap.go", "range stored.Holes {", "range stored.Holes[:0] {"),
			killers: by("./raft/statestore", "TestANeighbourKeepsWhatIsReadable"),
		},
		{
			name:    "block-hole-list-ignored",
			breaks:  "a damaged list of holes is not mistaken for an empty one",
			changes: in("raft/statestore/pebble_damagemap.go", "m.holes.With(spanOf(id))", "m.holes.Without(spanOf(id))"),
			killers: by("./raft/statestore", "TestHolesSurviveTheDamageOfTheirList"),
		},
		{
			name:    "block-excise-unchecked",
			breaks:  "a range that is cut out of a table (excised) begins and ends in readable blocks",
			changes: in("raft/statestore/internal/pebblefiles/cuts.go", "if !keepsLeft && !keepsRight {", "if true {"),
			killers: by("./raft/statestore", "TestASalvageBeyondItsLimitKeepsTheAppliedRecord"),
		},
		{
			name:    "block-excise-ignores-unreadable-edge",
			breaks:  "a range is not cut out of a table if the block at its edge is unreadable",
			changes: in("raft/statestore/internal/pebblefiles/events.go", "calledBy(exciseReadsLeft)", "false"),
			killers: by("./raft/statestore", "TestAnExciseBesideDamageLosesNothing"),
		},
		{
			name:    "block-split-unchecked",
			breaks:  "bulk data splits a table only between readable blocks",
			changes: in("raft/statestore/internal/pebblefiles/cuts.go", "storedKeys.SeekLTWithLimit(firstKey, firstKey)", ""),
			killers: by("./raft/statestore", "TestBulkDataBesideDamage"),
		},
		{
			name:    "block-nothing-salvaged",
			breaks:  "cutting out damage keeps the records that are readable",
			changes: in("raft/statestore/pebble_salvage.go", "keys = s.storedKeys(part, tables)", "keys = s.storedKeys(part, nil)"),
			killers: by("./raft/statestore", "TestANeighbourKeepsWhatIsReadable"),
		},
		{
			name:    "block-files-not-kept",
			breaks:  "the files of a hole are kept until it is repaired",
			changes: in("raft/statestore/pebble_salvage.go", "s.damage.keepFiles(tables)", ""),
			killers: by("./raft/statestore", "TestANeighbourKeepsWhatIsReadable"),
		},
		{
			name:    "block-salvage-overtaken-by-write",
			breaks:  "nothing is written between saving the readable records of a range and cutting the range out",
			changes: in("raft/statestore/pebble_replace.go", "\tx.buffers.writes.Lock()\n\tdefer x.buffers.writes.Unlock()\n", ""),
			killers: by("./raft/statestore", "TestASalvageLosesNoConcurrentCommit"),
		},
		{
			name:    "block-patch-before-applied-index-is-durable",
			breaks:  "the applied index is durable before a patch (keys from other replicas) is written",
			changes: in("raft/statestore/pebble_replace.go", "e.flush(), e.life.ClosedErr()", "e.life.ClosedErr()"),
			killers: by("./raft/statestore", "TestPatchReplacesARange"),
		},
		{
			name:    "block-patch-clears-mark-of-difference",
			breaks:  "a patch does not clear the mark that a replica differs from the others",
			changes: in("raft/statestore/pebble_damage.go", "c.differentMarks.has(id) || c.unreadable()", "c.unreadable()"),
			killers: by("./raft/statestore", "TestPatchKeepsTheMarkOfADifferentReplica"),
		},
		{
			name:    "block-damage-never-cut-out",
			breaks:  "damage is cut out before it blocks all writes",
			changes: in("raft/statestore/pebble_reports.go", "return r.cutFile(file)", "return nil"),
			killers: by("./raft/statestore", "TestUnrepairedDamageDoesNotBlockWrites"),
		},
		{
			name:    "block-old-manifest-opened",
			breaks:  "a missing table is not accepted if the manifest may be outdated",
			changes: in("raft/statestore/internal/pebblefiles/open.go", "len(missingFiles) > 0 &&", "false &&"),
			killers: by("./raft/statestore", "TestOpenRefusesTablesThatDoNotMatchTheManifest"),
		},
		{
			name:    "block-repair-fills-disk",
			breaks:  "a repair does not use the disk's reserve",
			changes: in("raft/statestore/pebble_install.go", "files.checksSpace = true", ""),
			killers: by("./raft/statestore", "TestARepairLeavesTheReserveOfTheDisk"),
		},
		{
			name:    "block-unreadable-applied-record-treated-as-empty",
			breaks:  "a replica halts if the record with its applied index is unreadable",
			changes: in("raft/multiraft/lifecycle.go", "cmp.Or(appliedErr, ", "cmp.Or("),
			killers: by("./raft/multiraft", "TestAReplicaThatKnowsNoMembersDoesNotVote"),
		},
		{
			name:    "block-repair-does-not-restore-membership",
			breaks:  "a repair restores the membership that a replica has lost",
			changes: in("raft/snapshot.go", "r.memberships.initFromSnapshot(s)", ""),
			killers: by("./raft/multiraft", "TestAReplicaThatKnowsNoMembersDoesNotVote"),
		},
	}
}

// fileMutants returns bugs in the checks and repairs of files, and in plans for damaged replicas.
func fileMutants() []*mutant {
	const planner = "shardctrler/internal/planner"
	return []*mutant{
		{
			name:    "rescue-drops-unapplied-entries",
			breaks:  "a damaged part of a log is dropped only if its entries are applied and the state is durable",
			changes: in("raft/logstore/rescue.go", "start.index > r.applied[item.g.id]", "false"),
			killers: by("./raft/logstore", "TestScrubDropsOnlyAppliedEntries"),
		},
		{
			name:    "reused-segment-counts-as-damaged",
			breaks:  "a file that the log has reused during a check raises no alarm",
			changes: in("raft/logstore/scrub.go", " && w.segment.header == w.header", ""),
			killers: by("./raft/logstore", "TestScrubIgnoresReusedFiles"),
		},
		{
			name:    "free-segment-cuts-the-log",
			breaks:  "damage in a segment without needed entries loses nothing",
			changes: in("raft/logstore/replay.go", "if endedEarly && (err == nil ||", "if false && (err == nil ||"),
			killers: by("./raft/logstore", "TestDamageInAFreeSegmentDoesNotCutTheLog"),
		},
		{
			name:    "log-skips-damaged-unapplied-entries",
			breaks:  "a starting node skips damaged entries only if they were applied",
			changes: in("raft/logstore/gaps.go", "case state.Index < lastMissing:", "case false:"),
			killers: by("./raft/logstore", "TestOpenSkipsOnlyAppliedEntries"),
		},
		{
			name:    "log-alarm-ignored",
			breaks:  "a damaged entry that a read has found is repaired at once",
			changes: in("internal/storage/filecheck/background.go", "!f.Suspect && ", ""),
			killers: by("./node", "TestALeaderMeetsDamageInItsLog"),
		},
		{
			name:    "damage-treated-as-end-of-manifest",
			breaks:  "a store with a damaged manifest does not open with an old state",
			changes: in("raft/statestore/internal/pebblefiles/manifest.go", "damageOffset := endOfChunks(content, 0)", "damageOffset := len(content)"),
			killers: by("./raft/statestore", "TestOpenRefusesDamageWithinTheManifest"),
		},
		{
			name:    "planner-removes-a-needed-replica",
			breaks:  "no replica leaves a damaged group unless an undamaged one stays",
			changes: in(planner+"/plan_replicas.go", "p.risksData(observed, slices.Concat(staying, promoted))", "false"),
			killers: by("./"+planner, "TestNoReplicaLeavesUnlessAWholeOneStays"),
		},
		{
			name:    "planner-lets-a-damaged-replica-lead",
			breaks:  "the planner transfers no leadership to a damaged replica",
			changes: in(planner+"/plan_leaders.go", " && !m.Damaged", ""),
			killers: by("./"+planner, "TestADamagedReplicaIsGivenNoLeadership"),
		},
		{
			name:    "planner-moves-without-an-undamaged-replica",
			breaks:  "no shard begins to move from or to a group without an undamaged replica",
			changes: in(planner+"/queue_moves.go", "q.lacksIntact(r.from) || q.lacksIntact(r.to)", "false"),
			killers: by("./"+planner, "TestNoMoveWithoutAWholeReplica"),
		},
		{
			name:    "silent-voter-counts-as-undamaged",
			breaks:  "a new leader does not assume that a silent voter is undamaged",
			changes: in("raft/multiraft/internal/repair/group.go", " && p.Match > 0 && g.Alive[p.Member.Node]", ""),
			killers: by(repairRules, "TestAHealthyVoterRemains"),
		},
		{
			name:    "verify-counts-unchecked-replica",
			breaks:  "a replica that was not checked does not count as verified",
			changes: in("shardctrler/internal/verifier/schedule.go", "case verdicts(r.result.GetVerdicts()).allEqual():", "case r.result != nil:"),
			killers: by("./shardctrler/internal/verifier", "TestAMissedReplicaIsNotVerifiedAndHidesNothing"),
		},
		{
			name:    "verify-assumes-repair",
			breaks:  "damage counts as repaired only after a check has found it gone",
			changes: in("internal/ops/verify/judge.go", "key.node && v.Kind == flotillav1.ReplicaVerdict_EQUAL", "key.node"),
			killers: by("./internal/ops/verify", "TestOnlyALaterCheckProvesARepair"),
		},
	}
}
