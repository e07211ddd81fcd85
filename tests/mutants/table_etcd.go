package main

// etcdMutants returns bugs in virtual etcds and their port.
func etcdMutants() []*mutant {
	const store = "./internal/etcd/store"
	return []*mutant{
		{
			name:    "etcd-writes-travel-alone",
			breaks:  "writes to a virtual etcd may share a frame",
			changes: in("internal/etcd/virtual/virtual.go", "Quick: store.IsQuick(args)", "Quick: false"),
			killers: by("./internal/etcd/virtual", "TestWritesFitFramesButRangesDoNot"),
		},
		{
			name:    "etcd-old-range-lacks-deleted-keys",
			breaks:  "a range at an old revision has the keys that were deleted since",
			changes: in("internal/etcd/store/range.go", "anyGone := e.count(s, goneKeys) > 0", "anyGone := false"),
			killers: by(store, "TestAsInAModel"),
		},
		{
			name:    "etcd-new-key-forgets-its-deletion",
			breaks:  "a key that is created again still has its old revisions",
			changes: in("internal/etcd/store/change.go", "\t\t\tc.before = placeOf(at)\n", "\t\t\t_ = at\n"),
			killers: by(store, "TestAsInAModel"),
		},
		{
			name:    "etcd-key-stays-with-old-lease",
			breaks:  "a key that is put without its lease does not end with it",
			changes: in("internal/etcd/store/change.go", "if old.lease != c.lease && old.lease != 0 {", "if !c.exists() && old.lease != 0 {"),
			killers: by(store, "TestAsInAModel"),
		},
		{
			name:    "etcd-sweep-keeps-deletions",
			breaks:  "a compaction frees all that no revision needs",
			changes: in("internal/etcd/store/compact.go", "\t\t\te.history.Delete(c.at.key())\n", ""),
			killers: by(store, "TestAsInAModel"),
		},
		{
			name:    "etcd-sweep-at-once",
			breaks:  "a watcher that is a moment behind a compaction gets its events",
			changes: in("internal/etcd/store/compact.go", "e.compacted, e.now+sweepAfterMs", "e.compacted, e.now"),
			killers: by(store, "TestLiveEventsAreWholeOrRefused"),
		},
		{
			name:    "etcd-half-swept-revision-is-told",
			breaks:  "a watcher gets all events of a revision or none",
			changes: in("internal/etcd/store/events.go", " || from.revision == e.swept.revision && from.number < e.swept.number", ""),
			killers: by(store, "TestLiveEventsAreWholeOrRefused"),
		},
		{
			name:    "etcd-leases-get-no-grace",
			breaks:  "a new leader gives each lease its time again",
			changes: in("internal/etcd/store/lease.go", "grace > e.now &&", "grace < 0 &&"),
			killers: append(by(store, "TestManyLeasesEndAtOnce"), by("./tests/virtual", "TestEtcdWatchesAndLeases")...),
		},
		{
			name:    "etcd-put-and-delete-in-one-revision",
			breaks:  "no key changes twice in a revision",
			changes: in("internal/etcd/store/txn.go", "before.hits(&w) || w.hits(&before)", "before.hits(&w)"),
			killers: by(store, "TestErrors"),
		},
		{
			name:    "etcd-sweep-ignores-old-values",
			breaks:  "a sweep removes few bytes, because writes wait for it",
			changes: in("internal/etcd/store/compact.go", "size-e.tables.Bytes() > sweptBytesMax", "size < 0"),
			killers: by(store, "TestSweepsAreSmall"),
		},
		{
			name:    "etcd-pages-of-several-revisions",
			breaks:  "all pages of a range show one revision",
			changes: in("internal/etcd/virtual/virtual.go", "next.Revision = page.Header.GetRevision()", "next.Revision = 0"),
			killers: by("./node", "TestEtcdPort"),
		},
		{
			name:    "etcd-turn-is-lost",
			breaks:  "a caller that leaves when it is admitted gives its turn back",
			changes: in("internal/etcd/virtual/turns.go", "all.end(t, false)", "_ = t"),
			killers: by("./internal/etcd/virtual", "TestTurnsWithCallersThatLeave"),
		},
		{
			name:    "etcd-busy-one-goes-first",
			breaks:  "a busy virtual etcd starves no other",
			changes: in("internal/etcd/virtual/turns.go", "\tq.order = append(q.order, s)", "\tq.order = slices.Insert(q.order, 0, s)"),
			killers: by("./internal/etcd/virtual", "TestABusyEtcdStarvesNoOther"),
		},
		{
			name:    "etcd-keep-alives-wait",
			breaks:  "a lease does not end because other calls wait",
			changes: in("internal/etcd/door/lease.go", "v.s.leaseTurns", "v.s.turns"),
			killers: by("./internal/etcd/door", "TestKeepAlivesDoNotWaitForOtherCalls"),
		},
		{
			name:    "etcd-overload-ends-watches",
			breaks:  "an open watch stream outlasts an overload",
			changes: in("internal/etcd/door/history.go", "f.etcd.Retrying().Events(", "f.etcd.Events("),
			killers: by("./internal/etcd/door", "TestAWatchOutlastsAnOverload"),
		},
		{
			name:   "etcd-progress-overtakes-events",
			breaks: "progress follows all events up to its revision",
			changes: in("internal/etcd/door/deliver.go", "level = level && x.next == now.revision+1",
				"level = level && x.next > 0"),
			killers: by("./node", "TestEtcdWatches"),
		},
		{
			name:    "etcd-watch-resumes-late",
			breaks:  "a watcher that resumes gets the revision that it asks for",
			changes: in("internal/etcd/door/watch.go", "next: q.StartRevision, begun", "next: q.StartRevision + min(q.StartRevision, 1), begun"),
			killers: by("./tests/virtual", "TestEtcdWatchesAndLeases"),
		},
		{
			name:    "etcd-watch-outlives-its-right",
			breaks:  "a watch ends when its user loses the right",
			changes: in("internal/etcd/door/watch.go", "\t\tcase <-users.Replaced():\n", ""),
			killers: by("./node", "TestEtcdRightsWithTLS"),
		},
		{
			name:    "etcd-nested-write-counts-as-read",
			breaks:  "a reader cannot write with a nested transaction",
			changes: in("internal/etcd/store/txn.go", "(inner == nil || !txnReads(inner))", "inner == nil"),
			killers: by("./node", "TestEtcdRightsWithTLS"),
		},
		{
			name:    "etcd-open-before-users-are-known",
			breaks:  "a node without a shard map admits no call",
			changes: in("internal/etcd/door/caller.go", "\tif t.Provisional {\n", "\tif false {\n"),
			killers: by("./node", "TestEtcdPortWaitsForTheUsers"),
		},
		{
			name:    "etcd-sweep-stops-one-short",
			breaks:  "a full etcd has room again after its keys are deleted and compacted",
			changes: in("internal/etcd/store/compact.go", "historyPosition{revision: e.sweepTo + 1}.key()", "historyPosition{revision: e.sweepTo}.key()"),
			killers: by(store, "TestAFullEtcdTakesWritesAgain"),
		},
		{
			name:   "etcd-members-name-one-node",
			breaks: "the list of members has the addresses of several nodes",
			changes: in("internal/etcd/door/cluster.go",
				"addrs = addressesFor(c.endpoints, m.Name, up, v.s.roster.former(up, v.s.options.Client.Map()))", "_ = up"),
			killers: append(by("./internal/etcd/door", "TestAClientThatNamesAFailedNodeIsToldTheOthers"),
				by("./node", "TestEtcdClientsOfSeveralNodes")...),
		},
		{
			name:    "etcd-stop-fails-calls",
			breaks:  "a node that stops answers the calls in progress",
			changes: in("internal/etcd/door/server.go", "\ts.drain(ctx)\n", "\tclose(s.stopping)\n"),
			killers: by("./node", "TestEtcdClientsOfSeveralNodes"),
		},
		{
			name:    "etcd-keep-alives-one-by-one",
			breaks:  "the waiting keep-alives of a stream share a write",
			changes: in("internal/etcd/door/lease.go", "store.RenewalsMax) {", "1) {"),
			killers: by("./node", "TestEtcdClientsOfSeveralNodes"),
		},
		{
			name:    "etcd-full-disks-refuse-keep-alives",
			breaks:  "leases are kept while disks are full",
			changes: in("internal/etcd/store/op.go", `define("keepalive", quick|tidies,`, `define("keepalive", quick,`),
			killers: by("./node", "TestEtcdForItsClients"),
		},
		{
			name:    "etcd-each-watcher-reads-the-history",
			breaks:  "watchers that resume read the history together",
			changes: in("internal/etcd/door/history.go", "if l.live == first.live && l.from >= first.from {", "if l == first {"),
			killers: by("./internal/etcd/door", "TestWatchersResumeTogether"),
		},
		{
			name:    "etcd-header-is-ahead-of-events",
			breaks:  "a watcher that resumes from a header misses no event",
			changes: in("internal/etcd/door/deliver.go", "return r.w.send(r.through, last)", "return r.w.send(r.w.feed.now().revision, last)"),
			killers: by("./internal/etcd/door", "TestWatchersResumeTogether"),
		},
		{
			name:    "etcd-tenants-share-default",
			breaks:  "a client that names no etcd gets the only one of its user",
			changes: in("internal/etcd/door/default.go", "\t\tc.etcd = name\n", "\t\t_ = name\n"),
			killers: by("./node", "TestEtcdForItsClients"),
		},
		{
			name:    "etcd-probe-creates-default",
			breaks:  "a probe leaves the cluster without keys",
			changes: in("internal/etcd/door/default.go", "if a.need != needsEtcd {", "if false {"),
			killers: by("./node", "TestEtcdForItsClients"),
		},
		{
			name:    "etcd-restore-does-not-compact",
			breaks:  "a watcher that resumes after a restore learns that it must read again",
			changes: in("internal/etcd/store/apart.go", "\te.compacted = e.revision\n", ""),
			killers: by(store, "TestARestoreRaisesAndCompacts"),
		},
		{
			name:    "etcd-flush-deletes-etcds",
			breaks:  "from level 4 on, FLUSHALL and FLUSHDB spare virtual etcds",
			changes: in("shardkv/internal/machine/flush.go", "if flush && !o.withEtcds &&", "if false && flush && !o.withEtcds &&"),
			killers: append(by("./shardkv/internal/machine", "TestAFlushSparesEtcds"), by("./node", "TestEtcdForItsClients")...),
		},
	}
}
