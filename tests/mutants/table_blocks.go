package main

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
