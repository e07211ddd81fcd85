// Package reach connects the Go client and the commands to the nodes of a cluster.
//
// A caller knows some servers: the addresses that the user has named. It learns the addresses of the other
// nodes from the shard map. Behind a forwarded port, those addresses lead nowhere, or to something else. So a
// [Connector] asks each node that it has dialed to identify itself. If the right node does not respond soon, the
// Connector also asks the servers for a tunnel to it. A connection that is made through a server is called a detour.
//
//	client ── Tunnels.Open ── server ── TCP ── node
//	      └─ gRPC with TLS, end to end ───────┘
//
// The node at the far end sees an ordinary client, and applies its usual rights and limits. A [Conn] that uses a tunnel
// keeps trying the node's own address, and returns to it if that works.
//
// # Slow connections
//
// A caller that has other nodes to try should not wait long for one. But a look-up or a handshake may take longer than
// that every time. So an attempt outlives the call that has started it, and a later call takes over its connection.
package reach
