package main

import "slices"

// historyMutants returns bugs that flotilla check and the histories through the Redis port must find.
func historyMutants() []*mutant {
	const notLinearizable = "not linearizable"
	histories := killer{pkg: "./tests/virtual", test: "TestRedisHistories", wantOutput: notLinearizable}
	checkAtRedisPorts := killer{pkg: "./cmd/flotilla", test: "TestCheckCoversRedisPorts", wantOutput: notLinearizable}
	checkAtFollowers := killer{pkg: "./cmd/flotilla", test: "TestCheckCoversFollowers", wantOutput: notLinearizable}
	return []*mutant{
		{
			// Lease marks the votes on a move, which stay correct. Otherwise a move hangs before the history is checked.
			name:   "history-follower-reads-without-a-read-index",
			breaks: "a follower serves a read only after its leader has confirmed a read index",
			changes: slices.Concat(
				in("raft/multiraft/reads.go", "if wrongReads {",
					"if r.core.Role() != raft.Leader && !slices.ContainsFunc(reads, func(rd read) bool { return rd.opt.Lease }) {"),
				in("shardkv/move_vote.go", "ReadOptions{Follower: true}", "ReadOptions{Follower: true, Lease: true}"),
			),
			killers: []killer{histories, checkAtRedisPorts, checkAtFollowers},
		},
		{
			// The ID marks the shortcut's reads, so that all other reads stay correct.
			name:   "history-shortcut-reads-without-a-read-index",
			breaks: "a node serves a single Redis read from its own replica only after a read index",
			changes: slices.Concat(
				in("node/internal/shortcut/lane.go", "r.message[0] = &r.nearby", "r.nearby.Id = 1 << 63\nr.message[0] = &r.nearby"),
				in("shardkv/read.go", "if r.hasAskedIndex {", "if r.hasAskedIndex || c.id == 1<<63 {")),
			killers: []killer{histories, checkAtRedisPorts},
		},
		{
			name:    "history-read-overtakes-the-write-before-it",
			breaks:  "a read sees the write that precedes it on its connection",
			changes: in("internal/redis/resp/internal/pipeline/order.go", "if t.request != nil {\n\t\tt.request.next", "if t.request != nil && r.IsWrite {\n\t\tt.request.next"),
			killers: []killer{histories},
		},
	}
}
