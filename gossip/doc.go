// Package gossip lets the nodes of a cluster find each other, using hashicorp/memberlist. It reports which nodes are
// up and at which addresses. It also spreads two kinds of hints that save requests: which node leads a group, and the
// newest revision of the shard map (the "high water" mark).
//
// Gossip is only advisory. A member may be down, a node that is not a member may be up, and a
// hint may be old. Callers must be correct without gossip, and must not wait for it to
// converge.
//
// # Names
//
// A memberlist name must be unique and cannot change. A process builds its name from its node's random id and its boot
// number, which grows with each start. So a restarted node is a new member: others find it at once at its new address,
// and memberlist's incarnation numbers from before the restart do not matter. The NodeID is in the metadata, because
// it is known only after registration. If a node has several members, Members reports the latest.
//
// # Metadata, at most 480 bytes
//
//	version   1 byte   1
//	boot      8 bytes  big-endian; grows with each start
//	node      8 bytes  NodeID, 0 before registration
//	respPort  2 bytes  0: none
//	httpPort  2 bytes  0: none
//	cluster   1 byte length (at most 48) + bytes; empty before registration
//	addr      1 byte length (at most 72) + bytes: gRPC, host:port
//	zone      1 byte length (at most 32) + bytes
//	release   1 byte length (at most 16) + bytes
//	longNode  8 bytes  NodeID
//	longAddr  1 byte length (73 to 255) + bytes
//	etcdAddr  1 byte length + bytes: host:port; empty if the port is closed, or if it does not fit
//	memory    4 bytes  MiB; left out if it is unknown, or if it does not fit
//
// longNode and longAddr are used only for an address of more than 72 bytes, such as a name in a
// Kubernetes StatefulSet. In that case node is 0, and addr holds the IP address. Older releases would
// drop the whole message if addr were longer. Instead they see a node without an id, and reach it at
// the address in the shard map. For shorter addresses, both fields are omitted, or zero if another field
// follows. An empty etcdAddr at the end is omitted too.
//
// # Messages
//
//	1 | group 8 | node 8 | term 8    node leads the group in this term
//	2 | revision 8                   a shard map of this revision exists
//
// # What it refuses
//
// Gossip ignores members of another cluster, if both cluster ids are known; metadata and
// messages that it cannot parse; and, if it has a key, packets that are not encrypted with it.
package gossip
