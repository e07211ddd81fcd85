package main

// frameMutants returns bugs in frames. A frame carries the small commands of many callers to one
// group. A lane is the sequence of calls of one caller, and a program is a set of Redis commands
// that run together.
func frameMutants() []*mutant {
	const (
		routing, server = "./internal/routing", "./shardkv"
		parts           = "internal/routing/frameparts.go"
		machine         = "shardkv/internal/machine/"
		keepsPlace      = "TestACallThatHasEndedKeepsItsPlaceInTheFrame"
	)
	seeds := func(test, n string) []killer {
		return []killer{{pkg: "./tests/sim", test: test, args: []string{"-seeds", n}}}
	}
	lostUpdates := seeds("TestRaces", "200")
	lostUpdates[0].wantOutput = "violation: Lost Updates"
	return []*mutant{
		{
			name:   "reused-call-keeps-its-options",
			breaks: "a put that reuses the memory of an earlier put does not inherit its condition",
			changes: in("client/reuse.go",
				"*k = keyCall{}", "k.pendingCall = pendingCall{}"),
			killers: by("./tests/virtual", "TestCallsInFramesLeaveNothingToEachOther"),
		},
		{
			name:   "reused-call-is-still-sent",
			breaks: "the memory of a request is not reused while a connection may still send it",
			changes: in("internal/routing/call.go",
				"c.framing.answered && ", ""),
			killers: by("./internal/routing", "TestOnlyACallThatAFrameHasAnsweredIsReusable"),
		},
		{
			name:   "reused-response-memory-is-still-needed",
			breaks: "the memory of responses is reused only after all replies are written",
			changes: in("internal/redis/resp/replies.go",
				"\t\tr.answers = r.answers[:0]\n\t}", "\t}\n\tr.answers = r.answers[:0]"),
			killers: by("./internal/redis/resp", "TestAnswersStayUntilTheirRepliesAreWritten"),
		},
		{
			name:    "frame-command-overtakes-a-refused-one",
			breaks:  "the commands of a connection on one shard take effect in order",
			changes: in("internal/protocol/frame/command.go", "return !slices.Contains(o.refusedShards, h.Shard)", "return true"),
			killers: by(server, "TestAFrameWaitsForNoLock"),
		},
		{
			name:    "frame-writes-a-locked-key",
			breaks:  "a locked key does not change",
			changes: in(machine+"frame.go", " && !sh.touchesLockedKey(compares, ops, nil) && ", " && "),
			killers: by(server, "TestAFrameWaitsForNoLock"),
		},
		{
			name:    "frame-writes-a-shard-that-has-moved",
			breaks:  "at most one group serves a shard",
			changes: in(machine+"frame.go", "sh != nil && sh.State.Serves() && ", "sh != nil && "),
			killers: by("./shardkv/internal/machine", "TestAFrameWritesNoShardThatHasLeft"),
		},
		{
			name:    "frame-applied-twice",
			breaks:  "a frame takes effect at most once",
			changes: in(machine+"frame.go", "return a, m.recordAnswer(b, s, n, a)", "return a, nil"),
			killers: seeds("TestSeeds", "200"),
		},
		{
			name:    "frame-reads-a-locked-key",
			breaks:  "a read returns no value that a decided transaction has replaced",
			changes: in("shardkv/internal/reads/frame.go", "o.Kind == noObstacle", "o.Kind == noObstacle || o.Kind == Locked"),
			killers: by(server, "TestAFrameWaitsForNoLock"),
		},
		{
			name:    "frame-returns-large-string-without-its-pages",
			breaks:  "a read of a large string includes its pages",
			changes: in("shardkv/internal/machine/frame_read.go", "|| needsPages ||", "|| needsPages && false ||"),
			killers: by(server, "TestLargeValuesStayOutOfFrames"),
		},
		{
			name:    "frame-reads-an-expired-key",
			breaks:  "no read finds a key after its expiry",
			changes: in("shardkv/internal/machine/frame_read.go", "|| hasJustExpired", "|| hasJustExpired && false"),
			killers: by(server, "TestAFrameReadsNoKeyThatHasExpiredByTheClock"),
		},
		{
			name:    "frame-program-reads-an-expired-key",
			breaks:  "no program finds a key after its expiry",
			changes: in("shardkv/internal/reads/frame.go", "keys.refusesExpired = true", ""),
			killers: by(server, "TestAFrameReadsNoKeyThatHasExpiredByTheClock"),
		},
		{
			name:    "frame-of-programs-compares-nothing",
			breaks:  "a program takes effect only if the keys that it has read are unchanged",
			changes: in(machine+"frame_programs.go", "basis); !holds || err != nil {", "basis); !holds && err != nil {"),
			killers: seeds("TestSmallSeeds", "400"),
		},
		{
			name:   "frame-of-programs-overwrites-later-writes",
			breaks: "a program overwrites no write that came after its read",
			changes: in(machine+"frame_programs.go", "basis); !holds || err != nil {",
				"basis); !holds && (len(part.Ops) != 1 || part.Ops[0].Kind != OpPut) || err != nil {"),
			killers: lostUpdates,
		},
		{
			name:    "frame-returns-results-of-unapplied-programs",
			breaks:  "a command gets its result only if it has taken effect",
			changes: in("shardkv/internal/leader/batch.go", "b.DonePrograms[i].Answer.Results[0] = a.Results[i]", "_ = a"),
			killers: append(by(server, "TestAConflictConcernsOneShard"), lostUpdates...),
		},
		{
			name:    "frame-script-uses-another-shard",
			breaks:  "in a batch of frames, the commands for one shard do not depend on another shard",
			changes: in("shardkv/internal/batches/frames.go", "return f.IsDeclared(name) || ", "return true || "),
			killers: by(server, "TestScriptsInAFrameAreConfined"),
		},
		{
			name:    "frame-loses-a-message",
			breaks:  "what a script publishes is delivered",
			changes: in("shardkv/internal/batches/frames.go", " && space.Published() == 0", ""),
			killers: by(server, "TestScriptsInAFrameAreConfined"),
		},
		{
			name:    "frame-ignores-rights",
			breaks:  "a request accesses only the keys that its user has rights to",
			changes: in("shardkv/internal/requests/frame.go", " || !permits(u, c) {", " {"),
			killers: by(server, "TestRandomRequestsKeepToTheirRights"),
		},
		{
			name:    "frame-program-ignores-rights",
			breaks:  "a program accesses only the keys that its user has rights to",
			changes: in("shardkv/internal/requests/frame.go", " || permitRun(u, &run) == nil)", " || true)"),
			killers: by(server, "TestRandomRequestsKeepToTheirRights"),
		},
		{
			name:    "frame-does-not-check-the-shard-of-a-key",
			breaks:  "a key is stored only in its shard",
			changes: in("shardkv/internal/requests/frame.go", " == shardmap.ShardID(shard)", " == sharding.Shard(key)"),
			killers: by(server, "TestAnInvalidPartOfAFrameIsRefusedAlone"),
		},
		{
			name:    "frame-sends-a-dropped-call",
			breaks:  `a call that was answered "no effect" has none`,
			changes: in("internal/routing/attempt.go", "\tc.skipDropped()\n", ""),
			killers: by(routing, keepsPlace),
		},
		{
			name:    "frame-repeats-an-abandoned-write",
			breaks:  "a write is not sent again after its caller has given up",
			changes: in(parts, "f.state != stateFilling {", "f.state != stateFilling && !inDoubt {"),
			killers: by(routing, keepsPlace),
		},
		{
			name:    "frame-returns-outcome-of-another-command",
			breaks:  "a caller that asks for the outcome of its write gets that of its own command in the frame",
			changes: in(parts, "withCommandIndex(c.framing.firstCommand)", "withCommandIndex(0)"),
			killers: by(routing, keepsPlace),
		},
		{
			name:    "frame-with-unknown-outcome-is-forgotten",
			breaks:  "the outcome of a write can be queried",
			changes: in("internal/routing/router.go", " || (c.isFrame() && c.frameState.inDoubt) {", " {"),
			killers: by(routing, keepsPlace),
		},
		{
			name:    "frame-with-unknown-outcome-is-split-and-resent",
			breaks:  "a write takes effect at most once, even if its shard moves",
			changes: in("internal/routing/retry.go", "actionFollowMove && !h.mayHaveEffect {", "actionFollowMove {"),
			killers: by(routing, "TestAFrameFollowsItsShardOnlyInDoubt"),
		},
		{
			name:    "frame-number-closed-by-the-timeout-of-one-caller",
			breaks:  "one caller's timeout does not make the outcome of another caller's write unknown",
			changes: in("internal/routing/lane.go", "c.number.borrowed = true", "c.number.borrowed = false"),
			killers: by(routing, "TestALaneClosesTheNumberOfAFrame"),
		},
	}
}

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
			changes: in("shardkv/internal/reads/ops.go", "if o.Kind != noObstacle {", "if o.Kind != noObstacle && (o.Kind != Locked || r.layout != spreadOut) {"),
			killers: by(server, "TestASpreadRequestWaitsForNoLock"),
		},
		{
			name:    "spread-read-of-a-shard-that-is-gone",
			breaks:  "at most one group serves a shard",
			changes: in("shardkv/internal/reads/ops.go", "if o.Kind != noObstacle {", "if o.Kind != noObstacle && (o.Kind != notServed || r.layout != spreadOut) {"),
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
			changes: in("internal/routing/response.go", "flotillav1.Code_INVALID && p.GetReplayed():", "flotillav1.Code_INVALID:"),
			killers: by(routing, "TestARefusedSpreadRequestHasNoEffect"),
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
	}
}

