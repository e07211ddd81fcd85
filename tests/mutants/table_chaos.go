package main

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
			name:    "no-relay-through-a-third-node",
			breaks:  "two nodes whose link is cut reach each other through a third",
			changes: in("node/internal/relay/route.go", "if !isPeer {", "if true || !isPeer {"),
			killers: chaos("TestLinks"),
		},
		{
			name:    "archive-starts-over-after-restart",
			breaks:  "a restarted archive continues where the previous one ended",
			changes: in("internal/backup/create.go", "Restorable(RecordsOf(m.ClusterID, records))", "Restorable(RecordsOf(m.ClusterID, records)[:0])"),
			killers: chaos("TestArchive"),
		},
	}
}
