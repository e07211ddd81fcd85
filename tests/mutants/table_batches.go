package main

// batchMutants returns bugs in how a group commits Redis commands that its leader has run. A
// program is a set of Redis commands that run together, and a batch is a set of programs that share
// a log entry.
func batchMutants() []*mutant {
	const machine, server = "./shardkv/internal/machine", "./shardkv"
	return []*mutant{
		{
			name:    "program-runs-for-ever-on-a-lost-page",
			breaks:  "a program fails if a page of its collection stays missing",
			changes: in("shardkv/internal/batches/batch.go", "p.missingPageRuns > missingPageRetriesMax", "false"),
			killers: by("./shardkv/internal/batches", "TestALostPageEndsAProgram"),
		},
		{
			name:    "answered-program-waits-for-locks-on-retry",
			breaks:  "a retried program gets its recorded response, even if its keys are locked",
			changes: in("shardkv/internal/machine/program_batch.go", "		case !sh.sessions.wasAnswered(p.Session):\n", "		case true:\n"),
			killers: by(machine, "TestAProgramIsAnsweredOnce"),
		},
		{
			name:    "batch-ignores-versions",
			breaks:  "a batch has no effect if a key has changed since its programs have read it",
			changes: in("shardkv/internal/machine/program_batch.go", "	case verdict != VerdictComparesHold:\n", "	case false:\n"),
			killers: by(machine, "TestABatchTakesEffectAsAWhole"),
		},
		{
			name:    "content-check-ignores-the-expiry",
			breaks:  "a change of a key's expiry counts as a change of its content",
			changes: in("shardkv/internal/machine/record.go", "	r.Version = 0\n	high", "	r.Version, r.Expires = 0, 0\n	high"),
			killers: by(machine, "TestContent"),
		},
		{
			name:    "decision-repeats-a-program",
			breaks:  "a transaction that commits programs has no effect if one of them already has a response",
			changes: in("shardkv/internal/machine/txn.go", "		verdict = VerdictCompareFailed\n	}\n	if err := errors.Join", "		_ = verdict\n	}\n	if err := errors.Join"),
			killers: by(machine, "TestADecisionAnswersPrograms"),
		},
		{
			name:    "batch-trusts-outdated-cached-keys",
			breaks:  "a batch that used cached keys has no effect if they were written after they were cached",
			changes: in("shardkv/internal/batches/entry.go", "compares[j] = machine.ContentIs(", "compares[j].Target, _ = 0, machine.ContentIs("),
			killers: by(server, "TestAScriptNeedNotFetchKeysThatThePreviousOneWrote"),
		},
		{
			name:    "program-waits-for-only-one-of-two-batches",
			breaks:  "a program whose keys are in two batches waits for both",
			changes: in("shardkv/internal/locks/table.go", "(sharedHolder == nil || sharedHolder == h)", "(sharedHolder == nil || sharedHolder != nil)"),
			killers: by("./shardkv/internal/locks", "TestLocksShareAHolder"),
		},
		{
			name:    "program-counted-twice",
			breaks:  "a program that has to run again leaves nothing in the batch",
			changes: in("shardkv/internal/batches/batch.go", "env.Space.Undo()\n\t\t\tr.Entry = b.buildEntry(env.Space, r.DonePrograms, keys)\n\t\t\tr.lookAhead", "env.Space.Take()\n\t\t\tr.Entry = b.buildEntry(env.Space, r.DonePrograms, keys)\n\t\t\tr.lookAhead"),
			killers: by("./shardkv/internal/batches", "TestBatchesCountRight"),
		},
		{
			name:    "increment-accepts-a-hash",
			breaks:  "operations on strings refuse values of other types",
			changes: in("shardkv/internal/machine/effects.go", "isLarge := x.stringHead(&old); exists && old.Type != 0 && !isLarge {", "isLarge := x.stringHead(&old); false && isLarge {"),
			killers: by(machine, "TestOtherTypes"),
		},
		{
			name:    "piece-missing-but-command-applied",
			breaks:  "a command that is split into pieces takes effect only if all pieces are in the log",
			changes: in("shardkv/internal/machine/pieces.go", "case c.CommandID != m.pieces.command || c.Offset != m.pieces.size:", "case c.Offset != 0 && m.pieces.size == 0:"),
			killers: by(machine, "TestPiecesOfACommandThatNeverComes"),
		},
		{
			name:    "pieces-of-two-leaders-are-joined",
			breaks:  "a new leader does not continue the command of the old one",
			changes: in("shardkv/internal/machine/pieces.go", "(m.pieces.term != m.term || m.pieces.dropTime() <= m.state.Time)", "m.pieces.dropTime() <= m.state.Time"),
			killers: by(machine, "TestPiecesOfACommandThatNeverComes"),
		},
		{
			name:    "pieces-forgotten-by-a-restart",
			breaks:  "a restarted replica remembers the pieces that it has received",
			changes: in("shardkv/internal/machine/pieces.go", "m.pieces.add(binary.BigEndian.Uint64(it.Key()[kindBytes:]), len(data), time)", "_, _ = data, time"),
			killers: by(machine, "TestACommandInPieces"),
		},
		{
			name:    "last-piece-proposed-too-early",
			breaks:  "the last piece is proposed when all others are committed, so that only its outcome can be unknown",
			changes: in("shardkv/pieces.go", "if !isLast && errors.Is(r.Err, multiraft.ErrUnknown) {", "if errors.Is(r.Err, multiraft.ErrUnknown) {"),
			killers: by(server, "TestALargeCommandFails"),
		},
	}
}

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

