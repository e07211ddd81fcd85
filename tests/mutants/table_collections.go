package main

// collectionMutants returns bugs in pages, the separately stored parts of large collections.
func collectionMutants() []*mutant {
	const (
		machine  = "./shardkv/internal/machine"
		keyspace = "./internal/keys/keyspace"
		commands = "./internal/redis/commands"
		file     = "shardkv/internal/machine/collection.go"
	)
	return []*mutant{
		{
			name:    "pages-outlive-their-collection",
			breaks:  "a collection's pages are removed when its key is deleted or overwritten",
			changes: in(file, "case id == newRecord.collectionID():", "case true:"),
			killers: by(machine, "TestPagesGoWithTheirCollection"),
		},
		{
			name:    "cleared-collections-keep-their-pages",
			breaks:  "clearing a span clears the pages of the collections in it",
			changes: in(file, "	if !hasPages {\n", "	if true {\n"),
			killers: by(machine, "TestPagesGoWithTheirCollection"),
		},
		{
			name:    "scans-show-pages",
			breaks:  "clients do not see pages",
			changes: in(file, "	return []storedRange{{lo, from}, {to, hi}}\n", "	return []storedRange{{lo, hi}}\n"),
			killers: by(machine, "TestClientsSeeNoPages"),
		},
		{
			name:    "separator-too-short",
			breaks:  "a lookup in a collection's tree descends to the child that has the key",
			changes: in("internal/keys/keyspace/tree.go", "rightKey[:min(n+1, len(rightKey))]", "rightKey[:min(n, len(rightKey))]"),
			killers: by(keyspace, "TestLongRandomProgramsWithPages"),
		},
		{
			name:    "a-large-element-leaves-its-pages",
			breaks:  "a large element's pages are removed together with it",
			changes: in("internal/keys/keyspace/tree.go", "	t.pages.drop(leaf.node.elements[leaf.i : leaf.i+n]...)\n", ""),
			killers: by(keyspace, "TestLongRandomProgramsWithPages"),
		},
		{
			name:    "pages-outlive-their-consumer-group",
			breaks:  "the pages with a consumer group's pending entries are removed when the group is destroyed",
			changes: in("internal/keys/keyspace/streamgroup.go", "		s.groups[i].open().pending.clear()\n", ""),
			killers: by(keyspace, "TestStreamsWithPagesAreStored"),
		},
		{
			name:    "scores-of-removed-members-stay",
			breaks:  "ZREMRANGEBYSCORE removes members from both trees of a sorted set",
			changes: in("internal/keys/keyspace/ranking.go", "	r.second.removeAll(memberKeys)\n", ""),
			killers: by(commands, "TestLongZSetsInPages"),
		},
		{
			name:    "failed-command-changes-keys",
			breaks:  "a Redis command that has failed changes no keys",
			changes: in("internal/redis/commands/call.go", "		c.Env = &Env{Space: keyspace.New(keyspace.EmptySource{}, c.Space.Now()), Random: c.Random}\n", ""),
			killers: by(commands, "TestWrongArgumentsDoNoHarm"),
		},
	}
}
