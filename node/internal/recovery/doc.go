// Package recovery recovers the config group from the data dir of a stopped node.
//
// A config group that has permanently lost its majority is recovered offline, in the data dirs of
// stopped nodes, because it has no quorum that could decide anything. The recovered cluster gets a
// new cluster id. So if two operators recover it on two sides, there are two clusters, whose nodes
// never talk to each other.
//
// The price is that all nodes must be stopped, even if some groups could still serve. A running node would have to
// prove to the others that its recovery is the only one.
//
// [Recover] prepares the one node that keeps its replica, and [Follow] prepares the others. The next start of the first
// node calls [Complete].
//
// # What it refuses
//
// It refuses a data dir that is in use, a damaged state unless the caller accepts it, and a node that has already run in
// another recovered cluster.
package recovery
