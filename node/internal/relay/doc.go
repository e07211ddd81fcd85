// Package relay lets two nodes that cannot reach each other talk through a third node that reaches both.
//
// A broken link between two nodes leaves their groups with a majority, but requests, transactions, moves
// of shards and the controllers' calls also need connections between leaders. A [Route] dials the
// connections for all of these. If the other node does not respond directly, the dialed connection leads
// through a third node, which opens a TCP connection to the other one and copies the bytes. TLS runs
// between the two ends, so the node in the middle sees only encrypted data, and no service has to know of
// it. Raft's own messages never take this way, because elections depend on which nodes reach each other.
//
//	node 1 ── Relay.Connect ── node 2 ── TCP ── node 3
//	      └─ gRPC with TLS, end to end ─────────────┘
//
// # Choosing a way
//
// The pings of package transport say which nodes respond. Unless the other node is silent, a Route dials it
// directly. Otherwise it also asks nodes that respond to connect it, one after another in random order,
// and takes the direct connection only if none of them can. A node without this service counts as one
// that cannot. The Route of a watch asks only two nodes, and then waits only briefly for the direct connection.
//
// Most nodes of a large cluster do not ping each other. So the owner of a Route tells it which answers are
// due, and if a connection or an attempt to connect then brings nothing for 150 ms, the Route has the node
// pinged. If the node is silent, the connection is closed, so that its owner dials again. A connection on
// which nothing is due gets two more seconds.
//
// When a node responds directly again, relayed connections to it end, but not while calls wait for answers
// of requests that the caller would not repeat.
//
// # What a node refuses
//
// It connects only members of its cluster, to the address in its own shard map, and not if the pings say
// that the node is silent. It always dials directly, so there are no chains or loops. It carries at most
// carriedMax connections, and keeps at most windowBytes of each in each direction.
//
// # Clients
//
// [Tunnels] does the same for clients; package reach has their end. Tunnels count against the sockets and the memory of
// clients, so they cannot use up what nodes need for each other.
package relay
