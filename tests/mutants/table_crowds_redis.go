package main

// redisCrowdMutants returns bugs that let Redis clients exhaust a node or starve each other.
func redisCrowdMutants() []*mutant {
	const resp = "./internal/redis/resp"
	return []*mutant{
		{
			name:    "large-redis-command-reserves-no-memory",
			breaks:  "a large command is not read before memory is reserved for it",
			changes: in("internal/redis/resp/reader.go", "if d.weight <= c.owner.Allowance() {", "if true {"),
			killers: by(resp, "TestALargeCommandAsksBeforeItIsRead"),
		},
		{
			name:    "deep-redis-pipeline-reserves-no-memory",
			breaks:  "all commands of a pipeline count towards the connection's memory allowance",
			changes: in("internal/redis/resp/memory.go", "return m.held+extraBytes <= m.owner", "return extraBytes <= m.owner"),
			killers: by(resp, "TestADeepPipelineSlowsDownOnAFullNode"),
		},
		{
			name:    "redis-exec-reserves-no-memory",
			breaks:  "EXEC reserves memory for all commands of its transaction",
			changes: in("internal/redis/resp/reader.go", "weigh(bytes+tx.bytes,", "weigh(bytes,"),
			killers: by(resp, "TestRefusalsHaveNoEffect"),
		},
		{
			name:    "redis-reply-kept-although-too-large",
			breaks:  "a response that does not fit in memory is dropped, even if the leader has ignored the reply limit",
			changes: in("internal/redis/resp/reread.go", " && p.replies.owner.Fits(size)", ""),
			killers: by(resp, "TestADroppedReadKeepsItsPlace"),
		},
		{
			name:    "redis-read-holds-memory-while-waiting",
			breaks:  "a connection that waits for memory holds no other reserved memory",
			changes: in("internal/redis/resp/reread.go", "p.replies.grants.endAll()", ""),
			killers: by(resp, "TestADroppedReadKeepsItsPlace"),
		},
		{
			name:    "redis-reads-without-a-limit",
			breaks:  "many concurrent reads do not load all their values at once",
			changes: in("internal/redis/resp/pipe.go", "p.setReplyLimit(r)", ""),
			killers: by(resp, "TestACrowdOfReadsAsksBeforeItGetsTheValues"),
		},
		{
			name:    "stalled-redis-reader-stays",
			breaks:  "a client that reads nothing cannot make others wait forever",
			changes: in("internal/redis/resp/replies.go", "r.owner.AddPending(bytes - r.pendingBytes)", ""),
			killers: by(resp, "TestStalledClientsMakeRoom"),
		},
		{
			name:    "stalled-redis-uploader-stays",
			breaks:  "a client that stops in the middle of an upload cannot make others wait forever",
			changes: in("internal/flow/admit/upload.go", "u.owner.AddPending(bytes - u.pendingBytes)", ""),
			killers: by(resp, "TestStalledClientsMakeRoom"),
		},
		{
			name:    "stalled-redis-sender-stays",
			breaks:  "a client that stops in the middle of sending a command cannot make others wait forever",
			changes: in("internal/redis/resp/input.go", "in.owner.AddPending(bytes - in.awaitedBytes)", ""),
			killers: by(resp, "TestStalledClientsMakeRoom"),
		},
		{
			name:    "blocked-redis-command-keeps-its-memory",
			breaks:  "a client cannot hold reserved memory indefinitely",
			changes: in("internal/redis/resp/blocking.go", "j.c.pipe.endGrants()", ""),
			killers: by(resp, "TestABlockedCommandHoldsNoReservation"),
		},
		{
			name:    "gone-redis-client-does-not-stop-reads",
			breaks:  "reads stop when their client has disconnected",
			changes: in("internal/redis/resp/input.go", "s.readFailed(err)", ""),
			killers: by(resp, "TestReadsOfClientsThatGaveUpAreDropped"),
		},
		{
			name:    "half-closed-redis-client-dropped",
			breaks:  "a client that closes its sending direction gets its replies",
			changes: in("internal/redis/resp/hangup.go", "delay = h.patience", ""),
			killers: by(resp, "TestHalfClosedClientsGetTheirReplies"),
		},
	}
}
