// Package gossip lets the nodes of a cluster find each other, using hashicorp/memberlist. It reports which nodes are
// up and at which addresses. It also spreads two kinds of hints that save requests: which node leads a group, and the
// newest revision of the shard map (the "high water" mark).
//
// This package is a part of the node, and its API may change in any release.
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
// # Choosing a cluster
//
// A node without a cluster id accepts the members of any cluster. That is dangerous if addresses are reused, because a
// cluster keeps trying the addresses of its former seeds. [Options.Strict] adds these rules:
//
//   - A node with seeds first looks at all of them without joining (look.go). It accepts the members of a cluster only if
//     that is the one cluster that its seeds lead to, and if the names do not differ (choice.go). Seeds that have never
//     answered are left out. [Gossip.Choice] reports the result.
//   - If its seeds lead to no cluster, it accepts that of a member which it knew without a cluster, and which has
//     become node 1. That member has created the cluster. At least one seed must answer, or be this node.
//   - A node with a cluster name but no seeds accepts the clusters of that name, and such a new cluster.
//   - A node with neither accepts only such a new cluster.
//   - A node with a cluster id takes over the list of another node only if it has a member of that cluster. New nodes
//     become members by announcing themselves.
//   - A node passes on only the revisions that were given to [Gossip.SetHighWater].
//
// The look is memberlist's own join with an empty list of members, so the other side learns nothing that it could pass
// on. A name does not decide between two clusters, because the wrong seed would stay unnoticed until the right cluster
// is silent. If only a wrong seed responds, the node joins the cluster there, unless both have names.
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
//	memory    4 bytes  MiB; 0 if it is unknown; left out if it does not fit
//	name      1 byte length + bytes: the cluster's name; left out if it does not fit
//
// longNode and longAddr are used only for an address of more than 72 bytes, such as a name in a
// Kubernetes StatefulSet. In that case node is 0, and addr holds the IP address. For shorter addresses,
// both fields are omitted, or zero if another field
// follows. Other empty fields at the end are omitted too.
//
// # Messages
//
//	1 | group 8 | node 8 | term 8              node leads the group in this term
//	2 | revision 8                             a shard map of this revision exists
//	3 | cause 1 | node 8 | boot 8 | cluster    this process stops for a fatal error; releases up to 0.8.0 ignore it
//
// # What it refuses
//
// Gossip ignores members of another cluster, if both cluster ids are known; metadata and
// messages that it cannot parse; and, if it has a key, packets that are not encrypted with it.
package gossip
