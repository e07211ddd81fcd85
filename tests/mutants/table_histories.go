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
			// A negative Stale marks the votes on a move, which stay correct. Otherwise a move hangs before the history is checked.
			name:   "history-follower-reads-without-a-read-index",
			breaks: "a follower serves a read only after its leader has confirmed a read index",
			changes: slices.Concat(
				in("raft/multiraft/reads.go", "if wrongReads {",
					"if r.core.Role() != raft.Leader && !slices.ContainsFunc(reads, func(rd read) bool { return rd.opt.Stale < 0 }) {"),
				in("shardkv/move_vote.go", "ReadOptions{Follower: true}", "ReadOptions{Follower: true, Stale: -1}"),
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
			changes: in("internal/redis/resp/internal/pipeline/order.go", "case p.started == 0:", "case p.started >= 0:"),
			killers: by(histories.pkg, "TestPipelinesAgreeWithOneOrder"),
		},
	}
}

// chaosMutants returns bugs that prove that the checks of tests/chaos can fail. Each builds the
// product, and runs a cluster for up to two minutes.
func chaosMutants() []*mutant {
	chaos := func(test string) []killer {
		return []killer{{pkg: "./tests/chaos", test: test, args: []string{"-tags", "chaos", "-timeout", "10m", "-duration", "2m", "-chaos.seed", "1"}}}
	}
	return []*mutant{
		{
			name:    "reads-without-a-quorum",
			breaks:  "a replica serves a read only after it has applied everything that was committed earlier",
			changes: in("raft/multiraft/rightreads.go", "const wrongReads = false", "const wrongReads = true"),
			killers: chaos("TestChaos"),
		},
		{
			name:    "leader-commits-alone",
			breaks:  "a leader commits only entries that a majority has stored",
			changes: in("raft/commit.go", "return uint64(r.matchOf(id))", "return uint64(r.log.durable)"),
			killers: chaos("TestChaos"),
		},
		{
			name:    "writes-have-no-session",
			breaks:  "a write that is sent again takes effect once",
			changes: in("shardkv/internal/machine/apply_write.go", "if w.Session.Seq == 0 {", "if w.Session.Seq >= 0 {"),
			killers: chaos("TestChaos"),
		},
		{
			name:    "resumed-watch-skips-one",
			breaks:  "a watch that is resumed reports the change right after its token",
			changes: in("shardkv/internal/watches/events.go", "c.version = version\n", "c.version = version + 1\n"),
			killers: chaos("TestChaos"),
		},
		{
			name:    "other-groups-conditions-ignored",
			breaks:  "a transaction commits only if its conditions hold in all groups",
			changes: in("shardkv/internal/machine/txn.go", "a.Verdict = verdict\n", "a.Verdict = VerdictComparesHold\n"),
			killers: chaos("TestChaos"),
		},
		{
			name:    "reads-ignore-locked-keys",
			breaks:  "a read waits for a key that a transaction has locked",
			changes: in("shardkv/internal/machine/txn_lock.go", "(!isLocked || visit(key))", "(!isLocked || true)"),
			killers: chaos("TestChaos"),
		},
		{
			name:    "archive-starts-over-after-restart",
			breaks:  "a restarted archive continues where the previous one ended",
			changes: in("internal/backup/create.go", "Restorable(RecordsOf(m.ClusterID, records))", "Restorable(RecordsOf(m.ClusterID, records)[:0])"),
			killers: chaos("TestArchive"),
		},
	}
}
