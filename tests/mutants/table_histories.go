package main

// historyMutants returns bugs that flotilla check and the histories through the Redis port must find.
func historyMutants() []*mutant {
	const notLinearizable = "not linearizable"
	histories := killer{pkg: "./tests/virtual", test: "TestRedisHistories", wantOutput: notLinearizable}
	checkAtRedisPorts := killer{pkg: "./cmd/flotilla", test: "TestCheckCoversRedisPorts", wantOutput: notLinearizable}
	checkAtFollowers := killer{pkg: "./cmd/flotilla", test: "TestCheckCoversFollowers", wantOutput: notLinearizable}
	return []*mutant{
		{
			name:    "history-follower-reads-without-a-read-index",
			breaks:  "a follower serves a read only after its leader has confirmed a read index",
			changes: in("raft/multiraft/reads.go", "if wrongReads {", "if r.core.Role() != raft.Leader {"),
			killers: []killer{histories, checkAtRedisPorts, checkAtFollowers},
		},
	}
}
