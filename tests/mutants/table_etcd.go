package main

// etcdMutants returns bugs in virtual etcds and their port.
func etcdMutants() []*mutant {
	const store = "./internal/etcd/store"
	return []*mutant{
		{
			name:    "etcd-deletion-ignores-new-keys",
			breaks:  "a virtual etcd that has just received a key is not deleted as empty",
			changes: in("internal/etcd/store/manage.go", "info.HasData() && !q.AcceptLoss", "false"),
			killers: by(store, "TestDeletionChecksItsConditions"),
		},
		{
			name:    "etcd-watcher-resumes-lost-history",
			breaks:  "a watcher that has seen revisions that an import has undone is told to read its keys again",
			changes: in("internal/etcd/etcdport/watch.go", "return q.StartRevision > 0 &&", "return false &&"),
			killers: by("./node", "TestEtcdParity"),
		},
		{
			name:    "etcd-old-range-lacks-deleted-keys",
			breaks:  "a range at an old revision has the keys that were deleted since",
			changes: in("internal/etcd/store/range.go", "hasDeleted := e.count(s, deletedKeys) > 0", "hasDeleted := false"),
			killers: by(store, "TestAsInAModel"),
		},
		{
			name:    "etcd-new-key-forgets-its-deletion",
			breaks:  "a key that is created again still has its old revisions",
			changes: in("internal/etcd/store/change.go", "\t\t\tc.previous = positionOf(deletion)\n", "\t\t\t_ = deletion\n"),
			killers: by(store, "TestAsInAModel"),
		},
		{
			name:    "etcd-key-stays-with-old-lease",
			breaks:  "a key that is put again without its lease does not expire with that lease",
			changes: in("internal/etcd/store/change.go", "if old.lease != c.lease && old.lease != 0 {", "if !c.exists() && old.lease != 0 {"),
			killers: by(store, "TestAsInAModel"),
		},
		{
			name:    "etcd-half-swept-revision-is-reported",
			breaks:  "a watcher gets all events of a revision or none",
			changes: in("internal/etcd/store/events.go", " || (from.revision == e.swept.revision && from.number < e.swept.number)", ""),
			killers: by(store, "TestLiveEventsAreWholeOrRefused"),
		},
		{
			name:    "etcd-leases-get-no-grace",
			breaks:  "a new leader gives each lease a grace period",
			changes: in("internal/etcd/store/lease.go", "graceEnd > e.now &&", "graceEnd < 0 &&"),
			killers: append(by(store, "TestManyLeasesEndAtOnce"), by("./tests/virtual", "TestEtcdWatchesAndLeases")...),
		},
		{
			name:    "etcd-put-and-delete-in-one-revision",
			breaks:  "no key changes twice in a revision",
			changes: in("internal/etcd/store/txncheck.go", "if !s.isOpenEnded() && puts", "if false && puts"),
			killers: by(store, "TestErrors"),
		},
		{
			name:    "etcd-status-names-hidden-etcds",
			breaks:  "a user sees only the names of virtual etcds that it may read",
			changes: in("node/internal/guard/etcds.go", "!mayReadEtcd(u, e.Name)", "false"),
			killers: by("./node/internal/guard", "TestNamesOfKeysAreWithheld"),
		},
		{
			name:    "etcd-pages-of-several-revisions",
			breaks:  "all pages of a range show one revision",
			changes: in("internal/etcd/virtual/virtual.go", "next.Revision = page.Header.GetRevision()", "next.Revision = 0"),
			killers: by("./node", "TestEtcdPort"),
		},
		{
			name:    "etcd-keep-alives-wait",
			breaks:  "a lease does not end because other calls wait",
			changes: in("internal/etcd/etcdport/lease.go", "v.s.leaseScheduler", "v.s.scheduler"),
			killers: by("./internal/etcd/etcdport", "TestKeepAlivesDoNotWaitForOtherCalls"),
		},
		{
			name:    "etcd-overload-ends-watches",
			breaks:  "an open watch stream survives an overload",
			changes: in("internal/etcd/etcdport/history.go", "f.etcd.WithRetries().Events(", "f.etcd.Events("),
			killers: by("./internal/etcd/etcdport", "TestAWatchOutlastsAnOverload"),
		},
		{
			name:   "etcd-progress-overtakes-events",
			breaks: "a progress notification comes after all events up to its revision",
			changes: in("internal/etcd/etcdport/deliver.go", "allCurrent = allCurrent && x.nextRevision == state.revision+1",
				"allCurrent = allCurrent && x.nextRevision > 0"),
			killers: by("./node", "TestEtcdWatches"),
		},
		{
			name:    "etcd-watch-resumes-late",
			breaks:  "a watcher that resumes gets the revision that it asks for",
			changes: in("internal/etcd/etcdport/watch.go", "nextRevision: q.StartRevision, creationRevision", "nextRevision: q.StartRevision + min(q.StartRevision, 1), creationRevision"),
			killers: by("./tests/virtual", "TestEtcdWatchesAndLeases"),
		},
		{
			name:    "etcd-watch-outlives-its-right",
			breaks:  "a watch ends when its user loses the permission",
			changes: in("internal/etcd/etcdport/watch.go", "\t\tcase <-users.Replaced():\n", ""),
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
			breaks:  "a node admits no call until it has learned the users from the shard map",
			changes: in("internal/etcd/etcdport/caller.go", "\tif t.Provisional {\n", "\tif false {\n"),
			killers: by("./node", "TestEtcdPortWaitsForTheUsers"),
		},
		{
			name:    "etcd-sweep-stops-one-revision-early",
			breaks:  "a full virtual etcd has room again after its keys are deleted and compacted",
			changes: in("internal/etcd/store/compact.go", "historyPosition{revision: e.sweepTo + 1}.key()", "historyPosition{revision: e.sweepTo}.key()"),
			killers: by(store, "TestAFullEtcdTakesWritesAgain"),
		},
		{
			name:    "etcd-stop-fails-calls",
			breaks:  "a stopping node completes the calls in progress",
			changes: in("internal/etcd/etcdport/server.go", "\ts.drain(ctx)\n", "\ts.beginStopping()\n"),
			killers: by("./node", "TestEtcdClientsOfSeveralNodes"),
		},
		{
			name:    "etcd-full-disks-refuse-keep-alives",
			breaks:  "leases are kept while disks are full",
			changes: in("internal/etcd/store/op.go", `define("keepalive", quick|runsWhenFull,`, `define("keepalive", quick,`),
			killers: by("./node", "TestEtcdForItsClients"),
		},
		{
			name:    "etcd-header-is-ahead-of-events",
			breaks:  "a watcher that resumes from the revision of a response header misses no event",
			changes: in("internal/etcd/etcdport/deliver.go", "return r.w.send(r.through, lastResponse)", "return r.w.send(r.w.feed.currentState().revision, lastResponse)"),
			killers: by("./internal/etcd/etcdport", "TestWatchersResumeTogether"),
		},
		{
			name:    "etcd-tenants-share-default",
			breaks:  "a client that names no virtual etcd gets the only one that its user has",
			changes: in("internal/etcd/etcdport/default.go", "\t\tc.etcd = name\n", "\t\t_ = name\n"),
			killers: by("./node", "TestEtcdForItsClients"),
		},
		{
			name:    "etcd-probe-creates-default",
			breaks:  "a health probe creates no keys",
			changes: in("internal/etcd/etcdport/default.go", "if admittedCall.need != needsEtcd {", "if false {"),
			killers: by("./node", "TestEtcdForItsClients"),
		},
		{
			name:    "etcd-restore-does-not-compact",
			breaks:  "a watcher that resumes after a restore learns that it must read its keys again",
			changes: in("internal/etcd/store/standalone.go", "\te.compacted = e.revision\n", ""),
			killers: by(store, "TestARestoreRaisesTheRevisionAndCompactsTheHistory"),
		},
		{
			name:    "etcd-flush-deletes-etcds",
			breaks:  "from level 4 on, FLUSHALL and FLUSHDB spare virtual etcds",
			changes: in("shardkv/internal/machine/flush.go", "case o.ReplacesEtcd:", "case o.ReplacesEtcd || isFlush:"),
			killers: append(by("./shardkv/internal/machine", "TestAFlushSparesEtcds"), by("./node", "TestEtcdForItsClients")...),
		},
	}
}
