package main

import "slices"

// scanMutants returns bugs in merged pages and in the cache of names.
func scanMutants() []*mutant {
	const (
		names   = "./shardkv/internal/names"
		machine = "./shardkv/internal/machine"
		shardkv = "./shardkv"
		virtual = "./tests/virtual"

		cache    = "shardkv/internal/names/cache.go"
		load     = "shardkv/internal/names/load.go"
		adapter  = "shardkv/internal/machine/name_cache.go"
		filtered = "shardkv/filtered_scan.go"
	)
	simulation := by("./tests/sim", "TestMergedPages")
	return []*mutant{
		{
			name:    "scan-of-a-lock-trusts-a-former-leader",
			breaks:  "the first scan of a lock sees all earlier places",
			changes: in("shardkv/read.go", " && h.LastVersion >= filter.Token()", ""),
			killers: slices.Concat(by("./tests/sim", "TestFirstScansReachDeposedLeaders"), by(shardkv, "TestOnlyTheFirstScanOfALockSkipsTheReadIndex")),
		},
		{
			name:    "stored-key-bypasses-the-names",
			breaks:  "each key that a batch stores enters the cache of names",
			changes: in("raft/statestore/batch.go", "if b.onSet != nil {", "if b.onSet != nil && head != nil {"),
			killers: by(machine, "TestEveryStoredKeyReachesTheCache"),
		},
		{
			name:    "names-omit-a-shard-in-import",
			breaks:  "a load reads the names of all copies, even of those that are not served yet",
			changes: in(adapter, "if record.State != ShardAbsent {", "if record.State.Serves() {"),
			killers: by(machine, "TestEveryStoredKeyReachesTheCache"),
		},
		{
			name:    "names-outlive-a-snapshot",
			breaks:  "a snapshot or a patch empties the cache of names",
			changes: in("shardkv/internal/machine/restore.go", "m.Names.cache.Reset(uint64(applied))", "m.Names.cache.Committed(uint64(applied))"),
			killers: slices.Concat(by(machine, "TestEveryStoredKeyReachesTheCache"), simulation),
		},
		{
			name:    "load-misses-later-batches",
			breaks:  "a load gets the names that are stored after its view was opened",
			changes: in(load, "c.insertAll(l.missed)", "c.insertAll(nil)"),
			killers: by(machine, "TestAMergedScanIsLikeSingleScans"),
		},
		{
			name:    "load-misses-an-uncommitted-batch",
			breaks:  "a load gets the names of a batch that has ended but is not committed",
			changes: in(load, "if c.batch == batchEnded {", "if false {"),
			killers: by(names, "TestTheCacheIsLikeTheStore"),
		},
		{
			name:    "load-during-an-ignored-batch",
			breaks:  "no load begins while a batch does not report its names",
			changes: in(load, "if c.batch == batchIgnored {", "if false {"),
			killers: by(names, "TestOnlyAScannedReplicaNotesNames"),
		},
		{
			name:    "new-names-serve-an-old-view",
			breaks:  "a segment serves no view that is older than its load",
			changes: in(cache, "(index < s.since || index > c.index)", "index > c.index"),
			killers: by(machine, "TestAMergedScanIsLikeSingleScans"),
		},
		{
			name:    "old-names-serve-a-snapshot",
			breaks:  "the cache serves no view that is newer than the last batch that it knows",
			changes: in(cache, "(index < s.since || index > c.index)", "index < s.since"),
			killers: by(names, "TestASegmentServesOnlyViewsThatItKnows"),
		},
		{
			name:    "load-ignores-damage",
			breaks:  "names that could not be read completely are not used",
			changes: in("shardkv/internal/machine/name_reader.go", "if err := cmp.Or(err, it.close()); err != nil {", "if err := cmp.Or(err, it.close()); err == errDense {"),
			killers: by(machine, "TestAMergedScanSkipsNoDamagedKey"),
		},
		{
			name:    "merged-page-ignores-a-lock",
			breaks:  "a merged page does not cover a shard in which a transaction will create a key of the range",
			changes: in("shardkv/machine.go", " || o.served[i].isLocked || ", " || "),
			killers: by(shardkv, "TestAMergedScanWaitsForAPreparedKey"),
		},
		{
			name:    "merged-page-reads-a-shard-that-has-left",
			breaks:  "a merged page does not cover a shard that was handed off",
			changes: in("shardkv/internal/reads/source.go", "if o.Kind != noObstacle {", "if o.Kind != noObstacle && o.Kind != notServed {"),
			killers: by(shardkv, "TestAMergedScanStopsBeforeAShardThatHasLeft"),
		},
		{
			name:    "merged-page-has-an-expired-key",
			breaks:  "a leader commits the time before it returns a key that has expired by the clock",
			changes: in("shardkv/internal/reads/scan.go", "\ts.noteExpiry(page.EarliestExpiry)\n", ""),
			killers: by(shardkv, "TestAKeyExpiresInAMergedPage"),
		},
		{
			name:    "hidden-lock-ends-a-page",
			breaks:  "the shards that a page covers do not depend on the locks of unreadable keys",
			changes: in("shardkv/internal/reads/source.go", "case a.MayRead != nil &&", "case false &&"),
			killers: by(shardkv, "TestUnreadableKeysChangeNoPage"),
		},
		{
			name:    "hidden-key-shortens-a-page",
			breaks:  "the size of a page does not depend on unreadable keys",
			changes: in(filtered, "f.mayRead(result.Next) && f.page.isFull():", "f.mayRead(result.Next):"),
			killers: by(shardkv, "TestUnreadableKeysChangeNoPage"),
		},
		{
			name:    "hidden-keys-count-for-the-reply-limit",
			breaks:  "the size that a refusal names does not depend on unreadable keys",
			changes: in(filtered, "f.nextStep.ReplyBytes = 0", "_ = f.nextStep"),
			killers: by(shardkv, "TestUnreadableKeysChangeNoPage"),
		},
		{
			name:    "client-drops-a-used-up-group",
			breaks:  "a group whose merged page is used up gets a further request when its next key comes first",
			changes: in("client/scan.go", "if len(cur.items) == 0 && cur.nextStart == nil {", "if len(cur.items) == 0 {"),
			killers: by(virtual, "TestWhatAScanCosts"),
		},
		{
			name:    "walk-passes-an-unscanned-shard",
			breaks:  "a page of SCAN ends before the first shard that no response covers",
			changes: in("internal/keys/shardscan/walk.go", "page == nil || !w.take(page, keysMax)", "!w.take(&flotillav1.Result{Pairs: page.GetPairs(), Next: page.GetNext()}, keysMax)"),
			killers: by("./internal/keys/shardscan", "TestAWalkFindsEachKeyOnce"),
		},
		{
			name:    "hidden-key-moves-a-cursor",
			breaks:  "the cursor that a script gets does not depend on unreadable keys",
			changes: in("shardkv/batch_list.go", "Filter: batches.FilterOf(step),", ""),
			killers: by(virtual, "TestTheStepsOfAScriptTellNothingAboutHiddenKeys"),
		},
		{
			name:    "program-lists-without-a-snapshot",
			breaks:  "a script or transaction lists and reads keys as of one moment",
			changes: in("shardkv/batch_list.go", "s.options.ReadTogether != nil &&", "false &&"),
			killers: by(virtual, "TestListingsInProgramsSeeOneMoment"),
		},
		{
			name:    "program-reads-its-own-group-at-another-time",
			breaks:  "a program that lists keys reads those of its own group from the snapshot too",
			changes: in("shardkv/internal/batches/batch.go", "x.program != nil && x.program.ReadsSnapshot", "false"),
			killers: by(virtual, "TestAListingAgreesWithOtherReads"),
		},
		{
			name:    "program-reads-pages-without-a-view",
			breaks:  "the pages that a program reads are of the moment of its listing",
			changes: in("shardkv/batch_snapshot.go", "if !at.IsView &&", "if false &&"),
			killers: by(virtual, "TestAListingAgreesWithPages"),
		},
		{
			name:    "grown-listing-is-not-compared",
			breaks:  "scripts that count the keys of a prefix and add one keep their quota",
			changes: in("shardkv/internal/batches/listing.go", "!p.grows(prefix)", "true"),
			killers: by(virtual, "TestScriptsKeepAQuota"),
		},
		{
			name:    "collection-cursor-stays-long",
			breaks:  "the cursors of collections have 31 bits",
			changes: in("internal/redis/commands/scan.go", "keyspace.ShortCursor(cursor)", "cursor"),
			killers: by("./internal/redis/commands", "TestCursorsOfCollections"),
		},
		{
			name:    "refused-script-keeps-all-keys",
			breaks:  "a script that is refused with all keys runs again, and its SCAN takes steps",
			changes: in("shardkv/internal/batches/batch.go", "case p.IsRefused() && p.ShrinkScans():", "case false:"),
			killers: by(virtual, "TestScanInAScriptTakesStepsOnlyIfItMust"),
		},
	}
}
