package main

// voteMutants returns bugs in the vote with which the replicas of a move's source confirm their leader's copy.
func voteMutants() []*mutant {
	const (
		shardkv = "./shardkv"
		machine = "./shardkv/internal/machine"
		moves   = "./shardkv/internal/moves"
		sim     = "./tests/sim"

		count     = "shardkv/internal/moves/vote.go"
		agreement = "shardkv/internal/moves/agreement.go"
		digest    = "shardkv/internal/machine/export_digest.go"
		vote      = "shardkv/move_vote.go"
	)
	return []*mutant{
		{
			name:    "vote-ignores-a-dissenter",
			breaks:  "a vote confirms nothing if any voter has another digest",
			changes: in(count, "case different > 0:", "case false:"),
			killers: append(by(moves, "TestCountVotes"), by(sim, "TestAWrongRecordAtTheSourceDoesNotSpread")...),
		},
		{
			name:    "vote-outlives-its-replica-and-ends-the-move",
			breaks:  "the empty state of a removed replica ends no move",
			changes: in("shardkv/internal/moves/source.go", "if applied == 0 {", "if applied == 0 && false {"),
			killers: by("./shardkv", "TestARemovedReplicaDoesNotEndAMove"),
		},
		{
			name:    "vote-ignores-answers",
			breaks:  "a vote covers the recorded responses too",
			changes: in(count, "case digest != leader:", "case digest.Keys != leader.Keys:"),
			killers: by(moves, "TestCountVotes"),
		},
		{
			name:    "vote-without-majority",
			breaks:  "a vote needs a majority of all voters",
			changes: in(count, "equal > len(ballots)/2", "equal >= len(ballots)/2"),
			killers: by(moves, "TestCountVotes"),
		},
		{
			name:    "vote-does-not-wait",
			breaks:  "a vote waits for a replica that computes its digest",
			changes: in(count, "case pending > 0 &&", "case false &&"),
			killers: append(by(moves, "TestCountVotes"), by(sim, "TestAVoteWaitsForARestartedReplica")...),
		},
		{
			name:    "vote-trusts-unconfirmed-replicas",
			breaks:  "replicas that may have copied from each other confirm a copy only together with all voters",
			changes: in(count, "case unconfirmed > 0 && equal < len(ballots):", "case false:"),
			killers: by(moves, "TestCountVotes"),
		},
		{
			name:    "vote-stuck-at-unreadable-replicas",
			breaks:  "the records are compared if too few replicas can read all of a shard",
			changes: in(count, "case unreadable > 0:", "case false:"),
			killers: by(moves, "TestCountVotes"),
		},
		{
			name:    "vote-keeps-an-outvoted-digest",
			breaks:  "a leader whose digest may be wrong computes it again before it sends a page",
			changes: in(vote, "\t\t\texport.Export.DiscardDigest()\n", ""),
			killers: by(shardkv, "TestAnOutvotedDigestIsComputedAgain"),
		},
		{
			name:    "vote-hides-the-unconfirmed-mark",
			breaks:  "a ballot says whether its replica is marked as unconfirmed",
			changes: in(vote, "p.group.replica.Unconfirmed()", "false"),
			killers: by(shardkv, "TestABallotDescribesItsReplica"),
		},
		{
			name:    "vote-of-another-replica",
			breaks:  "only the voter that was asked casts a ballot",
			changes: in(vote, "!= raft.ReplicaID(p.GetReplica()):", "== 0:"),
			killers: by(shardkv, "TestABallotDescribesItsReplica"),
		},
		{
			name:    "vote-result-is-ignored",
			breaks:  "no page is sent until a vote or a comparison has confirmed the copy",
			changes: in(vote, "\t\tdefault:\n\t\t\tv.askAgain()", "\t\tdefault:\n\t\t\tp.runSlow(v.proceed)"),
			killers: by(shardkv, "TestNoPageIsSentBeforeTheVoteConfirms"),
		},
		{
			name:    "vote-never-leads-to-a-comparison",
			breaks:  "a difference in a vote starts the comparison that repairs it",
			changes: in(agreement, "a.needsComparison = true", "a.needsComparison = false"),
			killers: by(shardkv, "TestNoPageIsSentBeforeTheVoteConfirms"),
		},
		{
			name:    "vote-skipped-before-the-delete",
			breaks:  "the source votes again before it deletes its copy",
			changes: in("shardkv/move_compare.go", "case progress.IsConfirmedByVote(&export.Export):", "case handedOff || progress.IsConfirmedByVote(&export.Export):"),
			killers: by(shardkv, "TestTheSourceVotesAgainBeforeItDeletes"),
		},
		{
			name:    "vote-covers-a-later-digest",
			breaks:  "a digest that was computed again needs another vote",
			changes: in(agreement, " && a.votedScan == export.Scan()", ""),
			killers: by(shardkv, "TestANewDigestNeedsANewVote"),
		},
		{
			name:    "vote-after-a-difference",
			breaks:  "after the target has found a difference, the source compares its stored records",
			changes: in(agreement, "a.FollowsDifference() || a.needsComparison", "a.needsComparison"),
			killers: by(shardkv, "TestAWrongCopyNeedsAComparison"),
		},
		{
			name:    "vote-repeated-on-a-missed-mark",
			breaks:  "a vote is repeated on a new entry, on which a restarted replica can vote",
			changes: in(agreement, "export.MarkIndex <= a.votedIndex", "export.MarkIndex == 0"),
			killers: by(sim, "TestAVoteWaitsForARestartedReplica"),
		},
		{
			name:    "vote-with-the-current-digest",
			breaks:  "a ballot has the digest at the mark, not that of later writes",
			changes: in(digest, "return x.Export.mark.Digest()", "return x.Export.Digest()"),
			killers: by(machine, "TestTheDigestAtAMark"),
		},
		{
			name:    "vote-on-another-mark",
			breaks:  "a ballot has the digest at the entry that the leader has named",
			changes: in(digest, "case index == x.Export.MarkIndex && index != 0:", "case index != 0:"),
			killers: by(machine, "TestTheDigestAtAMark"),
		},
		{
			name:    "vote-on-a-mark-before-the-scan",
			breaks:  "a scan that has seen later writes gives no digest for a mark",
			changes: in(digest, "\t\tx.MarkIndex = 0\n", ""),
			killers: by(machine, "TestTheDigestAtAMark"),
		},
	}
}

