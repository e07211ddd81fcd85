package main

// respMutants returns bugs in the Redis port that make clients repeat commands or wait.
func respMutants() []*mutant {
	const resp = "./internal/redis/resp"
	return []*mutant{
		{
			name:    "error-makes-clients-repeat-a-pipeline",
			breaks:  "no error makes a client repeat a pipeline of which a part was executed",
			changes: in("internal/redis/resp/errors.go", `const notApplied = "NOTAPPLIED "`, `const notApplied = "TRYAGAIN "`),
			killers: by(resp, "TestPipelineIsAppliedOnce"),
		},
		{
			name:    "failure-after-partial-effect-reported-as-no-effect",
			breaks:  `an answer says "no effect" only if no part of the command had one`,
			changes: in("internal/redis/resp/keyspace.go", "} else if j.mayHaveRun {", "} else if false {"),
			killers: by(resp, "TestAFailureInPart"),
		},
		{
			name:    "each-command-waits-for-a-shard-that-is-down",
			breaks:  "a pipeline completes within about the time limit of one command",
			changes: in("internal/redis/resp/internal/pipeline/timeouts.go", "waited := t.waited(shards, isCrossShard, receivedAt)", "waited := time.Duration(0)"),
			killers: by(resp, "TestAPipelineTakesTheTimeOfACommand"),
		},
		{
			name:    "a-long-pipeline-waits-once-for-each-piece",
			breaks:  "a pipeline completes within about the time limit of one command, even if the server cannot execute all of it at once",
			changes: in("internal/redis/resp/input.go", "in.timer.Reset(aheadAfter)", "in.timer.Reset(time.Hour)"),
			killers: by(resp, "TestALongPipelineTakesTheTimeOfACommand"),
		},
		{
			name:    "read-ahead-counts-as-sent-before-the-outage",
			breaks:  "a command that was sent after an outage gets its full time limit, even if the client has never stopped sending",
			changes: in("internal/redis/resp/reader.go", "if arrivedAt.After(c.pipe.arrival.ReceivedAt) {", "if false {"),
			killers: by(resp, "TestAClientThatNeverStopsSending"),
		},
		{
			name:    "a-bulk-load-waits-again-for-a-shard-that-is-down",
			breaks:  "the commands behind a failed request get only a short attempt, even during a bulk load",
			changes: in("internal/redis/resp/internal/pipeline/timeouts.go", "case isBulk && waited == 0:", "case isBulk && waited < 2*fullTimeout:"),
			killers: by(resp, "TestALongPipelineTakesTheTimeOfACommand"),
		},
		{
			name:    "an-outage-shortens-later-commands",
			breaks:  "a command that is received after an outage gets its full time limit",
			changes: in("internal/redis/resp/internal/pipeline/timeouts.go", "longest = max(longest, timedOutAt.Sub(received))", "longest = max(longest, timedOutAt.Sub(received), t.fullTimeout*9/10)"),
			killers: by(resp, "TestNoCommandFailsAfterAnOutage"),
		},
		{
			name:    "attempts-too-short-for-a-slow-link",
			breaks:  "a command that has waited behind a failed one is sent only if enough time remains for a response over a slow link",
			changes: in("internal/redis/resp/internal/pipeline/timeouts.go", "WorthTrying(remaining, fullTimeout) {", "remaining > 0 {"),
			killers: by(resp, "TestNoCommandFailsAfterAnOutage"),
		},
		{
			name:    "commands-wait-until-replies-are-read",
			breaks:  "a pipeline is executed even if its replies are not read",
			changes: in("internal/redis/resp/output.go", "if o.state.CompareAndSwap(writeBegun, writeBlocked) {", "if false {"),
			killers: by(resp, "TestLongAllIsSentBeforeReading"),
			mayHang: true,
		},
		{
			name:    "closing-cuts-a-pipeline",
			breaks:  "a closing server executes the part of a pipeline that has arrived",
			changes: in("internal/redis/resp/reader.go", "isLastPipeline := c.server.closing.Load() && c.readPipeline()", "isLastPipeline := c.server.closing.Load()"),
			killers: by(resp, "TestCloseEndsBetweenPipelines"),
		},
		{
			name:    "crossing-request-overtakes-in-another-shard",
			breaks:  "a request with keys in several shards is submitted only when it is first in line in all of them",
			changes: in("internal/redis/resp/internal/pipeline/order.go", "if r.blockers > 0 {", "if r.blockers > 1 {"),
			killers: by(resp, "TestPipelinesKeepTheirOrder"),
		},
		{
			name:    "crossing-request-joined-too-late",
			breaks:  "a command joins a request only if no command on its keys came in between",
			changes: in("internal/redis/resp/internal/pipeline/order.go", "t.request != r", "t.request == nil"),
			killers: by(resp, "TestPipelinesKeepTheirOrder"),
		},
		{
			name:    "event-overtakes-earlier-writes",
			breaks:  "a command that can wake other clients takes effect after the earlier writes of its connection",
			changes: in("internal/redis/resp/internal/pipeline/wakeups.go", "if !p.progress.hasEnded(classWrite, c.lastWrite) {", "if false {"),
			killers: by(resp, "TestWakeupsComeLast"),
		},
		{
			name:    "commands-overtake-held-ones",
			breaks:  "commands on the same key take effect in the order in which the client has sent them",
			changes: in("internal/redis/resp/internal/pipeline/wakeups.go", "other.number > holder.number", "false"),
			killers: by("./internal/redis/resp/internal/pipeline", "TestOrder"),
		},
		{
			name:    "later-write-counts-as-part-of-a-wake-up",
			breaks:  "a write counts as part of a command that wakes other clients only until that command has completed",
			changes: in("internal/redis/resp/internal/pipeline/wakeups.go", "if w.key != nil && p.progress.hasEnded(classWakeup, p.progress.last()) {", "if false {"),
			killers: by("./internal/redis/resp/internal/pipeline", "TestOrder"),
		},
		{
			name:    "pipeline-adds-to-a-carried-request",
			breaks:  "no command joins a request that a combined request has taken along",
			changes: in("internal/redis/resp/internal/pipeline/request.go", " && !r.isCarried", ""),
			killers: by("./internal/redis/resp/internal/pipeline", "TestOrder"),
		},
		{
			name:    "pipeline-repeats-half-a-member",
			breaks:  "only the refused commands of a combined frame are sent again",
			changes: in("internal/redis/resp/internal/pipeline/combine.go", "m.items[n:], a, out)", "m.items, a, out)"),
			killers: by("./internal/redis/resp/internal/pipeline", "TestOrder"),
		},
		{
			name:    "pipeline-reuses-a-refused-member",
			breaks:  "the bytes of a refused request stay intact for its lane",
			changes: in("internal/redis/resp/internal/pipeline/combine.go", "slices.Clone(m.Message.Frame)", "m.Message.Frame[:]"),
			killers: by("./internal/redis/resp/internal/pipeline", "TestLaterCommandsLeaveACombinedRequestIntact"),
		},
		{
			name:    "pipeline-reuses-an-applied-member",
			breaks:  "the bytes of an applied request stay intact for its lane",
			changes: in("internal/redis/resp/internal/pipeline/combine.go", "if c.framed { // Otherwise", "if true { // Otherwise"),
			killers: by("./internal/redis/resp/internal/pipeline", "TestLaterCommandsLeaveACombinedRequestIntact"),
		},
		{
			name:    "pipeline-combines-only-on-one-shard",
			breaks:  "requests that wait for the same several shards are combined",
			changes: in("internal/redis/resp/internal/pipeline/combine.go", "next == nil || r.spread", "next == nil || len(r.Shards) > 1"),
			killers: by("./tests/virtual", "TestRedisHistoriesOnTwoShards"),
		},
		{
			name:    "pipeline-combines-a-watch",
			breaks:  "a transaction with WATCH keeps its conditions",
			changes: in("internal/redis/resp/internal/pipeline/order.go", "r.staysApart || len(r.Message.Compares) > 0", "false"),
			killers: by("./internal/redis/resp/internal/pipeline", "TestOrder"),
		},
		{
			name:    "pipeline-shares-a-refusal",
			breaks:  "each command of a combined request gets its own error",
			changes: in("internal/redis/resp/internal/pipeline/combine.go", " || a.Code == flotillav1.Code_INVALID", " || a.Code == flotillav1.Code_INTERNAL"),
			killers: by("./node", "TestMixedPipelinesKeepTheirOwnReplies"),
		},
		{
			name:    "pipeline-lets-a-script-overtake-a-message",
			breaks:  "the messages of a connection keep their order during a bulk load",
			changes: in("internal/redis/resp/internal/pipeline/wakeups.go", "areMessagesSent || !c.mayPublish", "true"),
			killers: by(resp, "TestHeldMessagesKeepTheirOrder"),
		},
		{
			name:    "pipeline-subscribes-before-its-message",
			breaks:  "a subscription gets no message that its connection has published before",
			changes: in("internal/redis/resp/reader.go", "if cmd.followsMessages() &&", "if false &&"),
			killers: by(resp, "TestAHeldMessageDelaysNoCommandOnKeys"),
		},
		{
			name:    "pipeline-waits-for-a-held-write",
			breaks:  "a wake-up never waits for a command that is held behind it",
			changes: in("internal/redis/resp/internal/pipeline/wakeups.go", "if len(h.commands) > 1 {", "if false {"),
			killers: by("./internal/redis/resp/internal/pipeline", "TestOrder"),
		},
		{
			name:    "combined-read-has-an-unknown-outcome",
			breaks:  "a read that fails says that it had no effect",
			changes: in("internal/redis/resp/results.go", "s.fail(errReadUnanswered)", "s.fail(fault)"),
			killers: by(resp, "TestACombinedReadHasNoUnknownOutcome"),
		},
		{
			name:    "combined-read-logs-large-values",
			breaks:  "a connection with large values keeps its reads out of the log",
			changes: in("internal/redis/resp/reread.go", "p.replies.recentValueBytes > loggedValueBytesMax", "false"),
			killers: by(resp, "TestLargeValuesStayOutOfTheLog"),
		},
		{
			name:    "combined-set-loses-its-ttl",
			breaks:  "a plain operation keeps its expiry when it runs as a program",
			changes: in("internal/redis/resp/asrun.go", "case put.TtlMs != 0:", "case false:"),
			killers: by(resp, "TestCombinedCommandsKeepTheirTimes"),
		},
		{
			name:    "combined-set-ignores-the-level",
			breaks:  "SET enters frames of programs only if all leaders accept it",
			changes: in("internal/redis/resp/asrun.go", ">= protocol.Level7", ">= protocol.Level6"),
			killers: by(resp, "TestSetEntersFramesOfProgramsFromLevel7"),
		},
		{
			name:    "combined-expire-loses-its-condition",
			breaks:  "a plain operation keeps its options when it runs as a program",
			changes: in("internal/redis/resp/asrun.go", "e.IfLater)", "false)"),
			killers: by("./tests/virtual", "TestRandomPipelinesAreAsInRedis"),
		},
		{
			name:    "combined-read-is-cached",
			breaks:  "a read that the client caches shares no request with writes",
			changes: in("internal/redis/resp/job.go", " || j.slot.isCached", " || false"),
			killers: by("./tests/virtual", "TestPromisesThatCostRoundTrips"),
		},
		{
			name:    "last-to-wait-is-served-first",
			breaks:  "clients that wait for a key are served in order of arrival",
			changes: in("internal/redis/resp/waitqueue.go", "q.entries = slices.Insert(q.entries, position, entry)", "q.entries = slices.Insert(q.entries, 0, entry)"),
			killers: by(resp, "TestWorkersTakeTurns"),
		},
		{
			name:    "newcomer-takes-the-element",
			breaks:  "a new client does not overtake those that are already waiting",
			changes: in("internal/redis/resp/waitcall.go", "!hasDueClient[competitionKey], wantsReaders && !entry.isDue()", "!hasDueClient[competitionKey], !entry.isDue()"),
			killers: by(resp, "TestNewcomersComeLast"),
		},
	}
}
