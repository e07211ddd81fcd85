package main

// pingMutants returns bugs in the choice of peers to ping, and in the timeouts for slow peers.
func pingMutants() []*mutant {
	const transport = "./raft/transport"
	return []*mutant{
		{
			name:    "pings-go-one-way",
			breaks:  "a node pings every peer that asks for pings",
			changes: in("raft/transport/pace.go", "nextPace := max(requestedPace, l.peerRequestedPace)", "nextPace := requestedPace"),
			killers: by(transport, "TestTheHigherRequestedPingRateApplies"),
		},
		{
			name:    "earlier-version-gets-no-pings",
			breaks:  "while the cluster has nodes of an earlier version, all nodes ping each other",
			changes: in("raft/transport/partners.go", " || c.legacy:", ":"),
			killers: by(transport, "TestBesideAnEarlierVersionAllArePartners"),
		},
		{
			name:    "watcher-ignores-reports-of-silent-nodes",
			breaks:  "if a peer is reported as silent, the node that watches all others pings it at a high rate",
			changes: in("raft/transport/server.go", "if p.silentPeers != nil {", "if false {"),
			killers: by(transport, "TestTheWatcherReportsWhichNodesServe"),
		},
		{
			name:    "one-late-peer-slows-all",
			breaks:  "timeouts grow for all peers only if several different peers are late",
			changes: in("raft/transport/watch.go", "peer == w.latePeer || ", ""),
			killers: by(transport, "TestPeersThatAreLateInTurnGiveAllMoreTime"),
		},
		{
			name:    "busy-node-looks-dead",
			breaks:  "the controller keeps waiting for a node's report while it still hears from the node",
			changes: in("shardctrler/status.go", "ctx.Err() == nil && isHeard()", "ctx.Err() != nil && isHeard()"),
			killers: by("./shardctrler", "TestAReportIsAwaitedWhileItsNodeIsHeard"),
		},
		{
			name:    "gossip-ends-the-stream-of-maps",
			breaks:  "a stream of shard maps stays open after it has delivered the wanted map",
			changes: in("shardctrler/mapsource.go", "s.Current() == lastMap && s.isBehind()", "s.Current() == lastMap"),
			killers: by("./shardctrler", "TestNodesGetChanges"),
		},
		{
			name:    "slow-peer-gets-no-more-time",
			breaks:  "a peer whose messages were late gets a longer timeout",
			changes: in("raft/transport/link.go", "return suspectAfter + l.delays.lateness(now)", "return suspectAfter"),
			killers: by(transport, "TestASlowPeerKeepsItsConnectionAndGetsMoreTime"),
		},
		{
			name:    "late-messages-depose-leaders",
			breaks:  "election timeouts grow while the messages of other nodes arrive late",
			changes: in("raft/multiraft/ticks.go", "if i < excusedCount {", "if i < 0 {"),
			killers: by("./tests/virtual", "TestStarvedNodesKeepLeadersAndConnections"),
		},
		{
			name:    "bytes-from-peer-do-not-count-as-alive",
			breaks:  "a peer counts as up while its data arrives, even if its pings wait behind that data",
			changes: in("raft/transport/server.go", "if sock != nil {", "if false {"),
			killers: by(transport, "TestAMessageMayTakeLongerThanAllTimeouts"),
		},
	}
}
