package main

// nameMutants returns bugs in how nodes find each other and create a cluster.
func nameMutants() []*mutant {
	return []*mutant{
		{
			name:    "two-nodes-create-a-cluster",
			breaks:  "a node that has let another node go first does not create a cluster in the same attempt",
			changes: in("shardctrler/founding.go", "if c.state == candidacyYielded {", "if false {"),
			killers: by("./shardctrler", "TestOneFounder"),
		},
		{
			name:    "founders-wait-for-each-other",
			breaks:  "if two nodes want to create a cluster, only one does",
			changes: in("shardctrler/founding.go", "if askerID < c.ownID {", "if false {"),
			killers: by("./shardctrler", "TestOneFounder"),
		},
		{
			name:    "long-address-in-field-of-old-releases",
			breaks:  "an address that is too long for older releases is encoded after the fields that they read",
			changes: in("gossip/codec.go", "isLongAddr := len(addr) > shortAddrBytesMax", "isLongAddr := false"),
			killers: by("./gossip", "TestMetaFitsAndRoundTrips"),
		},
		{
			name:    "gossip-listens-on-all-addresses",
			breaks:  "if gossip is given a host name, it listens only at the address of that name",
			changes: in("gossip/gossip.go", "c.BindAddr, c.BindPort = listenIP.String(), port", "c.BindAddr, c.BindPort = host, port"),
			killers: by("./gossip", "TestListensAtTheConfiguredAddress"),
		},
	}
}
