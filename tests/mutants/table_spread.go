package main

// spreadMutants returns bugs in spread requests. Such a request has the commands of one pipeline for several shards
// of a group.
func spreadMutants() []*mutant {
	const routing, server = "./internal/routing", "./shardkv"
	return []*mutant{
		{
			name:    "spread-refusal-not-recorded",
			breaks:  "once a spread request is refused, none of its attempts takes effect",
			changes: in("shardkv/internal/leader/commit.go", "if number.Seq == 0 {", "if true {"),
			killers: by(server, "TestASpreadRequestWaitsForNoLock"),
		},
		{
			name:    "spread-read-ignores-locks",
			breaks:  "a read returns no value that a decided transaction has replaced",
			changes: in("shardkv/internal/reads/ops.go", "if o.Kind != unhindered {", "if o.Kind != unhindered && (o.Kind != Locked || r.layout != spreadOut) {"),
			killers: by(server, "TestASpreadRequestWaitsForNoLock"),
		},
		{
			name:    "spread-read-of-a-shard-that-is-gone",
			breaks:  "at most one group serves a shard",
			changes: in("shardkv/internal/reads/ops.go", "if o.Kind != unhindered {", "if o.Kind != unhindered && (o.Kind != notServed || r.layout != spreadOut) {"),
			killers: by(server, "TestASpreadRequestWithAShardOfAnotherGroup"),
		},
		{
			name:    "spread-results-in-the-order-of-shards",
			breaks:  "each operation gets its own result",
			changes: in("shardkv/answers.go", "\t\tc.spread.RestoreOrder(r)\n", ""),
			killers: by(server, "TestASpreadRequestIsOneCommand"),
		},
		{
			name:    "any-refusal-counts-as-recorded",
			breaks:  `an answer says "no effect" only if no attempt had one`,
			changes: in("internal/routing/router.go", "flotillav1.Code_INVALID && p.GetReplayed():", "flotillav1.Code_INVALID:"),
			killers: by(routing, "TestARefusedSpreadRequestHasNoEffect"),
		},
		{
			name:    "unframed-chain-keeps-ended-calls",
			breaks:  `a write that got the answer "no effect" has none`,
			changes: in("internal/routing/belowlevel4.go", "if c.mustRepack() {", "if false {"),
			killers: by(routing, "TestAnUnframedChainWithoutEffectLosesItsEndedCalls"),
		},
		{
			name:    "unframed-chain-keeps-calls-that-end-while-it-connects",
			breaks:  `a write that got the answer "no effect" has none`,
			changes: in("internal/routing/links.go", "case c.hasDroppedParts():", "case false:"),
			killers: by(routing, "TestAnUnframedChainLosesCallsThatEndWhileItConnects"),
		},
		{
			name:    "unframed-chain-with-unknown-outcome-is-repacked",
			breaks:  "a write takes effect at most once",
			changes: in("internal/routing/belowlevel4.go", " && !c.history.mayHaveEffect", ""),
			killers: by(routing, "TestSimulation"),
		},
		{
			name:    "unframed-chain-merges-conditional-writes",
			breaks:  "the result of a write says whether its own condition held",
			changes: in("internal/routing/belowlevel4.go", "ContainsFunc(c.Request.GetOps(), isConditional)", "ContainsFunc(c.Request.GetOps()[:0], isConditional)"),
			killers: by(routing, "TestOperationsExcludedFromAnUnframedChain"),
		},
		{
			name:    "commands-ordered-twice",
			breaks:  "only the Redis port orders the commands of a connection",
			changes: in("internal/redis/resp/pipe.go", "l.SetSerial()", "_ = l"),
			killers: by("./internal/redis/resp", "TestCommandsAreOrderedOnlyOnce"),
		},
		{
			name:    "pipeline-not-spread",
			breaks:  "a pipeline costs one log command for each group",
			changes: in("internal/redis/resp/internal/pipeline/order.go", "\t\tp.joinable[key] = r\n", "\t\t_ = key\n"),
			killers: by("./node", "TestLongWhatAPipelineCosts"),
		},
		{
			name:    "serial-lane-forgets-unknown-writes",
			breaks:  "a write with an unknown outcome cannot take effect after a later call",
			changes: in("internal/routing/lane.go", "c.unqueued && !isOutcomeUnknown {", "c.unqueued {"),
			killers: by(routing, "TestASerialLaneClosesAllNumbersThatWereGivenUp"),
		},
		{
			name:    "serial-lane-overtakes-unknown-writes",
			breaks:  "a write with an unknown outcome cannot take effect after a later call",
			changes: in("internal/routing/lane.go", "l.Serial && !slices.ContainsFunc(c.laneShards, l.hasQueue) {", "l.Serial {"),
			killers: by(routing, "TestASerialLaneClosesAllNumbersThatWereGivenUp"),
		},
		{
			name:    "commands-keep-order-only-in-their-home-shard",
			breaks:  "a command with an unknown outcome cannot take effect after a later one on any of its keys",
			changes: in("internal/routing/router.go", "if c.Lane != nil && hasRedisCommands(c.Request) {", "if false {"),
			killers: by(routing, "TestAnUnknownRequestIsClosedInAllItsShards"),
		},
		{
			name:    "spread-request-waits-for-another-shard",
			breaks:  "a client does not record a wrong owner of a shard",
			changes: in("shardkv/internal/leader/moves.go", "importing && (r.IfHeld != Split || shard == r.Shard) {", "importing {"),
			killers: by(server, "TestASpreadRequestWithAShardThatDoesNotArrive"),
		},
		{
			name:    "wrong-owner-is-asked-for-ever",
			breaks:  "a client eventually finds the group that serves a shard",
			changes: in("internal/routing/routes.go", "case newGroup == 0:", "case newGroup == 0 && false:"),
			killers: by(routing, "TestMovedToAGroupThatKnowsNothing"),
		},
		{
			name:    "spread-request-overtakes",
			breaks:  "commands on the same key take effect in order",
			changes: in("internal/redis/resp/internal/pipeline/request.go", "return r.blockers > 0 && part.FrameGroup != 0", "return part.FrameGroup != 0"),
			killers: by("./internal/redis/resp/internal/pipeline", "TestOrder"),
		},
	}
}
