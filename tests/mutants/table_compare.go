package main

// repairRules is the package with the pure steps of comparisons and repairs.
const repairRules = "./raft/multiraft/internal/repair"

// compareMutants returns bugs in comparing replicas, and in repairing ranges. A patch consists of
// the keys that other replicas send for a damaged range.
func compareMutants() []*mutant {
	sim := killer{pkg: "./tests/sim", test: "TestUnreadable", args: []string{"-seeds", "500"}}
	return []*mutant{
		{
			name:    "unconfirmed-copy-outvotes-third-replica",
			breaks:  "a copy and its source do not outvote a third replica",
			changes: in("raft/multiraft/internal/repair/compare.go", " && !a.isInDoubt(readings)", ""),
			killers: by(repairRules, "TestLimitsOfRepairs"),
		},
		{
			name:    "unconfirmed-copies-outvote-a-learner",
			breaks:  "voters that may have copied from each other do not overwrite a learner while another voter is down",
			changes: in("raft/multiraft/internal/repair/unconfirmed.go", "return b.differsFrom(a)", "return b.IsVoter && b.differsFrom(a)"),
			killers: by(repairRules, "TestFindings"),
		},
		{
			name:    "unconfirmed-copy-confirmed-despite-gap",
			breaks:  "only agreement on all keys confirms a copy",
			changes: in("raft/multiraft/internal/repair/unconfirmed.go", "bytes.Compare(lo, c.upTo) > 0", "false"),
			killers: by(repairRules, "TestOnlyAgreementOnAllKeysConfirms"),
		},
		{
			name:    "unconfirmed-copy-is-never-confirmed",
			breaks:  "a complete pass over the keys confirms a copy",
			changes: in("raft/multiraft/internal/repair/unconfirmed.go", "return hi == nil", "return false"),
			killers: by(repairRules, "TestLimitsOfRepairs"),
		},
		{
			name:    "checkpoint-taken-within-batch",
			breaks:  "a checkpoint is taken only between two batches of applied entries",
			changes: in("raft/multiraft/applyqueue.go", "isCheckpoint || e.Index <= q.stepThrough", "isCheckpoint && false || e.Index <= q.stepThrough"),
			killers: by("./raft/multiraft", "TestHealthyReplicasAreEqualUnderLoad"),
		},
		{
			name:    "compare-lets-half-decide",
			breaks:  "only a majority decides which replica is wrong",
			changes: in("raft/multiraft/internal/repair/compare.go", "equalVoters > voters/2", "equalVoters >= voters/2"),
			killers: by(repairRules, "TestFindings"),
		},
		{
			name:    "compare-learners-vote",
			breaks:  "learners do not count towards the majority of a comparison",
			changes: in("raft/multiraft/internal/repair/compare.go", "b.IsVoter && a.equals(b)", "a.equals(b)"),
			killers: by(repairRules, "TestFindings"),
		},
		{
			name:    "compare-ignores-values",
			breaks:  "a digest covers the values",
			changes: in("raft/multiraft/internal/repair/piece.go", "s.hash.Write(value)", "s.hash.Write(nil)"),
			killers: by(repairRules, "TestCrossCheck"),
		},
		{
			name:    "different-replica-keeps-serving",
			breaks:  "a replica that differs from the majority halts",
			changes: in("raft/multiraft/damage.go", "r.phase == running && r.state.Different()", "false"),
			killers: append(by("./raft/multiraft", "TestADifferentReplicaStaysHaltedAfterARestart"), sim),
		},
		{
			name:    "different-mark-set-after-repair",
			breaks:  "a comparison that began before a repair does not mark the repaired replica as different",
			changes: in("raft/multiraft/snapshots.go", "r.worker.h.views.dropReplica(r.key)", ""),
			killers: by("./raft/multiraft", "TestALateVerdictIsIgnored"),
		},
		{
			name:    "repair-without-comparing-the-leader",
			breaks:  "a witness confirms the snapshot that repairs a follower",
			changes: in("raft/multiraft/witness.go", "!r.state.CanBeMarked()", "true"),
			killers: append(by("./raft/multiraft", "TestAWrongLeaderDoesNotOverwriteAGoodRecord"), sim),
		},
		{
			name:    "compare-at-different-indexes",
			breaks:  "replicas are compared at one index",
			changes: in("raft/multiraft/checkpoints.go", "return readPiece(ctx, r.state, kept.view, req,", "now, _ := r.state.View(); return readPiece(ctx, r.state, now, req,"),
			killers: []killer{sim},
		},
		{
			name:    "catch-up-without-comparing-the-leader",
			breaks:  "a witness also confirms the snapshot for a lagging follower",
			changes: in("raft/multiraft/witness.go", "!r.state.CanBeMarked()", "!req.forRepair"),
			killers: by("./raft/multiraft", "TestAWrongLeaderSendsNoSnapshotToALaggingFollower"),
		},
		{
			name:    "snapshot-ignores-its-digests",
			breaks:  "a snapshot ends only if its records have the digests of its witnesses",
			changes: in("raft/multiraft/internal/repair/witness.go", "c.sum.Digest() != t.Digest", "false"),
			killers: by("./raft/multiraft", "TestAWrongReplicaIsRepairedAndNotCopied"),
		},
		{
			name:    "snapshot-ends-without-its-witness",
			breaks:  "the end mark of a snapshot needs the word of a witness too",
			changes: in("raft/statestore/snapshot.go", "admit(nil, nil); s.ended", "true, nil; s.ended"),
			killers: by("./raft/statestore", "TestASnapshotEncodesOnlyWhatIsAdmitted"),
		},
		{
			name:    "snapshot-may-lack-its-last-records",
			breaks:  "a snapshot does not end while its witness has further records",
			changes: in("raft/multiraft/internal/repair/witness.go", "case isOpen, t.IsLast && key != nil:", "case t.IsLast && key != nil:"),
			killers: by(repairRules, "TestAStreamEndsOnlyIfItsWitnessesAgree"),
		},
		{
			name:    "confirmed-snapshot-has-gaps",
			breaks:  "a snapshot is confirmed only if witnesses have read all of it",
			changes: in("raft/multiraft/internal/repair/witness.go", "case s.mustConfirm:", "case false:"),
			killers: by(repairRules, "TestAStreamEndsOnlyIfItsWitnessesAgree"),
		},
		{
			name:    "marked-witness-confirms-snapshot",
			breaks:  "a replica with an unconfirmed copy confirms no snapshot",
			changes: in("raft/multiraft/internal/repair/witness.go", "piece.Unconfirmed && s.mustConfirm", "false"),
			killers: by(repairRules, "TestLimitsOfRepairs"),
		},
		{
			name:    "unconfirmed-snapshot-ignores-receiver",
			breaks:  "all replicas are compared before an unconfirmed snapshot",
			changes: in("raft/multiraft/internal/repair/snapshot.go", "if o.comparesAll {", "if true {"),
			killers: by(repairRules, "TestLimitsOfRepairs"),
		},
		{
			name:    "unconfirmed-snapshot-is-not-checked",
			breaks:  "witnesses check an unconfirmed snapshot as far as they can",
			changes: in("raft/multiraft/internal/repair/snapshot.go", "if o.lacksCheckpoint {", "if true {"),
			killers: by("./raft/multiraft", "TestAnUnconfirmedSnapshotIsCheckedAsFarAsPossible"),
		},
		{
			name:    "snapshot-waits-after-settled-dispute",
			breaks:  "a snapshot follows at once when an operator has settled a dispute",
			changes: in("raft/multiraft/compare.go", "c.Replicas[i].Finding == Equal {", "false {"),
			killers: by("./raft/multiraft", "TestAnOperatorDecidesADispute"),
		},
		{
			name:    "patch-confirmed-only-up-to-damage",
			breaks:  "a damaged replica also confirms the records that follow its own damaged range",
			changes: in("raft/multiraft/internal/repair/crosscheck.go", "!IsStrictlyInside(skipped.Hi, c.keys)", "true"),
			killers: by(repairRules, "TestCrossCheck"),
		},
		{
			name:    "patch-while-replica-applies-entries",
			breaks:  "a replica applies no entries while it is being patched",
			changes: in("raft/multiraft/applyqueue.go", " && q.heldIndex == 0", ""),
			killers: append(by("./raft/multiraft", "TestDamageOnEveryReplicaIsPatchedUnderLoad"), sim),
		},
		{
			name:    "patch-takes-disputed-piece",
			breaks:  "a patch includes no piece about which replicas disagree",
			changes: in("raft/multiraft/internal/repair/crosscheck.go", "ownPiece.Digest != DigestOf(c.records[:n])", "false"),
			killers: by(repairRules, "TestCrossCheck"),
		},
		{
			name:    "patch-ends-early",
			breaks:  "a patch continues after a piece that stops at damage",
			changes: in("raft/multiraft/internal/repair/piece.go", "bytes.Equal(p.Next, keys.Hi)", "p.Status == PieceUnreadable"),
			killers: by(repairRules, "TestAPatchContinuesAfterDamageAtItsSource"),
		},
		{
			name:    "lost-range-declared-while-replica-is-down",
			breaks:  "a range counts as lost only if all replicas have responded",
			changes: in("raft/multiraft/internal/repair/patch.go", "case errors.Is(source.Err, ErrHalted):", "case source.Err != nil:"),
			killers: by(repairRules, "TestPatches"),
		},
		{
			name:    "halted-replica-stays-at-start-of-batch",
			breaks:  "a replica applies all entries before the one that fails, and only then halts",
			changes: in("raft/multiraft/applyqueue.go", " || e.Index <= q.stepThrough", ""),
			killers: by("./raft/multiraft", "TestReplicasThatHaltAtOneEntryRepairEachOther"),
		},
		{
			name:    "gap-ends-patch",
			breaks:  "a patch continues after records that no replica can read",
			changes: in("raft/multiraft/internal/repair/patch.go", "case IsStrictlyInside(piece.Resume, s.gap.keys):", "case false:"),
			killers: by(repairRules, "TestRecordsBesideAGapArePatched"),
		},
		{
			name:    "gap-undoes-patch",
			breaks:  "a patch keeps the records before a gap",
			changes: in("raft/multiraft/internal/repair/patch.go", "!bytes.Equal(e.keys.Lo, keys.Lo)", "false"),
			killers: by(repairRules, "TestRecordsBesideAGapArePatched"),
		},
		{
			name:    "gap-in-patch-deletes-records",
			breaks:  "a patch does not delete records that only halted replicas have",
			changes: in("raft/multiraft/patcher.go", "return repair.Piece{}, search.Gap()", "return repair.Piece{}, nil"),
			killers: by("./raft/multiraft", "TestReplicasThatHaltApartKeepTheirRecords"),
		},
		{
			name:    "cut-log-forgets-membership",
			breaks:  "a log keeps the membership when it is cut",
			changes: in("raft/multiraft/trimmer.go", "c.through, membership)", "c.through, raft.Membership{})"),
			killers: by("./raft/multiraft", "TestOneAppliedRecordIsEnough"),
		},
		{
			name:    "recordless-replica-forgets-recovery",
			breaks:  "a replica that has lost the record with its applied index still remembers that its group was recovered",
			changes: in("raft/multiraft/internal/repair/start.go", "log.Mark.Membership", "firstMembership"),
			killers: by(repairRules, "TestLimitsOfRepairs"),
		},
		{
			name:    "patch-does-not-wait-for-absent-witness",
			breaks:  "a patch waits for an absent replica that could confirm it",
			changes: in("raft/multiraft/internal/repair/patch.go", "c.patch.WaitsForWitness", "false"),
			killers: by(repairRules, "TestLimitsOfRepairs"),
		},
		{
			name:    "snapshot-does-not-wait-for-absent-witness",
			breaks:  "a snapshot waits for an absent replica that could confirm it",
			changes: in("raft/multiraft/internal/repair/snapshot.go", "o.waitsForAbsent(e.Since)", "false"),
			killers: by(repairRules, "TestLimitsOfRepairs"),
		},
		{
			name:    "patch-ignores-receiver",
			breaks:  "an unconfirmed patch must agree with what its receiver can read",
			changes: in("raft/multiraft/internal/repair/patch.go", "return c.patch.Receiver", "return c.supplier"),
			killers: by(repairRules, "TestLimitsOfRepairs"),
		},
		{
			name:    "snapshot-ignores-receiver",
			breaks:  "an unconfirmed snapshot must agree with what damaged replicas can read",
			changes: in("raft/multiraft/compare.go", "a.Contradicted = reference", "a.Contradicted = nil"),
			killers: by("./raft/multiraft", "TestAReceiverContradictsAnUnconfirmedCopy"),
		},
		{
			name:    "trust-in-a-replica-does-not-decide-dispute",
			breaks:  "the replica that an operator trusts wins a dispute",
			changes: in("raft/multiraft/internal/repair/compare.go", " || a.winsDisputes()", ""),
			killers: by(repairRules, "TestFindings"),
		},
		{
			name:    "trust-goes-to-damaged-replica",
			breaks:  "a damaged replica wins no dispute",
			changes: in("raft/multiraft/internal/repair/compare.go", " && !a.Piece.Damaged", ""),
			killers: by(repairRules, "TestFindings"),
		},
	}
}

