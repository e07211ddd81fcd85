// Package serve runs a node as a long-lived process, for flotilla start.
//
// [Run] starts the node, reports its state on standard output and to systemd, and stops it gracefully. A node that the
// cluster has removed can delete its data and join again, but never while it may hold the last copy of some keys.
package serve