// verificationMutants returns bugs at the target of a move that is verified by digests.
func verificationMutants() []*mutant {
	const (
		shardkv = "./shardkv"
		machine = "./shardkv/internal/machine"
		moves   = "./shardkv/internal/moves"
		sim     = "./tests/sim"

		importer = "shardkv/internal/moves/importer.go"
		mismatch = "shardkv/internal/moves/mismatch.go"
		window   = "shardkv/internal/moves/window.go"
		compare  = "shardkv/internal/machine/copy_compare.go"
		tracker  = "shardkv/internal/machine/change_tracker.go"
	)
	return []*mutant{
		{
			name:    "verify-without-a-scan",
			breaks:  "the target reads its stored copy before the source may delete its own",
			changes: in(importer, "\t\tv.phase = comparingDigest\n\t\tv.comparison.bytes = 0", "\t\tv.phase = comparisonDone"),
			killers: append(by(shardkv, "TestADifferenceAtTheTargetIsFoundAndNamed"), by(sim, "TestTheLastGoodCopiesAreKept")...),
		},
		{
			name:    "verify-only-counts",
			breaks:  "the stored copy must have the running digest, not just its size",
			changes: in("shardkv/internal/moves/page.go", "stored == progress.Digest", "stored.Bytes() == progress.Digest.Bytes()"),
			killers: by(shardkv, "TestADifferenceAtTheTargetIsFoundAndNamed"),
		},
		{
			name:    "verify-without-outvoting-the-leader",
			breaks:  "a target whose leader alone is wrong repairs it, and finishes the move",
			changes: in(importer, "case v.phase == differing && v.mismatch.rechecks == rechecksMax:", "case v.phase == differing:"),
			killers: by(sim, "TestAWrongLeaderOfTheTargetIsOutvoted"),
		},
		{
			name:    "verify-passes-after-an-error",
			breaks:  "a scan that has failed or was interrupted is repeated",
			changes: in("shardkv/move_verify.go", "page, difference, err) })", "page, difference, nil) })"),
			killers: by(shardkv, "TestAnInterruptedReadBackDoesNotCountAsPassed"),
		},
		{
			name:    "verify-forgets-the-overwritten-record",
			breaks:  "a write subtracts the record that the store really had",
			changes: in(tracker, "\t\tif ok {\n\t\t\td.Keys.sub", "\t\tif ok && !sh.Unverified {\n\t\t\td.Keys.sub"),
			killers: by(machine, "TestAMoveKeepsItsVerification"),
		},
		{
			name:    "verify-takes-damage-for-a-difference",
			breaks:  "an unreadable block is no difference",
			changes: in(compare, "\tcase err != nil:\n\t\treturn Difference{}, err", "\tcase err != nil:\n\t\treturn Difference{What: string(name)}, err"),
			killers: by(machine, "TestAnUnreadableKeyIsNoDifference"),
		},
		{
			name:    "verify-by-digests-below-level-six",
			breaks:  "a move that begins below level 6 takes the steps of release 0.5.0",
			changes: in("shardkv/internal/machine/move_export.go", ">= protocol.Level6", ">= protocol.Level5"),
			killers: by(machine, "TestAMoveKeepsItsVerification"),
		},
		{
			name:    "verify-without-tombstones-below-level-six",
			breaks:  "a move that is verified by pages records deleted keys",
			changes: in(tracker, "r.Unverified && r.Verification == ByPages", "false"),
			killers: by(machine, "TestAMoveKeepsItsVerification"),
		},
		{
			name:    "verify-method-is-forgotten",
			breaks:  "the hash of a move survives a restart",
			changes: in("shardkv/internal/machine/record.go", "r.Verification = Verification(d.byte())", "d.byte()"),
			killers: by(machine, "TestAMoveKeepsItsVerification"),
		},
		{
			name:    "half-of-the-last-packed-page-is-lost",
			breaks:  "the target learns of every key that was changed before the handoff, also from packed pages",
			changes: in("shardkv/internal/moves/source.go", "\tr.Packed = append(previous.GetPacked(), r.GetPacked()...)\n", ""),
			killers: by(moves, "TestTwoPagesAreJoined"),
		},
		{
			name:    "window-goes-on-behind-a-lost-chunk",
			breaks:  "after a lost chunk, the copy continues from the applied state",
			changes: in(window, "\t\tv.inflight.mustDrain = true\n", ""),
			killers: by(moves, "TestAfterALostChunkTheCopyContinuesFromTheAppliedState"),
		},
		{
			name:    "credit-skips-pages",
			breaks:  "a response has all pages up to its last one",
			changes: in("shardkv/internal/moves/source.go", "r.Further = append(r.Further, page)", "r.Further = append(r.Further[:0], page)"),
			killers: by("./tests/sim", "TestALeaderFailsWhileAMoveFetchesAhead"),
		},
	}
}