// wrongCopyMutants returns bugs in the handling of a replica that is damaged, or whose data differs from that of the
// others. They let its data spread, or make more requests fail than necessary.
func wrongCopyMutants() []*mutant {
	const compare, source = "shardkv/move_compare.go", "shardkv/move_source.go"
	return []*mutant{
		{
			name:    "copy-from-unconfirmed-leader",
			breaks:  "a move copies only from a replica that a majority has confirmed",
			changes: in(compare, "if !known || isClientWaiting ||", "if !known || isClientWaiting || !handedOff ||"),
			killers: by("./tests/virtual", "TestAMoveFromAWrongLeaderBringsTheRightValue"),
		},
		{
			name:    "differing-shard-served",
			breaks:  "a moved shard that differs from its old copies is not served",
			changes: in("shardkv/internal/machine/move_import.go", "setQuarantined(m, sh, true)", "setQuarantined(m, sh, false)"),
			killers: by("./tests/virtual", "TestAShardThatDiffersIsRefused"),
		},
		{
			name:    "quarantine-begun-again",
			breaks:  "a repeated entry does not undo an operator's decision",
			changes: in("shardkv/internal/machine/move_import.go", "protocol.Level9 && !sh.importState.Unequal", "protocol.Level9"),
			killers: by("./shardkv/internal/machine", "TestAQuarantineEndsForGood"),
		},
		{
			name:    "quarantine-loaded-by-mirror",
			breaks:  "a watch waits with the keys of a shard in quarantine",
			changes: in("shardkv/internal/watches/keys.go", "if history.Quarantined {", "if false {"),
			killers: by("./tests/virtual", "TestAMirrorOutlastsAQuarantine"),
		},
		{
			name:    "quarantine-ends-waiters",
			breaks:  "whatever outlasts an outage also outlasts a quarantine",
			changes: in("client/failure.go", "if f.Quarantined {", "if false {"),
			killers: by("./tests/virtual", "TestWaitersOutlastAQuarantine"),
		},
		{
			name:    "copy-from-disputed-replica",
			breaks:  "no replica counts as confirmed while the replicas disagree",
			changes: in(compare, "return errReplicasDiffer", "return nil"),
			killers: by("./shardkv", "TestNothingIsCopiedFromAnUnconfirmedLeader"),
		},
		{
			name:    "copy-compared-only-in-part",
			breaks:  "a move compares all of a large shard",
			changes: in(compare, "agreement.Confirm(keys, comparison.Next)", "agreement.Confirm(keys, nil)"),
			killers: by("./shardkv", "TestAMoveComparesBeforeAndAfterItsPause"),
		},
		{
			name:    "copy-deleted-without-majority",
			breaks:  "the old copies of a moved shard are deleted only if a majority of them agrees",
			changes: in(source, "p.whenConfirmed(p.deleteIfDigestMatches)", "p.runSlow(p.deleteIfDigestMatches)"),
			killers: by("./shardkv", "TestOldCopiesStayWithoutAMajority"),
		},
		{
			name:    "copy-deleted-despite-wrong-digest",
			breaks:  "old copies are deleted only if they have the digest of the hand-off",
			changes: in(source, "case digest != moves.DigestOf(p.GetServed()):", "case digest.Bytes() == 1:"),
			killers: by("./shardkv", "TestOldCopiesStayIfTheMajorityHasOtherData"),
		},
		{
			name:    "copy-confirmed-for-ever",
			breaks:  "the source compares its replicas again after the target has found a difference",
			changes: in("shardkv/internal/moves/agreement.go", "round: round}", "round: 0}"),
			killers: by("./shardkv", "TestBothGroupsCompareAgainIfTheirLeadersDiffer"),
		},
		{
			name:    "copy-awaited-during-move-pause",
			breaks:  "a source that cannot supply a second copy takes the shard back",
			changes: in("shardkv/internal/moves/mismatch.go", "v.phase = refusing", `v.onNoMajority(now, "")`),
			killers: by("./shardkv", "TestASecondCopyNeedsASecondComparison"),
		},
		{
			name:    "copy-served-by-halted-replica",
			breaks:  "a halted replica serves nothing",
			changes: in("shardkv/groups.go", ".machine.halted()", ".machine.restoreFailed.Load()"),
			killers: by("./shardkv", "TestAHaltedReplicaServesNothing"),
		},
		{
			name:    "copy-write-to-lost-key-halts-group",
			breaks:  "a write to a lost key does not halt its group",
			changes: in("shardkv/damage.go", "return statestore.IsDamage(err)", "return statestore.IsDamage(err) && false"),
			killers: by("./tests/virtual", "TestOnlyKeysWithoutAGoodCopyFail"),
		},
		{
			name:    "copy-of-wrong-map-is-kept",
			breaks:  "a node replaces a shard map that came from a damaged replica of the config group",
			changes: in("shardctrler/maptrust.go", "s.current.Store(m)\n", "s.current.Store(shardmap.Merge(s.Current(), m))\n"),
			killers: by("./shardctrler", "TestADistrustedMapIsReplaced"),
		},
	}
}
