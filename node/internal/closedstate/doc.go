// Package closedstate finds out whether a node's cluster is closed to clients.
//
// A cluster is closed during a freeze or a restore, for example. A [Tracker] reads the reason from the node's own
// replicas. A node without shards asks other nodes, but only while somebody wants to know.
//
// The package refuses no request itself, and it neither opens nor closes a cluster. The groups do that.
package closedstate
