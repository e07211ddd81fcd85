// Package devcluster runs a whole cluster in one process, for flotilla dev.
//
// The nodes use real ports on loopback, and one directory each. [Run] initializes a new cluster, or restarts the one that
// it finds in the data directory and raises it to the current feature level.
package devcluster
