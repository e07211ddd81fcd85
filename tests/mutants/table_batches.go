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
			name:    "fence-lets-writes-pass",
			breaks:  "plain writes wait for a program that has failed too often because of them",
			changes: in("shardkv/internal/locks/table.go", "return w.Mode == Write && w.arrivalNumber > h.addedAt", "return false"),
			killers: by("./shardkv/internal/leader", "TestWritesWaitForAFence"),
		},
		{
			name:    "lock-waits-for-a-fence",
			breaks:  "a request for a lock does not queue behind plain writes that a fence holds back",
			changes: in("shardkv/internal/locks/table.go", "if !overtakes(q.waiters[i]) {", "if i >= 0 {"),
			killers: by("./shardkv/internal/locks", "TestNoLockWaitsForAFence"),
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
			name:    "two-groups-run-programs-on-the-same-keys",
			breaks:  "a group redirects programs if a group with a higher ID runs programs on the same keys",
			changes: in("shardkv/internal/leader/program.go", "known && !p.IsReadOnly &&", "known && false &&"),
			killers: by(server, "TestProgramsOnTheSameKeysHaveOneHome"),
		},
		{
			name:    "source-of-program-keeps-message-buffer",
			breaks:  "a program does not keep the buffer of the message that delivered it",
			changes: in("shardkv/internal/batches/languages.go", "c.Args[1] = bytes.Clone(c.Args[1])", "_ = bytes.Clone(c.Args[1])"),
			killers: by(server, "TestAProgramHasItsOwnMemory"),
		},
		{
			name:    "lower-group-is-the-home",
			breaks:  "a program that uses a key of a group with a higher ID is sent there, even if the key is cached",
			changes: in("shardkv/batch_keys.go", "owner < x.batch.group.id", "owner != x.batch.group.id"),
			killers: by(server, "TestAHigherGroupIsTheHome"),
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
