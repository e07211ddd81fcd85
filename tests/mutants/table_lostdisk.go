package main

// lostDiskMutants returns bugs in how a new node takes the name of a lost one.
func lostDiskMutants() []*mutant {
	const (
		topology = "./shardctrler/internal/topology"
		rules    = "shardctrler/internal/topology/succession.go"
	)
	return []*mutant{
		{
			name:    "name-is-taken-from-a-running-node",
			breaks:  "a node loses its name only if it is down",
			changes: in(rules, "return isDown && at <= s.Time", "return (isDown || at > 0) && at <= s.Time"),
			killers: by(topology, "TestANameIsTakenOnlyFromALostNode"),
		},
		{
			name:    "late-mount-is-overwritten",
			breaks:  "a node changes no store of a volume that is mounted over its data directory",
			changes: in("internal/storage/datadir/anchor.go", "if owner == nil {", "if owner == nil || dir != \"\" {"),
			killers: by("./internal/storage/datadir", "TestAnAnchorRefusesToChangeAnotherNodesFiles"),
		},
		{
			name:    "replaced-node-is-removed-with-its-replicas",
			breaks:  "a replaced node may return as long as a group has a replica on it",
			changes: in(rules, "ReplicasAt(s, n.ID) == 0", "ReplicasAt(s, n.ID) >= 0"),
			killers: by(topology, "TestOnlyAnObsoleteRecordIsRemoved"),
		},
	}
}
