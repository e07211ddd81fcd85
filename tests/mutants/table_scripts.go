package main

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
			changes: in("internal/redis/resp/internal/pipeline/trials.go", "if slices.Contains(*e, shard) {", "if slices.Contains(*e, shard) && it.isTrial {"),
			killers: by("./internal/redis/resp/internal/pipeline", "TestOrder"),
		},
		{
			name:    "commands-overtake-undeclared-keys",
			breaks:  "a command waits for an earlier script that may use its key without declaring it",
			changes: in("internal/redis/resp/internal/pipeline/roaming.go", "\t\tr.last = number\n", ""),
			killers: by(virtual, "TestUndeclaredKeysKeepTheirOrder"),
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
			changes: in("internal/redis/resp/internal/pipeline/trials.go", "\t*e = append(*e, shard)\n", ""),
			killers: by(virtual, "TestScriptHistories"),
		},
		{
			name:    "trial-reads-groups-at-different-times",
			breaks:  "a script that only reads sees the keys of all groups as of one time",
			changes: in("shardkv/batch_fetch.go", "q.SkipSnapshot = !f.batch.NeedsSnapshot", "q.SkipSnapshot = true"),
			killers: by(virtual, "TestScriptHistories"),
		},
		{
			name:    "reading-script-never-catches-up",
			breaks:  "a script that only reads ends although the names of its keys keep changing",
			changes: in("shardkv/internal/batches/batch.go", "x.batch.noteLackingKeys(p)", ""),
			killers: by(virtual, "TestScriptsThatFollowAChangingKeyDoNotStarve"),
		},
		{
			name:    "trial-is-dropped-with-its-client",
			breaks:  "a script writes although its client has disconnected",
			changes: in("internal/routing/gone.go", "!slices.ContainsFunc(c.Request.Ops, isTrial)", "true"),
			killers: by(virtual, "TestAScriptWritesAfterItsClientHasGone"),
		},
		{
			name:    "trials-go-to-old-leaders",
			breaks:  "a leader of 0.7.0 never gets a script that may write as a read",
			changes: in("internal/redis/resp/job.go", "mayBeTried := knowsTrials && ", "mayBeTried := "),
			killers: by("./internal/redis/resp", "TestWhichCallsOfAScriptAreTrials"),
		},
	}
}
