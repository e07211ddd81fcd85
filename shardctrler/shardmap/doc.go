// Package shardmap maps keys to shards, and shards to the groups that serve them. It does
// no I/O. The controller writes the shard map, groups follow it, and clients use it to
// route requests.
//
// This package is for users: its API is kept from release to release. That covers the types that package client
// returns.
//
// The shard of a key is the top log2(N) bits of a [Hash] of its routing key: by default the xxhash64, or else its slot in
// Redis Cluster. The number of shards N is a power of two. It and the hash are fixed for the life of the cluster.
// With the top bits, a future release could double
// N by splitting each shard in two.
//
// The controller is the config group, the Raft group that decides which nodes and groups exist. A config is its
// numbered table that assigns shards to groups. A feature level says what nodes may write, and rises after an upgrade.
package shardmap
