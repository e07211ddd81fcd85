package main

// lineMutants returns bugs in how leaders execute transactions on several shards, and in the wait
// queues for their locks. A program is a set of Redis commands that run together.
func lineMutants() []*mutant {
	const shardkv, locks = "./shardkv", "./shardkv/internal/locks"
	simulation := []killer{{pkg: "./tests/sim", test: "TestProgramsMeetLocks", args: []string{"-seeds", "40"}, wantOutput: "Strict Serializability"}}
	return []*mutant{
		{
			name:    "withdrawn-program-runs",
			breaks:  "a program that is refused because its time is up never runs",
			changes: in("shardkv/internal/leader/program.go", "return p.runState.CompareAndSwap(notBegun, begun)", "return p.runState.Swap(begun) <= withdrawn"),
			killers: by("./shardkv/internal/leader", "TestAnyOrderOfEvents"),
		},
		{
			name:    "running-program-is-refused",
			breaks:  "a program that has started is never reported as having had no effect",
			changes: in("shardkv/internal/leader/program.go", "return r.Program.runState.CompareAndSwap(notBegun, withdrawn)", "return true"),
			killers: by("./shardkv/internal/leader", "TestAnyOrderOfEvents"),
		},
		{
			name:    "refused-prepare-keeps-its-keys",
			breaks:  "a Prepare that has not locked its keys releases them",
			changes: in("shardkv/internal/leader/wait.go", "\t}\n\tg.abandon(r)\n}", "\t}\n}"),
			killers: by("./shardkv/internal/leader", "TestARefusedPrepareLeavesNothing"),
		},
		{
			name:    "locked-batch-is-forgotten",
			breaks:  "a program whose batch has found a locked key runs again",
			changes: in("shardkv/internal/leader/batch.go", "\t\tg.onHeld(p.Request, nil)\n", ""),
			killers: by("./shardkv/internal/leader", "TestAnyOrderOfEvents"),
		},
		{
			name:    "lock-overtakes-earlier-requests",
			breaks:  "later locks queue behind earlier requests for the same keys",
			changes: in("shardkv/internal/locks/table.go", "w.Mode == Lock && i >= 0", "w.Mode == Lock && i >= 0 && false"),
			killers: by(locks, "TestNoRequestStarves"),
		},
		{
			name:    "refused-lock-loses-its-position",
			breaks:  "a request whose key turns out to be locked keeps its position in the wait queue",
			changes: in("shardkv/internal/locks/table.go", "\tt.enqueue(w)\n\tready = t.Abandon(w)", "\tw.arrivalNumber = 0\n\tready = t.Abandon(w)"),
			killers: by(locks, "TestNoRequestStarves"),
		},
		{
			name:    "read-of-a-locked-key-does-not-wait",
			breaks:  "a read of a key that was locked when it began waits for the end of the lock",
			changes: in("shardkv/internal/reads/source.go", " && lock.PrepareIndex > a.Index:", ":"),
			killers: by(shardkv, "TestARequestForALockedKeyWaits"),
		},
		{
			name:    "reader-of-several-keys-ignores-later-locks",
			breaks:  "a read of several keys also waits for locks that were taken after it began",
			changes: in("shardkv/internal/reads/source.go", " && passes&newerLocks != 0", ""),
			killers: by(shardkv, "TestAKeyThatIsAlwaysLocked"),
		},
		{
			name:    "program-passes-a-lock-and-reads-on",
			breaks:  "a program that passes a lock and then touches a second key starts again as a read of several keys",
			changes: in("shardkv/internal/reads/program.go", "if r.passes() != keys.passes {", "if r.passes() != keys.passes && keys.passedLock == nil {"),
			killers: simulation,
		},
		{
			name:   "program-passes-an-older-lock",
			breaks: "a program waits for a lock that was taken before its read index, even if it reads one key",
			changes: in("shardkv/internal/reads/program.go", "\tkeys := s.newLoader(r.passes())\n",
				"\ts.attempt.Index = 0\n\tkeys := s.newLoader(r.passes())\n"),
			killers: simulation,
		},
		{
			name:    "absent-key-not-checked",
			breaks:  "a key that was written and deleted between two reads counts as changed",
			changes: in("shardkv/internal/reads/changes.go", "if len(absent) == 0 {", "if true {"),
			killers: by(shardkv, "TestAReadIsCheckedAgain"),
		},
		{
			name:    "participant-never-asks-for-decision",
			breaks:  "a participant that does not hear from the client asks the home group",
			changes: in("shardkv/internal/leader/in_doubt.go", "if txn.inDoubt.isDue(g.now.Time, txn.IsWaitedFor()) &&", "if false &&"),
			killers: by(shardkv, "TestAClientThatFallsSilent"),
		},
		{
			name:    "repeated-prepare-is-ignored",
			breaks:  "a client that repeats its Prepare keeps the transaction open",
			changes: in("shardkv/internal/leader/txn.go", "\t\ttxn.inDoubt.postpone(g.now.Time)\n", ""),
			killers: by(shardkv, "TestAClientThatRepeatsPrepareIsNotInDoubt"),
		},
		{
			name:    "home-sends-decision-only-once",
			breaks:  "the home group repeats its decision until the participants have confirmed it",
			changes: in("shardkv/internal/leader/decisions.go", "p.inFlight = false\n", ""),
			killers: by(shardkv, "TestAClientThatFallsSilent"),
		},
		{
			name:    "hand-off-overtaken-by-new-locks",
			breaks:  "new locks queue behind a hand-off, so that it waits only for existing locks",
			changes: in("shardkv/move_source.go", "if !p.group.isBusy.Load() {", "if true {"),
			killers: by(shardkv, "TestAHandOffWaitsForLocks"),
		},
		{
			name:    "decision-does-not-move-with-shard",
			breaks:  "a shard takes its decisions along when it moves",
			changes: in("shardkv/internal/moves/page.go", "wireform.DecodeDecisions(handOff.GetDecisions())", "nil"),
			killers: by(shardkv, "TestADecisionMovesWithItsShard"),
		},
		{
			name:    "waiting-write-times-out-as-unknown",
			breaks:  "a write whose time is up while it waits for a lock is known to have had no effect",
			changes: in("shardkv/internal/leader/group.go", "case g.isInTable(r):", "case false:"),
			killers: by(shardkv, "TestWaitingForALockEnds"),
		},
	}
}
