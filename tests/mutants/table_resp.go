package main

// respMutants returns bugs in the Redis port that repeat, drop or reorder commands.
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
			name:    "closing-cuts-a-pipeline",
			breaks:  "a closing server executes the part of a pipeline that has arrived",
			changes: in("internal/redis/resp/reader.go", "isLastPipeline := c.server.closing.Load() && c.readPipeline()", "isLastPipeline := c.server.closing.Load()"),
			killers: by(resp, "TestCloseEndsBetweenPipelines"),
		},
		{
			name:    "crossing-request-overtakes-in-another-shard",
			breaks:  "a request with keys in several shards is submitted only when it is first in line in all of them",
			changes: in("internal/redis/resp/internal/pipeline/command.go", "c.IsOrdered || c.isCrossShard()", "c.IsOrdered"),
			killers: by("./internal/redis/resp/internal/pipeline", "TestOrder"),
		},
		{
			name:    "event-overtakes-earlier-writes",
			breaks:  "a command that can wake other clients takes effect after the earlier writes of its connection",
			changes: in("internal/redis/resp/job.go", "(p.IsRun && p.IsWrite) || j.cmd.Group == \"scripting\" || ", ""),
			killers: by(resp, "TestWakeupsComeLast"),
		},
		{
			name:    "pipeline-combines-a-watch",
			breaks:  "a transaction with WATCH keeps its conditions",
			changes: in("internal/redis/resp/internal/pipeline/command.go", "c.transaction != nil && c.Compares != nil", "false"),
			killers: by("./internal/redis/resp/internal/pipeline", "TestOrder"),
		},
		{
			name:    "pipeline-shares-a-refusal",
			breaks:  "each command of a combined request gets its own error",
			changes: in("internal/redis/resp/internal/pipeline/answer.go", "case isInvalid && len(r.commands) > 1:", "case isInvalid && len(r.commands) > OpsMax:"),
			killers: by("./node", "TestMixedPipelinesKeepTheirOwnReplies"),
		},
		{
			name:    "pipeline-lets-a-script-overtake-a-message",
			breaks:  "the messages of a connection keep their order during a bulk load",
			changes: in("internal/redis/resp/internal/pipeline/messages.go", "return c.MayPublish || (", "return ("),
			killers: by(resp, "TestHeldMessagesKeepTheirOrder"),
		},
		{
			name:    "pipeline-subscribes-before-its-message",
			breaks:  "a subscription gets no message that its connection has published before",
			changes: in("internal/redis/resp/reader.go", "if cmd.followsMessages() &&", "if false &&"),
			killers: by(resp, "TestAHeldMessageDelaysNoCommandOnKeys"),
		},
		{
			name:    "combined-read-has-an-unknown-outcome",
			breaks:  "a read that fails says that it had no effect",
			changes: in("internal/redis/resp/results.go", "s.fail(errReadUnanswered)", "s.fail(fault)"),
			killers: by(resp, "TestACombinedReadHasNoUnknownOutcome"),
		},
		{
			name:    "combined-set-loses-its-ttl",
			breaks:  "a plain operation keeps its expiry when it runs as a program",
			changes: in("internal/redis/resp/asrun.go", "case put.TtlMs != 0:", "case false:"),
			killers: by(resp, "TestCombinedCommandsKeepTheirTimes"),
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
		{
			name:    "failed-set-returns-an-empty-string",
			breaks:  "SET with NX and GET fails if it cannot return the value that it has found",
			changes: in("internal/redis/resp/results.go", "return missingValueFault(keyspace.Kind(r.GetType()))", `return ""`),
			killers: by("./tests/virtual", "TestTranslatedCommandsAreAsInRedis"),
		},
		{
			name:    "admit-drops-write-of-disconnected-client",
			breaks:  "a large Redis write runs even if its client has disconnected",
			changes: in("internal/redis/resp/admission.go", "owner.TakeEvenIfGone", "owner.Take"),
			killers: by("./internal/redis/resp", "TestALargeWriteRunsAfterItsClientHasGone"),
		},
		{
			name:    "admit-drops-upload-of-disconnected-client",
			breaks:  "a large Redis write is read to its end even if its client has disconnected",
			changes: in("internal/flow/admit/upload.go", "return wait(u.owner.gate.Anonymous())", "return err"),
			killers: by("./internal/redis/resp", "TestALargeWriteRunsAfterItsClientHasGone"),
		},
		{
			name:    "half-closed-redis-client-dropped",
			breaks:  "a client that closes its sending direction gets its replies",
			changes: in("internal/redis/resp/hangup.go", "delay = h.patience", ""),
			killers: by(resp, "TestHalfClosedClientsGetTheirReplies"),
		},
	}
}

