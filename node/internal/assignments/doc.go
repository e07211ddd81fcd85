// Package assignments brings a node in line with the shard map.
//
// A [Follower] applies each new map: it tells the transport the addresses of the other nodes, starts the replicas that the
// map assigns to this node, and deletes those that were removed. It retries what fails. Its [Options] are many, because a
// map concerns most parts of a node. Each of them is one function or a small interface.
//
// # What it refuses
//
// A map may be old. So the follower deletes no replica and ends no node on the word of a map alone, but asks the config
// group first.
package assignments
