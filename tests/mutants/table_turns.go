package main

// turnMutants returns bugs in the turns that the Updates of a client take.
func turnMutants() []*mutant {
	return []*mutant{
		{
			name:    "turn-first-attempt-never-gives-way",
			breaks:  "a first attempt does not compete with the holder of a turn",
			changes: in("client/update.go", "tx.gaveWay = tx.turns.givesWay(tx);", "tx.gaveWay = false;"),
			killers: by("./tests/virtual", "TestAnUpdateStopsWaitingForItsTurn"),
		},
		{
			name:    "turn-not-on-collections",
			breaks:  "Updates take turns on a field of a hash",
			changes: in("client/update_turns.go", "append(tx.rewrittenStrings(), tx.rewrittenElements()...)", "tx.rewrittenStrings()"),
			killers: by("./tests/virtual", "TestSkewedUpdatesNeedFewAttempts"),
		},
		{
			name:    "turn-shared-by-databases",
			breaks:  "each database has its own turns",
			changes: in("client/update_turns.go", "turnKey{database: tx.client.database, key: name}", "turnKey{key: name}"),
			killers: by("./tests/virtual", "TestOnlyRivalsWaitForATurn"),
		},
		{
			name:    "turn-on-keys-that-are-only-read",
			breaks:  "an Update does not wait for a key that it only reads",
			changes: in("client/update_turns.go", "k.isUsed && (k.lastWrite != nil || k.isChangedByCommand)", "k.isUsed"),
			killers: by("./tests/virtual", "TestOnlyRivalsWaitForATurn"),
		},
		{
			name:    "turn-kept-by-blocked-function",
			breaks:  "a function that blocks loses its turn",
			changes: in("client/update_turns.go", "tt.expireWithin(functionTimeMax - tt.functionTime)", "tt.expireWithin(time.Hour)"),
			killers: by("./tests/virtual", "TestSlowFunctionsDelayOtherUpdatesBriefly"),
		},
		{
			name:    "turn-patience-never-ends",
			breaks:  "the total wait for slow functions is bounded",
			changes: in("client/update_queues.go", "w.patience -= delay; ", ""),
			killers: by("./tests/virtual", "TestSlowFunctionsDelayOtherUpdatesBriefly"),
		},
		{
			name:    "turn-given-to-late-waiter",
			breaks:  "a long queue gives turns to callers that have time to use them",
			changes: in("client/update_queues.go", "w.isLate = true", ""),
			killers: by("./tests/virtual", "TestDistantUpdatesKeepCommitting"),
		},
		{
			name:    "turn-on-one-group",
			breaks:  "Updates of one group compete",
			changes: in("client/update_turns.go", "return !tx.spansGroups() &&", "return false &&"),
			killers: by("./tests/virtual", "TestUpdatesOfOneGroupTakeNoTurns"),
		},
		{
			name:    "turn-too-large-but-gives-way",
			breaks:  "an Update gives way only if it then waits for a turn",
			changes: in("client/update_turns.go", "return len(tt.keys) > 0", "return true"),
			killers: by("./tests/virtual", "TestAnUpdateWithTooManyKeysForATurnDoesNotGiveWay"),
		},
		{
			name:    "turn-skipped-as-late",
			breaks:  "a queue skips only late waiters",
			changes: in("client/update_queues.go", "if i < q.latePrefix {", "if q.latePrefix > len(q.waiters) {"),
			killers: by("./client", "TestTurnQueuesNeverStallAndEndEmpty"),
		},
		{
			name:    "turn-ignored-by-one-group",
			breaks:  "Updates of one group give way to a rival on several groups",
			changes: in("client/update_turns.go", " && !tt.queues.hasSpanningTurn(keys)", ""),
			killers: by("./tests/virtual", "TestDistantUpdatesKeepCommitting"),
		},
		{
			name:    "turn-takes-reserved-key",
			breaks:  "a waiter for several keys does not starve",
			changes: in("client/update_queues.go", "return w != nil && w != t", "return w != nil && false"),
			killers: by("./client", "TestTurnsAreFair"),
		},
		{
			name:    "turn-kept-by-stuck-request",
			breaks:  "a holder whose request is stuck loses its turn",
			changes: in("client/update_turns.go", "tt.expireWithin(turnTimeMax)", "if tt.held != nil { tt.expiry.Stop() }"),
			killers: by("./client", "TestATurnExpiresDuringARequest"),
		},
		{
			name:    "turn-queue-is-kept",
			breaks:  "an idle client has no queues",
			changes: in("client/update_queues.go", "delete(qs.queues, q.key)", ""),
			killers: by("./client", "TestTurnQueuesNeverStallAndEndEmpty"),
		},
	}
}
