package main

// insertMutants returns bugs in the restore of missing keys beside clients.
func insertMutants() []*mutant {
	const pkg, cli = "./shardkv/internal/machine", "./cmd/flotilla"
	const insert, stage = "shardkv/internal/machine/insert.go", "shardkv/internal/machine/stage.go"
	return []*mutant{
		{
			name:    "insert-overwrites",
			breaks:  "a restore never changes a key that exists",
			changes: in(insert, "	case exists:\n", "	case exists && p.Stage == 0:\n"),
			killers: by(pkg, "TestRandomInserts"),
		},
		{
			name:    "insert-ignores-locks",
			breaks:  "a restore leaves the keys of a transaction alone",
			changes: in(insert, "x.target.locked(p.Name) ||", "x.target.locked(nil) ||"),
			killers: by(pkg, "TestInsertWritesOnlyMissingKeys"),
		},
		{
			name:    "insert-misses-a-clear",
			breaks:  "a collection is restored whole or not at all",
			changes: in(stage, "x.get(keyname.Page(key, id, lastPage))", "x.get(keyname.Remnant(key, id))"),
			killers: by(cli, "TestAListThatIsClearedOrWrittenDuringItsRestore"),
		},
		{
			name:    "insert-stage-never-ends",
			breaks:  "a restore that is killed leaves no pages",
			changes: in("shardkv/internal/machine/expiry.go", "r.Type == typeStage &&", "r.Type == typeCleanup &&"),
			killers: by(cli, "TestALiveRestoreIsRunAgainAfterAKill"),
		},
		{
			name:    "insert-restart-drops-a-stage",
			breaks:  "replicas stay equal, whenever they restart",
			changes: in("shardkv/internal/machine/collection.go", "if !isStageMarker(it.Value()) {", "if !isStageMarker(nil) {"),
			killers: by(pkg, "TestRandomInserts"),
		},
		{
			name:    "insert-standby-lacks-staged-pages",
			breaks:  "a standby gets all pages of a restored collection",
			changes: in("shardkv/internal/machine/served.go", "p.Root != nil && p.Stage != 0", "p.Root != nil && p.Stage == 0"),
			killers: by(cli, "TestAStandbyThatStartsDuringALiveRestoreGetsAllPages"),
		},
	}
}
