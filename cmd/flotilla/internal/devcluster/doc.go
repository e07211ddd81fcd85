// Package devcluster runs a whole cluster in one process, for flotilla dev.
//
// The nodes use real ports on loopback, and one directory each. [Run] initializes a new cluster, or restarts the one that
// it finds in the data directory and raises it to the current feature level. It then adds, kills and starts nodes as
// package devcontrol asks.
//
// The goroutine of Run owns the list of nodes, and makes one change at a time. A command waits for a new node to become
// ready in its own goroutine, because that may take another command, which starts a second node.
//
// The file dev.json has the shape with which the cluster was created, and the number of nodes that were added. A node is
// counted there before it starts, so the cluster never has a member that a restart would forget. A kill is not recorded,
// and a restart starts all nodes.
package devcluster
