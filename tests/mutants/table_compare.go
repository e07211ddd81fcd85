package main

// compareMutants returns bugs in comparing replicas, and in repairing ranges. A patch consists of
// the keys that other replicas send for a damaged range.
func compareMutants() []*mutant {
	sim := killer{pkg: "./tests/sim", test: "TestUnreadable", args: []string{"-seeds", "500"}}
	return []*mutant{
		{
			name:    "unconfirmed-copy-outvotes-third-replica",
			breaks:  "a copy and its source do not outvote a third replica",
			changes: in("raft/multiraft/compare.go", " && !a.isInDoubt(readings)", ""),
			killers: by("./raft/multiraft", "TestAnUnconfirmedCopyOutvotesNobody"),
		},
		{
			name:    "unconfirmed-copy-confirmed-despite-gap",
			breaks:  "only agreement on all keys confirms a copy",
			changes: in("raft/multiraft/unconfirmed.go", "bytes.Compare(lo, c.upTo) > 0", "false"),
			killers: by("./raft/multiraft", "TestAnUnconfirmedCopyOutvotesNobody"),
		},
		{
			name:    "unconfirmed-copy-is-never-confirmed",
			breaks:  "a complete pass over the keys confirms a copy",
			changes: in("raft/multiraft/unconfirmed.go", "return hi == nil", "return false"),
			killers: by("./raft/multiraft", "TestACopyIsConfirmedByTheNextPass"),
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
			changes: in("raft/multiraft/compare.go", "equalVoters > voters/2", "equalVoters >= voters/2"),
			killers: append(by("./raft/multiraft", "TestWithoutAMajorityNothingIsRepaired"), sim),
		},
		{
			name:    "compare-learners-vote",
			breaks:  "learners do not count towards the majority of a comparison",
			changes: in("raft/multiraft/compare.go", "b.isVoter && a.equals(b)", "a.equals(b)"),
			killers: by("./raft/multiraft", "TestLearnersDoNotOutvoteVoters"),
		},
		{
			name:    "compare-ignores-values",
			breaks:  "a digest covers the values",
			changes: in("raft/multiraft/checkpoints.go", "s.hash.Write(value)", "s.hash.Write(nil)"),
			killers: by("./raft/multiraft", "TestADifferentReplicaIsRepaired"),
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
			breaks:  "a leader compares its state before it repairs a follower",
			changes: in("raft/multiraft/snapshots.go", "req.r.mayOverwrite(s.ctx, req)", "true, true"),
			killers: append(by("./raft/multiraft", "TestAWrongLeaderDoesNotOverwriteAGoodRecord"), sim),
		},
		{
			name:    "compare-at-different-indexes",
			breaks:  "replicas are compared at one index",
			changes: in("raft/multiraft/checkpoints.go", "return r.readPiece(ctx, kept.view, req)", "now, _ := r.state.View(); return r.readPiece(ctx, now, req)"),
			killers: []killer{sim},
		},
		{
			name:    "catch-up-without-comparing-the-leader",
			breaks:  "a leader also compares its state before it sends a snapshot to a lagging follower",
			changes: in("raft/multiraft/witness.go", "!r.state.CanBeMarked()", "!request.forRepair"),
			killers: by("./raft/multiraft", "TestAWrongLeaderSendsNoSnapshotToALaggingFollower"),
		},
		{
			name:    "patch-confirmed-only-up-to-damage",
			breaks:  "a damaged replica also confirms the records that follow its own damaged range",
			changes: in("raft/multiraft/confirm.go", "!isStrictlyInside(skipped.Hi, keys)", "skipCount > 0"),
			killers: by("./raft/multiraft", "TestAPartlyDamagedReplicaContradictsAPatch"),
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
			changes: in("raft/multiraft/confirm.go", "ownPiece.Digest != digestOf(records[:n])", "false"),
			killers: append(by("./raft/multiraft", "TestAPatchDoesNotSpreadAWrongRecord"), sim),
		},
		{
			name:    "patch-ends-early",
			breaks:  "a patch continues after a piece that stops at damage",
			changes: in("raft/multiraft/patchranges.go", "bytes.Equal(piece.Next, keys.Hi)", "piece.Status == transport.PieceUnreadable"),
			killers: append(by("./raft/multiraft", "TestAPatchContinuesAfterDamageAtItsSource"), sim),
		},
		{
			name:    "lost-range-declared-while-replica-is-down",
			breaks:  "a range counts as lost only if all replicas have responded",
			changes: in("raft/multiraft/patchranges.go", "case errors.Is(err, errHalted):", "case errors.Is(err, errHalted), errors.Is(err, errNodeDown):"),
			killers: by("./raft/multiraft", "TestNothingIsLostWhileAReplicaIsDown"),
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
			changes: in("raft/multiraft/patchranges.go", "case isStrictlyInside(piece.Resume, gap.keys):", "case false:"),
			killers: by("./raft/multiraft", "TestRecordsBesideLostOnesArePatched"),
		},
		{
			name:    "gap-undoes-patch",
			breaks:  "a patch keeps the records before a gap",
			changes: in("raft/multiraft/patchranges.go", "!bytes.Equal(gap.keys.Lo, keys.Lo)", "false"),
			killers: by("./raft/multiraft", "TestRecordsBesideLostOnesArePatched"),
		},
		{
			name:    "gap-in-patch-deletes-records",
			breaks:  "a patch does not delete records that only halted replicas have",
			changes: in("raft/multiraft/patchranges.go", "return transport.Piece{}, gap", "return transport.Piece{}, nil"),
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
			changes: in("raft/multiraft/lifecycle.go", "log.SnapshotMark.Membership", "firstMembership"),
			killers: by("./raft/multiraft", "TestASurvivorWithoutItsAppliedRecordIgnoresLostReplicas"),
		},
		{
			name:    "patch-does-not-wait-for-absent-witness",
			breaks:  "a patch waits for an absent replica that could confirm it",
			changes: in("raft/multiraft/patchranges.go", "hasAbsentSource && p.waitForWitness", "hasAbsentSource && false"),
			killers: by("./raft/multiraft", "TestARepairWaitsForAWitnessThatRestarts"),
		},
		{
			name:    "snapshot-does-not-wait-for-absent-witness",
			breaks:  "a snapshot waits for an absent replica that could confirm it",
			changes: in("raft/multiraft/witness.go", "!isUrgent && check.noteAbsentWitness()", "false"),
			killers: by("./raft/multiraft", "TestARepairWaitsForAWitnessThatRestarts"),
		},
		{
			name:    "patch-ignores-receiver",
			breaks:  "an unconfirmed patch must agree with what its receiver can read",
			changes: in("raft/multiraft/patchranges.go", "p.local.confirm(", "supplier.confirm("),
			killers: by("./raft/multiraft", "TestAReceiverContradictsAnUnconfirmedCopy"),
		},
		{
			name:    "snapshot-ignores-receiver",
			breaks:  "an unconfirmed snapshot must agree with what damaged replicas can read",
			changes: in("raft/multiraft/compare.go", "a.contradicted = reference", "a.contradicted = nil"),
			killers: by("./raft/multiraft", "TestAReceiverContradictsAnUnconfirmedCopy"),
		},
		{
			name:    "trust-in-a-replica-does-not-decide-dispute",
			breaks:  "the replica that an operator trusts wins a dispute",
			changes: in("raft/multiraft/compare.go", " || a.winsDisputes()", ""),
			killers: by("./raft/multiraft", "TestAnOperatorDecidesADispute"),
		},
		{
			name:    "trust-goes-to-damaged-replica",
			breaks:  "a damaged replica wins no dispute",
			changes: in("raft/multiraft/compare.go", " && !a.piece.Damaged", ""),
			killers: by("./raft/multiraft", "TestADamagedReplicaWinsNoDispute"),
		},
	}
}