// scriptMutants returns bugs in what scripts see, and in their trials as reads.
func scriptMutants() []*mutant {
	const virtual = "./tests/virtual"
	return []*mutant{
		{
			name:    "impossible-keys-are-declared",
			breaks:  "KEYS may hold an empty string",
			changes: in("internal/redis/resp/ops.go", "range possibleKeys(db, args, keys) {", "range keys {"),
			killers: by(virtual, "TestImpossibleKeysOfScriptsAtTheFinderPortAndWithRights"),
		},
		{
			name:    "script-keeps-a-guessed-count",
			breaks:  "a run that has guessed a number of subscribers has no effect",
			changes: in("shardkv/internal/batches/program.go", " || space.Short() || p.Questions.HasOpen()", " || space.Short()"),
			killers: by(virtual, "TestAScriptCountsTheSubscribersOfAllNodes"),
		},
		{
			name:    "lua-assigns-before-it-indexes",
			breaks:  "an assignment evaluates the tables and keys of its targets first",
			changes: in("internal/redis/script/compiler/statements.go", "f.detach(places[:i], places[i].index)", "f.detach(nil, places[i].index)"),
			killers: by("./internal/redis/script", "TestRandomProgramsLikeRedis"),
		},
		{
			name:    "lua-break-shares-upvalues",
			breaks:  "a closure keeps its locals after a break",
			changes: in("internal/redis/script/compiler/statements.go", "f.closeUpvalues(f.loop.firstLocal)", "f.closeUpvalues(len(f.locals))"),
			killers: by("./internal/redis/script", "TestClosuresOutliveTheirScopeLikeRedis"),
		},
		{
			name:    "trial-goes-on-after-a-write",
			breaks:  "a script that is tried as a read ends at its first write",
			changes: in("internal/redis/script/redis.go", "if c.in.caller.IsTrial && countsAsWrite(command) {", "if false {"),
			killers: by(virtual, "TestNoScriptCatchesTheEndOfItsTrial"),
		},
		{
			name:    "reads-overtake-an-ended-trial",
			breaks:  "the commands behind a trial that turns out to write see its changes",
			changes: in("internal/redis/resp/internal/pipeline/answer.go", "case endedTrial != nil && (", "case endedTrial != nil && c.IsTrial && ("),
			killers: by("./internal/redis/resp/internal/pipeline", "TestOrder"),
		},
		{
			name:    "scripts-of-a-frame-share-random-numbers",
			breaks:  "each call of a script has its own random numbers",
			changes: in("shardkv/internal/batches/frames.go", "\t\tf.current.Questions = Questions{}\n", ""),
			killers: by(virtual, "TestEachCallOfAScriptHasItsOwnRandomNumbers"),
		},
		{
			name:    "commands-behind-an-ended-trial-stand",
			breaks:  "the read behind a script in a pipeline sees its write, also beside moves and kills",
			changes: in("internal/redis/resp/internal/pipeline/answer.go", "endedTrial = c\n", "\n"),
			killers: by(virtual, "TestScriptHistories"),
		},
		{
			name:    "trial-reads-groups-at-different-times",
			breaks:  "a script that only reads sees the keys of all groups as of one time",
			changes: in("shardkv/batch_fetch.go", "q.SkipSnapshot = !f.batch.NeedsSnapshot", "q.SkipSnapshot = true"),
			killers: by(virtual, "TestScriptHistories"),
		},
		{
			name:    "trial-is-dropped-with-its-client",
			breaks:  "a script writes although its client has disconnected",
			changes: in("internal/routing/gone.go", "!slices.ContainsFunc(c.Request.Ops, isTrial)", "true"),
			killers: by(virtual, "TestAScriptWritesAfterItsClientHasGone"),
		},
	}
}

// watchedKeyMutants returns bugs in WATCH of absent keys.
func watchedKeyMutants() []*mutant {
	const virtual = "./tests/virtual"
	return []*mutant{
		{
			name:    "exec-does-not-check-absent-keys",
			breaks:  "WATCH notices a key that came and went",
			changes: in("internal/redis/resp/absentkeys.go", "if answer.GetChanged() {", "if false && answer.GetChanged() {"),
			killers: by(virtual, "TestWatchNoticesAKeyThatCameAndWent"),
		},
		{
			name:    "batch-hides-a-key-that-came-and-went",
			breaks:  "a key that the programs of one batch create and delete leaves a trace",
			changes: in("internal/keys/keyspace/space.go", "k.lastValue != nil && !k.exists", "false"),
			killers: by(virtual, "TestWatchNoticesAKeyThatCameAndWentInOneBatch"),
		},
	}
}
