package main

// standbyMutants returns bugs in closed groups, and in following an archive.
func standbyMutants() []*mutant {
	const (
		machine = "./shardkv/internal/machine"
		virtual = "./tests/virtual"
		closure = "shardkv/internal/machine/closure.go"
		backup  = "internal/ops/backup/"
	)
	return []*mutant{
		{
			name:    "clock-not-held",
			breaks:  "a key does not expire at a standby before its renewal has arrived",
			changes: in(closure, "return min(time, c.Until)", "return time"),
			killers: by(machine, "TestAHeldClockKeepsKeysForTheirRenewal"),
		},
		{
			name:   "anybody-writes-in-an-import",
			breaks: "only the import writes while it runs",
			changes: in(closure, "c.Why == ForImport && protocol.IsImportClient(c.For, s.ID.Client)",
				"c.Why == ForImport"),
			killers: by(machine, "TestOnlyTheImportWrites"),
		},
		{
			name:    "frozen-keys-abandoned",
			breaks:  "only a thaw opens a frozen group",
			changes: in(closure, "now.Frozen() != (c.How == OpenThawed)", "!now.Frozen() && c.How == OpenThawed"),
			killers: by(machine, "TestAFrozenGroupKeepsItsKeys"),
		},
		{
			name:    "delayed-load-wins",
			breaks:  "a load of an earlier round does not overwrite a later one",
			changes: in("shardkv/internal/machine/load.go", "case c.Round < closed.Round:", "case false:"),
			killers: by(machine, "TestChangesDeleteAndClear"),
		},
		{
			name:    "take-over-unsettled",
			breaks:  "a standby that takes over has whole transactions",
			changes: in(backup+"follow.go", "err := s.mirror.Settle(s.mirror.Last.Shards)", "var err error"),
			killers: by(virtual, "TestATakeOverAfterALossHasWholeTransactions"),
		},
		{
			name:   "cleared-keys-stay",
			breaks: "keys that are cleared at the primary go at the standby",
			changes: in("shardkv/rebuild/changes.go", "if isRange || t.bytes > changedBytesMax {",
				"if t.bytes > changedBytesMax {"),
			killers: by(virtual, "TestAPlannedSwitchLosesNothing"),
		},
		{
			name:    "old-freeze-counts",
			breaks:  "a take-over waits for a freeze that still lasts",
			changes: in(backup+"takeover.go", "newTail(from, cluster, names)", "newTail(from, cluster, names[:0])"),
			killers: by(virtual, "TestATakeOverWaitsForTheFreeze"),
		},
		{
			name:    "standby-never-repaired",
			breaks:  "a slice that differs from the archive is written again",
			changes: in(backup+"standby.go", "s.unsure[c.slice] = true", ""),
			killers: by(virtual, "TestAFollowerRepairsItsStandby"),
		},
		{
			name:   "export-misses-thaw",
			breaks: "an export does not end if the freeze was undone",
			changes: in("internal/ops/exporter/export.go",
				"if !r.Frozen {", "if false {"),
			killers: by(virtual, "TestAnExportNoticesAnUndoneFreeze"),
		},
		{
			name:   "export-keeps-its-mark",
			breaks: "no export empties a server where one has found keys of others",
			changes: in("internal/ops/exporter/copier.go",
				"c.to.mark(ctx, failedMark)", "c.to.flush(ctx)"),
			killers: by(virtual, "TestAnExportKeepsTheKeysOfOthersThatItHasFound"),
		},
		{
			name:   "frozen-backup-counts",
			breaks: "only the archive proves a freeze",
			changes: in("internal/ops/backup/takeover.go",
				"return !r.Archived })", "return false })"),
			killers: by(virtual, "TestAFrozenBackupIsNoFrozenArchive"),
		},
		{
			name:   "abandoned-standby-takes-over",
			breaks: "an abandoned standby is not reported as taken over",
			changes: in("internal/ops/backup/takeover.go",
				"if err == nil && !complete {", "if err == nil && !complete && false {"),
			killers: by(virtual, "TestAnAbandonedStandbyHasNotTakenOver"),
		},
		{
			name:   "damaged-take-over-waits",
			breaks: "a take-over names a damaged record",
			changes: in("internal/ops/backup/follow.go",
				"return f.unusable > 1", "return false"),
			killers: by(virtual, "TestATakeOverNamesADamagedRecord"),
		},
		{
			name:   "watch-survives-freeze",
			breaks: "a freeze ends open watches",
			changes: in("shardkv/watch.go",
				"err != nil || !closed.Frozen() {", "err != nil || true {"),
			killers: by(virtual, "TestAFreezeEndsWatches"),
		},
	}
}
