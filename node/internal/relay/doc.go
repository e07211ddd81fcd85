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
// # Choosing a path
//
// The pings of package transport show which nodes respond. A node that is known not to respond is called silent. A
// Route always dials its target directly. If the target is silent or the dial fails, it also asks responsive nodes to
// relay, one after another in random order, and uses the direct connection only if none of them can. A node without the
// Relay service counts as a failed attempt. The Route of a watch asks only two nodes, and then waits only briefly for
// the direct connection.
//
// Most nodes of a large cluster do not ping each other. So the owner of a Route reports its outstanding requests. If a
// dial, or a connection with outstanding requests, receives nothing for 150 ms, the Route starts to ping the node. If
// the node is silent, the connection is closed, so that its owner dials again. An idle connection gets two more
// seconds.
//
// When a node responds directly again, relayed connections to it are closed. If the owner does not retry requests, the
// calls in flight get time to finish first.
//
// # What a node refuses
//
// A node relays only between members of its cluster, only to the address in its own shard map, and only to a node
// that responds to its pings. It always dials directly, so there are no chains or loops. It relays at most
// Options.RelayedMax connections, and buffers at most windowBytes per connection and direction.
//
// # Clients
//
// [Tunnels] relays the connections of clients; package reach implements the client side. Tunnels count against the
// socket and memory limits for clients, so they cannot use up the resources that nodes need for each other.
package relay
