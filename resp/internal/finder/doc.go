// Package finder decides to which nodes the clients of Redis Cluster and Sentinel are sent. Such clients connect to the
// finder port of package resp, and discover the other nodes there; see docs/decisions/0023.
//
// Any node can run any command. So hash slots and masters only spread clients over the nodes that are up, and nodes may
// disagree about them. In a cluster with the hash shardmap.Slots, a slot is listed at the leader of its group, which saves
// each command a hop.
//
// A [Finder] watches which nodes are up, and publishes the result as an immutable [Roster]. The roster assigns hash
// slots and masters, and builds the replies to CLUSTER and SENTINEL. The package knows nothing about connections.
//
//	finder.go    which nodes take clients, and who is notified if that changes
//	roster.go    which node a slot or a client is assigned to, and when a command gets MOVED
//	leaders.go   which node a slot is assigned to, if slots lead to leaders
//	hints.go     when a command gets MOVED in such a cluster
//	replies.go   the replies to CLUSTER and SENTINEL
//	channels.go  the names of Sentinel's channels
package finder
