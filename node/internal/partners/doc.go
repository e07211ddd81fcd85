// Package partners decides which nodes a node pings.
//
// A partner is a node that this node pings, usually because they share a group. A [Follower] keeps the transport's list of
// partners in line with the shard map and the memberships of the node's replicas. In a large cluster a node does not ping
// all others, so that its cost stays the same as the cluster grows.
//
// Gossip cannot replace pings: it takes seconds to detect a lost machine, and does not know which links are broken. The
// price is that a node notices the loss of a non-partner later, and compares its clock only with the nodes that it
// pings.
package partners
