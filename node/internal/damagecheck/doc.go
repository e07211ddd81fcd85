// Package damagecheck is a node's side of flotilla verify and of the background verification.
//
// The config group decides what to check and when. A [Checker] carries that out: it reads the node's files, compares the
// replicas of a group that the node leads, and looks for broken values. It translates the results into the messages of
// the API, with the shards that are affected.
//
// It repairs nothing. The stores and the host do that, and package findings records it.
package damagecheck
