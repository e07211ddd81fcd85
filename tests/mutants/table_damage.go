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
	}
}
