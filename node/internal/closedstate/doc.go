// Package closedstate finds out whether a node's cluster is closed to clients.
//
// A closure is the reason why a cluster is closed, such as a freeze or a restore. A [Tracker] reads it from the node's own
// replicas. A node without shards asks other nodes, but only while somebody wants to know.
//
// The package refuses no request itself, and it neither opens nor closes a cluster. The groups do that.
package closedstate
