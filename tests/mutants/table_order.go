package main

// orderMutants break the order of Redis pipelines.
func orderMutants() []*mutant {
	const (
		resp     = "./internal/redis/resp"
		pipeline = resp + "/internal/pipeline"
		routing  = "./internal/routing"
		virtual  = "./tests/virtual"
	)
	order := by(pipeline, "TestOrder")
	return []*mutant{
		{
			name:    "pipelines-lose-their-order",
			breaks:  "a pipeline takes effect in the order in which it was sent",
			changes: in("internal/redis/resp/conn.go", "p.finder == nil\n\tc.job", "false\n\tc.job"),
			killers: by(virtual, "TestPipelinesAgreeWithOneOrder"),
		},
		{
			name:    "copies-have-gaps-in-pipelines",
			breaks:  "a restore has a prefix of each pipeline",
			changes: in("internal/redis/resp/job.go", " >= protocol.Level9)", " > protocol.Level9)"),
			killers: by(virtual, "TestCopiesHaveAPrefixOfEachPipeline"),
		},
		{
			name:    "second-request-in-flight",
			breaks:  "a connection has one request in flight",
			changes: in("internal/redis/resp/internal/pipeline/order.go", "case p.started == 0:", "case p.started <= 1:"),
			killers: order,
		},
		{
			name:    "frame-for-several-shards",
			breaks:  "commands on several shards take effect together",
			changes: in("internal/redis/resp/internal/pipeline/plan.go", " || c.avoidsFrame || result.isCrossShard", " || c.avoidsFrame"),
			killers: order,
		},
		{
			name:    "write-follows-a-failed-one",
			breaks:  "the writes behind a failed write do not run",
			changes: in("internal/redis/resp/internal/pipeline/skips.go", "c.number > failed.number &&", "c.number < failed.number &&"),
			killers: order,
		},
		{
			name:    "flush-follows-a-failed-write",
			breaks:  "commands outside the pipeline do not follow a failed write either",
			changes: in("internal/redis/resp/internal/pipeline/skips.go", "\t\tp.writeFailedAt = now\n", ""),
			killers: by(resp, "TestWhatFollowsAFailedWrite"),
		},
		{
			name:    "programs-lock-hot-keys",
			breaks:  "the commands on hot keys travel alone after a conflict",
			changes: in("internal/redis/resp/internal/pipeline/hotkeys.go", "\treturn commands[:first]\n", "\treturn commands[:max(first, len(commands))]\n"),
			killers: by(pipeline, "TestCommandsOnHotKeysTravelAlone"),
		},
		{
			name:    "shared-home-is-not-probed",
			breaks:  "a router learns whether the home of shared transactions is up",
			changes: in("internal/routing/shared.go", "\tprobeSharedHome(now, r)\n", ""),
			killers: by(routing, "TestASilentHomeIsProbedAndDelaysNoTransactionForLong"),
		},
	}
}
