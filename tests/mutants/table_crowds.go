package main

// crowdMutants returns bugs that show when a node or a link is overloaded.
func crowdMutants() []*mutant {
	return []*mutant{
		{
			name:    "crowd-resends-queued-request",
			breaks:  "a request that waits behind others is not sent again",
			changes: in("internal/routing/router.go", " || r.waitsInBacklog(now, c)", ""),
			killers: by("./tests/virtual", "TestASlowLinkCarriesEachValueOnce"),
		},
		{
			name:    "crowd-kv-reply-limit-ignored",
			breaks:  "a response that exceeds the request's reply limit is not sent, because the port has no memory for it",
			changes: in("shardkv/read_memory.go", "r.limit > 0 && length > r.limit", "false"),
			killers: by("./shardkv", "TestAnAnswerNeedsRoom"),
		},
		{
			name:    "crowd-kv-write-response-reserves-no-memory",
			breaks:  "the response to a write needs reserved memory",
			changes: in("shardkv/submit.go", "if resultBytes > 0 {", "if resultBytes < 0 {"),
			killers: by("./shardkv", "TestAWriteHasNoEffectUntilItsAnswerHasRoom"),
		},
		{
			name:    "crowd-kv-script-response-reserves-no-memory",
			breaks:  "the response to a script needs reserved memory",
			changes: in("shardkv/submit.go", "c.program.Room = c", ""),
			killers: by("./shardkv", "TestAWriteHasNoEffectUntilItsAnswerHasRoom"),
		},
		{
			name:    "crowd-kv-possibly-applied-write-is-renumbered",
			breaks:  "a write that may have had an effect gets no new sequence number",
			changes: in("internal/routing/replylimit.go", "if c.history.mayHaveEffect {", "if false {"),
			killers: by("./internal/routing", "TestAWriteAsksForRoomOnlyIfItHadNoEffect"),
		},
		{
			name:    "crowd-kv-frame-reads-whole-large-collection",
			breaks:  "a command in a frame (a request that many callers share) never reads a whole large collection",
			changes: in("shardkv/internal/batches/frames.go", "\t\tf.rememberLargeKeys()", ""),
			killers: by("./shardkv", "TestReadsInAFrameDoNotBuildOnEachOther"),
		},
		{
			name:    "crowd-kv-reply-reserves-no-memory",
			breaks:  "a large response waits for memory",
			changes: in("shardkv/read_memory.go", "return c.origin.hasMemoryFor(length)", "return true"),
			killers: by("./shardkv", "TestAnAnswerNeedsRoom"),
		},
		{
			name:    "crowd-kv-leader-ignores-lack-of-memory",
			breaks:  "a leader that is out of memory refuses large forwarded requests",
			changes: in("shardkv/origin.go", "c.server.options.Gate.Short()", "false"),
			killers: by("./shardkv", "TestALeaderLowOnMemoryRefusesLargeForwardedRequests"),
		},
		{
			name:    "crowd-kv-read-outlives-its-caller",
			breaks:  "long reads are dropped if their caller has disconnected",
			changes: in("shardkv/submit.go", "s.options.Gate.ByTag(c.owner).Close()", ""),
			killers: by("./shardkv", "TestSlowReadsTakeTurnsAndEndWithTheirCaller"),
		},
		{
			name:    "crowd-kv-sends-no-keepalive",
			breaks:  "a client whose request waits at a node gets keepalives, and does not repeat the request",
			changes: in("shardkv/stream_signs.go", "b.keepAlive()", ""),
			killers: by("./shardkv", "TestAClientThatWaitsRepeatsNothing"),
		},
		{
			name:    "crowd-kv-retry-forgets-overload",
			breaks:  "a read that an overloaded node has delayed fails with ErrBusy",
			changes: in("internal/routing/retry.go", "c.history.delayed = c.wasDelayed()", ""),
			killers: by("./client", "TestADelayedReadTimesOutAsBusy"),
		},
		{
			name:    "crowd-redis-half-closed-counts-as-disconnected",
			breaks:  "a half-closed client is served, unless other clients are disconnecting",
			changes: in("internal/redis/resp/hangup.go", "if h.shared.areClientsDisconnecting() {", "if true {"),
			killers: by("./internal/redis/resp", "TestHalfClosedClientsGetTheirReplies"),
		},
		{
			name:    "crowd-kv-renewal-waits",
			breaks:  "a lock's renewal overtakes the other calls of its client",
			changes: in("client/link.go", "if s.Urgent &&", "if false &&"),
			killers: by("./shardkv", "TestALockIsRenewedWhileItsClientWaits"),
		},
		{
			name:    "crowd-kv-event-reserves-no-memory",
			breaks:  "a large event waits for memory",
			changes: in("shardkv/watch_room.go", "r.owner == nil || bytes <=", "true || bytes <="),
			killers: by("./shardkv", "TestLargeEventsWaitForMemory"),
		},
		{
			name:    "crowd-kv-idle-watch-falls-behind-history",
			breaks:  "a watch without events still advances, so that the history does not drop its position",
			changes: in("shardkv/internal/watches/waker.go", "if wakeAll || k.reader", "if wakeAll && k.reader"),
			killers: by("./shardkv", "TestACommitWakesTheWatchesThatItConcerns"),
		},
		{
			name:    "crowd-lock-needs-watch",
			breaks:  "locks and blocking commands poll if they get no watch",
			changes: in("client/poll.go", "s.endsIfBusy = true", "s.endsIfBusy = false"),
			killers: by("./tests/virtual", "TestLocksAndBlockingCommandsNeedNoWatch"),
		},
		{
			name:    "crowd-scripts-compile-without-memory",
			breaks:  "compiling a script reserves its memory",
			changes: in("internal/redis/script/cache.go", "if reserve != nil && len(source) <= sourceBytesMax {", "if false {"),
			killers: by("./internal/redis/resp", "TestCompilingWaitsForMemory"),
		},
		{
			name:    "crowd-etcd-response-buffers-too-large",
			breaks:  "an etcd response gets a buffer of about its size",
			changes: in("internal/protocol/wire/codec.go", "return Marshal(v)", "return c.standard.Marshal(v)"),
			killers: by("./internal/protocol/wire", "TestAResponseTakesAtMostTwiceItsSize"),
		},
	}
}
