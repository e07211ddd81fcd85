package main

// sharedMutants returns bugs in shared transactions. tests/model/pipelines shows why their rules are needed.
func sharedMutants() []*mutant {
	const (
		machine = "./shardkv/internal/machine"
		server  = "./shardkv"

		rules = "shardkv/internal/machine/txn_shared.go"
	)
	reads := by(server, "TestAReadPassesOnlyMarksAfterItsIndex")
	return []*mutant{
		{
			name:    "shared-resolve-out-of-turn",
			breaks:  "a participant resolves shared transactions in the order of their decisions",
			changes: in(rules, " || t.intents[c.After] != nil", ""),
			killers: by(machine, "TestSharedTransactionsRunInTheOrderOfTheirDecisions"),
		},
		{
			name:    "mark-on-a-locked-key",
			breaks:  "a locked key gets no mark",
			changes: in(rules, "return isLocked && l.marks == 0", "return isLocked && l.marks < 0"),
			killers: by(machine, "TestMarksAndLocksExcludeEachOther"),
		},
		{
			name:    "marked-key-returns",
			breaks:  "a shared transaction removes the keys that it finds expired",
			changes: in(rules, "if err == nil && !exists && r.Expires != 0 {", "if err == nil && !exists && r.Expires < 0 {"),
			killers: by(machine, "TestAnExpiredKeyDoesNotReturnForAnEarlierMark"),
		},
		{
			name:    "asker-resolves-out-of-turn",
			breaks:  "a participant that asks for a shared commit waits for its turn",
			changes: in("shardkv/internal/requests/answer.go", "a.Order != 0", "false"),
			killers: by(server, "TestAParticipantCannotAskForItsTurn"),
		},
		{
			name:    "former-home-gives-a-turn",
			breaks:  "a decision that only collects results answers no participant",
			changes: in("shardkv/internal/leader/txn.go", "d != nil && !d.isForgotten {", "d != nil {"),
			killers: by(server, "TestAFormerHomeResolvesNothingOutOfTurn"),
		},
		{
			name:    "early-resolve-is-refused",
			breaks:  "a Resolve waits for its turn at the participant",
			changes: in("shardkv/internal/leader/txn.go", "previous != nil && r != nil &&", "previous != nil && false &&"),
			killers: by(server, "TestEarlyResolvesWaitForTheirTurn"),
		},
		{
			name:    "read-passes-an-older-mark",
			breaks:  "a read looks at the oldest mark of a key",
			changes: in("shardkv/internal/leader/reads.go", "oldest, viewIndex = txn.intent, txn.intent.PrepareIndex", "oldest = txn.intent"),
			killers: reads,
		},
		{
			name:    "read-misses-an-ended-mark",
			breaks:  "a read passes no mark if another one has ended since its view",
			changes: in("shardkv/internal/reads/source.go", "lock.IsShared && s.replica", "false && s.replica"),
			killers: reads,
		},
		{
			name:    "restore-ignores-the-order",
			breaks:  "a restore resolves shared transactions in the order of their decisions",
			changes: in("shardkv/rebuild/settle.go", "cmp.Compare(a.order, b.order)", "0"),
			killers: by("./shardkv/rebuild", "TestSharedTransactionsAreSettledInTheirOrder"),
		},
		{
			name:    "unknown-shared-transaction-overtaken",
			breaks:  "a lane takes ordinary locks until an unknown shared transaction is closed",
			changes: in("internal/routing/shared.go", " && c.Lane.mayShare()", ""),
			killers: by("./internal/routing", "TestALaneTakesLocksAfterAnUnknownSharedTransaction"),
		},
	}
}