// failoverMutants returns bugs in how clients retry a write that may have had an effect.
func failoverMutants() []*mutant {
	const routing, failover = "./internal/routing", "internal/routing/failover.go"
	return []*mutant{
		{
			name:    "failover-takes-a-new-number",
			breaks:  "a write that leaves a silent node takes effect once",
			changes: in(failover, "\tc.history.redirects = 0\n", "\tc.history.redirects = 0\n\tc.numbered = c.numbered && c.party != nil\n"),
			killers: by(routing, "TestAWriteLeavesASilentLeaderAfterTheElection"),
		},
		{
			name:    "failover-forgets-the-first-attempt",
			breaks:  "a write that has left a silent node may have had an effect there",
			changes: in(failover, "cause := CauseSilent", "cause := CauseUnsent"),
			killers: by(routing, "TestAWriteLeavesASilentLeaderAfterTheElection"),
		},
		{
			name:    "failover-overtakes-messages",
			breaks:  "a command that may publish stays until a former leader would check that its caller waits",
			changes: in(failover, "case mayPublish(c.Request):", "case false:"),
			killers: by(routing, "TestACommandThatMayPublishLeavesOnlyALostNode"),
		},
		{
			name:    "crowd-kv-possibly-applied-write-is-renumbered",
			breaks:  "a write that may have had an effect gets no new sequence number",
			changes: in("internal/routing/replylimit.go", "if c.history.mayHaveEffect {", "if false {"),
			killers: by("./internal/routing", "TestAWriteAsksForRoomOnlyIfItHadNoEffect"),
		},
	}
}
