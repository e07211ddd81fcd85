package main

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
			name:    "copy-compared-during-move-pause",
			breaks:  "no comparison lengthens the pause of a move",
			changes: in(compare, "handedOff && wantsChanges", "handedOff && wantsChanges && false"),
			killers: by("./shardkv", "TestAMoveComparesBeforeAndAfterItsPause"),
		},
		{
			name:    "copy-compared-only-in-part",
			breaks:  "a move compares all of a large shard",
			changes: in(compare, "agreement.Confirm(keys, comparison.Next)", "agreement.Confirm(keys, nil)"),
			killers: by("./shardkv", "TestAMoveComparesBeforeAndAfterItsPause"),
		},
		{
			name:    "copy-compared-below-level-five",
			breaks:  "moves compare replicas only from level 5 on",
			changes: in(compare, "protocol.Level5", "protocol.Level4"),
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
