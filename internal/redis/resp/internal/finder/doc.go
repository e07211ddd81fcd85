// Package finder decides to which nodes the clients of Redis Cluster and Sentinel are sent. Such clients connect to the
// finder port of package resp, and discover the other nodes there.
//
// That port is separate, because some libraries change their behavior as soon as a server supports these commands.
// rueidis and StackExchange.Redis switch to cluster mode and refuse keys in different slots, and Redis Insight takes
// the server for a Sentinel.
//
// Any node can run any command. So hash slots and masters only spread clients over the nodes that are up, and nodes may
// disagree about them. In a cluster with the hash shardmap.Slots, a slot is listed at the leader of its group, which saves
// each command a hop.
//
// With that hash, MOVED is only a hint that makes a client refresh its slot map:
//
//   - A connection gets one after it has sent misplaced commands for hintAfter. The node waits briefly for the rest of
//     the pipeline, and redirects only the last command for one slot, so that no command overtakes it.
//   - Within a pipeline, only libraries that are known to follow a hint get one. They name themselves with CLIENT
//     SETINFO. Other clients get it for a command that is alone on its connection.
//   - A connection gets none if it sends only transactions, or misplaced commands only rarely. Neither do the few slots
//     that leaders lend while a node is down; see leaders.go.
//   - If a redirected command comes back, the node runs it. It cannot tell that from a distant client that repeats the
//     command before it has seen the MOVED.
//
// Not every misplaced command gets MOVED, because some clients pass a MOVED within a pipeline on to the program. The
// shard map decides where a slot is listed, and not the latest election, because clients add up the SCANs of all nodes.
//
// A [Finder] watches which nodes are up, and publishes the result as an immutable [Topology]. The topology assigns hash
// slots and masters, and builds the replies to CLUSTER and SENTINEL. Each connection has its own [Redirects].
//
//	finder.go     which nodes take clients, and who is notified if that changes
//	topology.go     which node a slot or a client is assigned to, and which slots are redirected after a failure
//	leaders.go    the same, if slots lead to leaders
//	redirects.go  which commands of a connection get MOVED
//	hints.go      when a command gets MOVED because another node leads its slot
//	moved.go      which commands must follow one that got MOVED
//	conn.go       what these decisions know about a connection
//	replies.go    the replies to CLUSTER and SENTINEL
//	switches.go   when a Sentinel client is told of another master
//	channels.go   the names of Sentinel's channels
package finder
