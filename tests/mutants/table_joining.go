package main

// joiningMutants returns bugs that let a node or a client use the wrong cluster.
func joiningMutants() []*mutant {
	return []*mutant{
		{
			name:    "joins-any-cluster-that-calls",
			breaks:  "a new node joins only a cluster that its --join addresses lead to",
			changes: in("gossip/roster.go", "return peer.ClusterID == r.choice.clusterID()", "return true"),
			killers: by("./tests/virtual", "TestNewNodesAtTheAddressOfAnOldSeed"),
		},
		{
			name:    "joins-any-cluster-without-settings",
			breaks:  "a new node without --join and --cluster-name joins no cluster that exists already",
			changes: in("gossip/roster.go", "case !r.hasSeeds && r.isNamesake(peer):", "case !r.hasSeeds:"),
			killers: by("./tests/virtual", "TestANodeWithoutSettingsAtTheAddressOfAnOldSeed"),
		},
		{
			name:    "joins-the-quicker-of-two-clusters",
			breaks:  "a new node waits if its --join addresses lead to two clusters",
			changes: in("gossip/survey.go", "grace := surveyGrace\n", "grace := time.Duration(0)\n"),
			killers: by("./gossip", "TestSeedsOfTwoClusters"),
		},
		{
			name:    "follows-any-new-node-into-its-cluster",
			breaks:  "a new node follows only the node that has created a cluster",
			changes: in("gossip/roster.go", " && entry.Node == 1", ""),
			killers: by("./gossip", "TestNewNodesFollowOnlyAFounder"),
		},
		{
			name:    "registers-with-another-name",
			breaks:  "the config group refuses a new node that expects another name",
			changes: in("shardctrler/service.go", "clustername.Differ(r.ClusterName, s.Policy.ClusterName)", "false"),
			killers: by("./tests/virtual", "TestClusterNames"),
		},
		{
			name:    "client-ignores-the-cluster-name",
			breaks:  "a client uses no cluster with another name",
			changes: in("client/maps.go", "w.current == nil && clustername.Differ(", "false && clustername.Differ("),
			killers: by("./tests/virtual", "TestAClientWithAClusterName"),
		},
		{
			name:    "joins-one-of-two-clusters",
			breaks:  "a new node says so if its --join addresses lead to two clusters",
			changes: in("gossip/choice.go", "leads = slices.CompactFunc(leads,", "leads = slices.CompactFunc(leads[:min(len(leads), 1)],"),
			killers: by("./tests/virtual", "TestJoinAddressesOfTwoClusters"),
		},
		{
			name:    "joins-only-after-silent-seeds",
			breaks:  "silent addresses block nothing",
			changes: in("gossip/survey.go", "grace = surveyGraceIfSilent", "grace = surveyGrace"),
			killers: by("./gossip", "TestASilentSeedBlocksNothing"),
		},
		{
			name:    "joins-a-cluster-of-another-name",
			breaks:  "a new node joins no cluster with another name",
			changes: in("gossip/choice.go", "case len(leads) == 1 && clustername.Differ(", "case false && clustername.Differ("),
			killers: by("./tests/virtual", "TestClusterNames"),
		},
		{
			name:    "removed-node-stays-a-member",
			breaks:  "only members of gossip that the shard map lists have the rights of a node",
			changes: in("node/internal/neighbours/neighbours.go", "return !isListed || ", "return (!isListed && false) || "),
			killers: by("./tests/virtual", "TestEtcdMembersAreNodesOfTheMap"),
		},
	}
}
