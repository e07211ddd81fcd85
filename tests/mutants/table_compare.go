package main

// compareMutants returns bugs in comparing replicas, and in repairing ranges. A patch consists of
// the keys that other replicas send for a damaged range.
func compareMutants() []*mutant {
	sim := killer{pkg: "./tests/sim", test: "TestUnreadable", args: []string{"-seeds", "500"}}
	return []*mutant{
		{
			name:    "unconfirmed-outvotes",
			breaks:  "a copy and its source do not outvote a third replica",
			changes: in("raft/multiraft/compare.go", " && !a.isInDoubt(readings)", ""),
			killers: by("./raft/multiraft", "TestAnUnconfirmedCopyOutvotesNobody"),
		},
		{
			name:    "unconfirmed-gap",
			breaks:  "only agreement on all keys confirms a copy",
			changes: in("raft/multiraft/unconfirmed.go", "bytes.Compare(lo, c.upTo) > 0", "false"),
			killers: by("./raft/multiraft", "TestAnUnconfirmedCopyOutvotesNobody"),
		},
		{
			name:    "unconfirmed-for-ever",
			breaks:  "a complete pass over the keys confirms a copy",
			changes: in("raft/multiraft/unconfirmed.go", "return hi == nil", "return false"),
			killers: by("./raft/multiraft", "TestACopyIsConfirmedByTheNextPass"),
		},
		{
			name:    "checkpoint-within-batch",
			breaks:  "a checkpoint ends a batch",
			changes: in("raft/multiraft/applyqueue.go", "isCheckpoint || e.Index <= q.stepThrough", "isCheckpoint && false || e.Index <= q.stepThrough"),
			killers: by("./raft/multiraft", "TestHealthyReplicasAreEqualUnderLoad"),
		},
		{
			name:    "compare-half-decides",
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
			name:    "different-serves",
			breaks:  "a replica that differs from the majority halts",
			changes: in("raft/multiraft/damage.go", "r.phase == running && r.state.Different()", "false"),
			killers: append(by("./raft/multiraft", "TestADifferentReplicaStaysHaltedAfterARestart"), sim),
		},
		{
			name:    "different-after-repair",
			breaks:  "a verdict on an old state does not mark the new state as different",
			changes: in("raft/multiraft/snapshots.go", "r.worker.h.views.dropReplica(r.key)", ""),
			killers: by("./raft/multiraft", "TestALateVerdictIsIgnored"),
		},
		{
			name:    "repair-unwitnessed",
			breaks:  "a leader compares its state before it repairs a follower",
			changes: in("raft/multiraft/snapshots.go", "!req.r.mayOverwrite(s.ctx, req)", "false"),
			killers: append(by("./raft/multiraft", "TestAWrongLeaderDoesNotOverwriteAGoodRecord"), sim),
		},
		{
			name:    "compare-current-state",
			breaks:  "replicas are compared at one index",
			changes: in("raft/multiraft/checkpoints.go", "return r.readPiece(ctx, kept.view, req)", "now, _ := r.state.View(); return r.readPiece(ctx, now, req)"),
			killers: []killer{sim},
		},
		{
			name:    "catch-up-unwitnessed",
			breaks:  "a leader also compares its state before a snapshot for a lagging follower",
			changes: in("raft/multiraft/witness.go", "!r.state.CanBeMarked()", "!request.forRepair"),
			killers: by("./raft/multiraft", "TestAWrongLeaderSendsNoSnapshotToALaggingFollower"),
		},
		{
			name:    "patch-confirmed-up-to-damage",
			breaks:  "a replica also confirms the records after its own damage",
			changes: in("raft/multiraft/confirm.go", "!isStrictlyInside(skipped.Hi, keys)", "skipCount > 0"),
			killers: by("./raft/multiraft", "TestAPartlyDamagedReplicaContradictsAPatch"),
		},
		{
			name:    "patch-while-applying",
			breaks:  "a replica stays at the index of its patch",
			changes: in("raft/multiraft/applyqueue.go", " && q.heldIndex == 0", ""),
			killers: append(by("./raft/multiraft", "TestDamageOnEveryReplicaIsPatchedUnderLoad"), sim),
		},
		{
			name:    "patch-unconfirmed",
			breaks:  "a patch takes no piece about which replicas disagree",
			changes: in("raft/multiraft/confirm.go", "ownPiece.Digest != digestOf(records[:n])", "false"),
			killers: append(by("./raft/multiraft", "TestAPatchDoesNotSpreadAWrongRecord"), sim),
		},
		{
			name:    "patch-ends-early",
			breaks:  "a piece that stops at damage does not end its range",
			changes: in("raft/multiraft/patchranges.go", "bytes.Equal(piece.Next, keys.Hi)", "piece.Status == transport.PieceUnreadable"),
			killers: append(by("./raft/multiraft", "TestDamageOnEveryReplicaIsPatchedUnderLoad"), sim),
		},
		{
			name:    "lost-while-down",
			breaks:  "a range counts as lost only if all replicas have responded",
			changes: in("raft/multiraft/patchranges.go", "case errors.Is(err, errHalted):", "case errors.Is(err, errHalted), errors.Is(err, errNodeDown):"),
			killers: by("./raft/multiraft", "TestNothingIsLostWhileAReplicaIsDown"),
		},
		{
			name:    "halted-within-batch",
			breaks:  "a halted replica advances to the entry that fails",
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
			name:    "gap-is-emptied",
			breaks:  "a patch does not delete records that only halted replicas have",
			changes: in("raft/multiraft/patchranges.go", "return transport.Piece{}, gap", "return transport.Piece{}, nil"),
			killers: by("./raft/multiraft", "TestReplicasThatHaltApartKeepTheirRecords"),
		},
		{
			name:    "cut-forgets-members",
			breaks:  "a log keeps the membership when it is cut",
			changes: in("raft/multiraft/trimmer.go", "c.through, membership)", "c.through, raft.Membership{})"),
			killers: by("./raft/multiraft", "TestOneAppliedRecordIsEnough"),
		},
		{
			name:    "recordless-forgets-recovery",
			breaks:  "a replica without its applied record remembers a recovery",
			changes: in("raft/multiraft/lifecycle.go", "log.SnapshotMark.Membership", "firstMembership"),
			killers: by("./raft/multiraft", "TestASurvivorWithoutItsAppliedRecordIgnoresLostReplicas"),
		},
		{
			name:    "patch-impatient",
			breaks:  "a patch waits for an absent replica that could confirm it",
			changes: in("raft/multiraft/patchranges.go", "hasAbsentSource && p.waitForWitness", "hasAbsentSource && false"),
			killers: by("./raft/multiraft", "TestARepairWaitsForAWitnessThatRestarts"),
		},
		{
			name:    "snapshot-impatient",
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
			name:    "trust-picks-first",
			breaks:  "the trusted replica wins a dispute",
			changes: in("raft/multiraft/compare.go", " || a.winsDisputes()", ""),
			killers: by("./raft/multiraft", "TestAnOperatorDecidesADispute"),
		},
		{
			name:    "trust-damaged",
			breaks:  "a damaged replica wins no dispute",
			changes: in("raft/multiraft/compare.go", " && !a.piece.Damaged", ""),
			killers: by("./raft/multiraft", "TestADamagedReplicaWinsNoDispute"),
		},
	}
}
