package main

// damageMutants returns bugs in the handling of unreadable data.
func damageMutants() []*mutant {
	return []*mutant{
		{
			name:    "damage-found-again",
			breaks:  "the scrubber skips the parts of a file that a repair has cut out",
			changes: in("raft/statestore/scrub.go", "if t.Virtual {", "if false {"),
			killers: by("./raft/statestore", "TestScrubFindsColdDamageOnce"),
		},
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
			name:    "damage-tolerated-below-level-five",
			breaks:  "below feature level 5, damage stops the store",
			changes: in("raft/statestore/pebble_damage.go", ">= protocol.Level5", ">= protocol.Level4"),
			killers: by("./raft/statestore", "TestDamageThatStopsTheStore"),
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
			changes: in("raft/multiraft/damage.go", "len(voters) > 0 &&", "false &&"),
			killers: by("./raft/multiraft", "TestAHaltedReplicaVotesAndAcknowledges"),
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
			killers: by("./cmd/flotilla", "TestFollowersLearnOfARecovery"),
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
			changes: in("node/checker.go", "response.BrokenKeys = names", "_ = names"),
			killers: by("./cmd/flotilla", "TestBrokenValuesAreNamedAndCanBeDeleted"),
		},
		{
			name:    "loss-backup-blind",
			breaks:  "backup create names the values that lack a page",
			changes: in("internal/ops/backup/copy.go", "c.copied.brokenKeys = brokenKeys", "_ = brokenKeys"),
			killers: by("./cmd/flotilla", "TestBrokenValuesAreNamedAndCanBeDeleted"),
		},
		{
			name:    "loss-read-retries",
			breaks:  "a read that needs a lost page fails at once",
			changes: in("shardkv/program_read.go", "case env.Space.Torn() && ", "case false && "),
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
			changes: in("internal/etcd/door/deliver.go", "status.Code(state.err) == codes.DataLoss", "false"),
			killers: by("./cmd/flotilla", "TestAnEtcdWatchEndsAtALostPage"),
		},
		{
			name:    "loss-postponed-forever",
			breaks:  "a read is postponed only a few times",
			changes: in("shardkv/internal/leader/reads.go", "r.postponements++", ""),
			killers: by("./shardkv/internal/leader", "TestAReadIsNotPostponedForever"),
		},
		{
			name:    "loss-backup-silent",
			breaks:  "a backup says that it cannot read a group",
			changes: in("internal/ops/backup/cluster.go", "damagedCount++", ""),
			killers: by("./cmd/flotilla", "TestBackgroundWorkSaysWhatItCannotRead"),
		},
		{
			name:    "loss-cleanup-halts",
			breaks:  "deleting a value with an unreadable page does not halt its group",
			changes: in("shardkv/damage.go", "if u.hasUnreadablePage(shard, shardState.incarnation, key) {", "if false {"),
			killers: by("./cmd/flotilla", "TestAValueWithAnUnreadablePageIsNotDeleted"),
		},
		{
			name:    "loss-filter-scan-halts",
			breaks:  "the scan for keys with pages does not halt a damaged replica",
			changes: in("shardkv/internal/machine/paged_keys.go", "if x.machine.replica.Damaged() {", "if false {"),
			killers: by("./shardkv/internal/machine", "TestAnUnreadablePageStopsNoOtherWrite"),
		},
		{
			name:    "loss-digest-scan-spins",
			breaks:  "a digest scan is not repeated while the shard is unreadable",
			changes: in("shardkv/internal/machine/export_digest.go", " && !HasUnreadableKeys(m.replica, sh.ID)", ""),
			killers: by("./shardkv/internal/machine", "TestADigestScanWaitsForTheRepair"),
		},
	}
}