// clientMutants returns bugs in how Redis clients find nodes, retry commands and cache values.
func clientMutants() []*mutant {
	const resp, node = "./internal/redis/resp", "./node"
	return []*mutant{
		{
			name:    "invalidation-overtakes-value",
			breaks:  "an invalidation never overtakes the value that it invalidates",
			changes: in("internal/redis/resp/tracking.go", "if recordsRead || recordsWrite || (isRead && t.Broadcast) {", "if recordsWrite {"),
			killers: by(resp, "TestNoInvalidationOvertakesAValue"),
		},
		{
			name:    "interrupted-watch-keeps-caches",
			breaks:  "clients with caches are notified if invalidations may be late",
			changes: in("client/watchstream.go", "if s.watcher.spec.namesOnly && !stopped {", "if false {"),
			killers: append(by(node, "TestAWatchOfNamesReportsInterruptions"), by("./tests/virtual", "TestCachesAreOutdatedOnlyBriefly")...),
		},
		{
			name:    "hidden-keys-appear-in-notifications",
			breaks:  "clients get no notifications about pages and receipts",
			changes: in("shardkv/internal/machine/selection.go", "return !keyname.IsHidden(e.Key) && (", "return ("),
			killers: by(node, "TestNotificationsAtAnyNode"),
		},
		{
			name:    "failed-script-runs-again",
			breaks:  "a script that has failed after a change gets a receipt (its stored reply)",
			changes: in("shardkv/internal/batches/once.go", "r.IsError() && !c.Once.KeepsErrors", "r.IsError()"),
			killers: by(node, "TestOnce"),
		},
		{
			name:    "receipt-ends-early",
			breaks:  "a receipt outlasts a failover",
			changes: in("shardkv/internal/batches/once.go", "env.Space.Now()+c.Once.KeepMs", "env.Space.Now()+c.Once.KeepMs/1000"),
			killers: by("./tests/virtual", "TestOnceCountsOnce"),
		},
		{
			name:    "timeout-has-no-receipt",
			breaks:  "a retry of a blocking command that timed out gets the same reply",
			changes: in("internal/redis/resp/blocking.go", "!receiptHasNull && !r.IsNull()", "!receiptHasNull"),
			killers: by(node, "TestOnce"),
		},
		{
			name:    "flushdb-clears-other-receipts",
			breaks:  "clearing a database keeps the receipts of other databases",
			changes: in("shardkv/internal/machine/effects.go", "if x.atLeastLevel3 {", "if false {"),
			killers: by(node, "TestOnce"),
		},
		{
			name:    "receipts-outlive-flushdb",
			breaks:  "clearing a database clears its receipts",
			changes: in("shardkv/internal/machine/effects.go", "isReceipt := x.atLeastLevel3 && r.Type == typeReceipt", "isReceipt := false"),
			killers: by(node, "TestOnce"),
		},
	}
}

// notificationMutants returns bugs in the keyspace notifications of the Redis port.
func notificationMutants() []*mutant {
	return []*mutant{
		{
			name:    "notifications-end-with-a-restart",
			breaks:  "notify-keyspace-events holds at nodes that restart or join",
			changes: in("internal/redis/resp/notificationclasses.go", `m != nil && m.KeyspaceEvents != ""`, "false"),
			killers: by("./tests/virtual", "TestNotificationsOfWritesOutliveNodes"),
		},
		{
			name:    "notifications-forget-the-type",
			breaks:  "the class of a notification is that of the key's type",
			changes: in("shardkv/internal/watches/events.go", "\t\te.ValueOmitted = false\n", "\t\te.ValueOmitted = false\n\t\te.Type = 0\n"),
			killers: by("./tests/virtual", "TestNotificationsAsRedis"),
		},
		{
			name:    "notifications-end-with-a-take-over",
			breaks:  "a successor inherits notify-keyspace-events",
			changes: in("internal/backup/create.go", "\tr.KeyspaceEvents = s.m.KeyspaceEvents\n", ""),
			killers: by("./cmd/flotilla", "TestSuccessorsInheritKeyspaceNotifications"),
		},
	}
}

// userLimitMutants returns bugs in the limits of users.
func userLimitMutants() []*mutant {
	const virtual = "./tests/virtual"
	return []*mutant{
		{
			name:    "user-limits-unlock-default",
			breaks:  "a limit does not change the rights of the default user",
			changes: in("internal/keys/access/user.go", "case keepsInitialRights:", "case keepsInitialRights && false:"),
			killers: by("./internal/keys/access", "TestALimitDoesNotUnlockTheDefaultUser"),
		},
		{
			name:    "user-limits-let-commands-overtake",
			breaks:  "no command of a pipeline overtakes one that the rate has refused",
			changes: in("internal/redis/resp/userlimits.go", "	l := &c.limits\n	switch {\n", "	l := &c.limits\n	l.rateFault, l.waited = \"\", 0\n	switch {\n"),
			killers: by(virtual, "TestARefusedCommandHasNoEffect"),
		},
		{
			name:    "user-limits-run-commands-at-the-timeout",
			breaks:  "a command that has waited for the rate does not run when its client times out",
			changes: in("internal/flow/admit/userlimit/pause.go", "if nextSecond == 0 {", "if nextSecond >= 0 {"),
			killers: by(virtual, "TestAWriteDoesNotRunWhenItsClientTimesOut"),
		},
	}
}
