// Package connpool keeps a node's gRPC connections to other nodes, apart from those of the Raft transport and of its own
// client.
//
// A [Pool] has one connection for each address, and tuned timeouts. A [Connector] combines a pool with the relay, so that
// calls lead through a third node while a link is broken. It follows the transport's pings, because these connections have
// no heartbeats.
//
// A pool has a limited size, and refuses new connections once it is closed.
package connpool
