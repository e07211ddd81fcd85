package main

// stringMutants returns bugs in large strings, which are stored in parts called pages. A program is
// a set of Redis commands that run together.
func stringMutants() []*mutant {
	const (
		keyspace = "./internal/keys/keyspace"
		machine  = "./shardkv/internal/machine"
		strings  = "shardkv/internal/machine/large_string.go"
	)
	return []*mutant{
		{
			name:    "string-loses-what-follows-a-write",
			breaks:  "a write to a part of a string leaves the rest of the page unchanged",
			changes: in("internal/keys/largestring/largestring.go", "	copy(b, page)\n", ""),
			killers: by(keyspace, "TestLongRandomProgramsWithPages"),
		},
		{
			name:    "string-is-cached-while-pages-are-missing",
			breaks:  "a program that lacked pages sees them when it runs again",
			changes: in("internal/keys/keyspace/text.go", "if len(t.key.space.missingKeys) == 0 &&", "if"),
			killers: by(keyspace, "TestLongRandomProgramsWithPages"),
		},
		{
			name:    "string-is-cached-after-a-write",
			breaks:  "a program sees what it has written to a string",
			changes: in("internal/keys/keyspace/text.go", "	t.cachedBytes = nil\n", ""),
			killers: by(keyspace, "TestLongRandomProgramsWithPages"),
		},
		{
			name:    "new-string-asks-for-its-pages",
			breaks:  "a program does not fetch the pages of strings that it has created; they differ in each run, so it would never end",
			changes: in("internal/keys/keyspace/text.go", "	k.isLoaded = k.isLoaded || t.key.space.newStringIDs[t.head.ID]\n", ""),
			killers: by(keyspace, "TestNewStringsAskForNoPages"),
		},
		{
			name:    "append-overwrites-the-last-page",
			breaks:  "an append keeps the contents of the last page",
			changes: in(strings, "if err == nil && s.From > 0 {", "if false {"),
			killers: by(machine, "TestAppendsKeepTheString"),
		},
		{
			name:    "large-string-stored-below-level-three",
			breaks:  "no group stores large strings as long as nodes of release 0.2.0 can be in it",
			changes: in("shardkv/internal/machine/effects.go", "if r.Type == 0 && x.atLeastLevel3 &&", "if r.Type == 0 &&"),
			killers: by(machine, "TestNoLargeStringsBelowLevelThree"),
		},
		{
			name:    "restore-splits-strings-into-pages",
			breaks:  "a restore stores strings as the backup has them, so that the digests are equal",
			changes: in("shardkv/internal/machine/effects.go", "x.atLeastLevel3 && !x.keepUnsplit &&", "x.atLeastLevel3 &&"),
			killers: by(machine, "TestALoadStoresRecordsAsTheyAre"),
		},
		{
			name:    "watch-shows-large-string-without-its-pages",
			breaks:  "a watch reports the string that was written",
			changes: in("shardkv/internal/watches/events.go", "machine.ReadString(", "machine.ReadKey("),
			killers: by("./shardkv", "TestLargeStringsAreWatched"),
		},
	}
}
