// Package shortcut lets a node's own replicas answer the small reads of its Redis connections, without the router.
//
// A [Lane] wraps the connection's lane of the node's client. It gives a frame of reads straight to the node's replica of
// the frame's group, as a nearby read (see shardkv/nearby.go). All reads that wait for a group share one read index and
// one view of the store.
//
// That saves about a quarter of the servers' CPU for GET without pipelines. To measure it, build a binary without the
// shortcut, and run make bench-sides BENCH_FLAGS='-rows gain-redis-get -before BINARY'.
//
// Rights, admission, the order of commands, the slow log and client-side caching belong to the Redis port, which calls
// the lane. They do not depend on the way that a read takes.
//
// A frame takes the usual way, through the router, in these cases:
//
//   - The node has no voting replica of the group.
//   - localread.Replica does not admit it, because the replica has failed or many pipelines are in flight.
//   - The replica has refused the frame, or has not answered it in time.
//   - A write of the connection may still take effect in one of the frame's shards; see settledShards.
//
// If the replica refuses single commands, for example because a key is locked, the Redis port sends them again as
// operations. Those always go through the router.
//
// A lease would save the read index, but a leader whose clock stands still would then return stale values. The price of
// the shortcut is that all replicas of a group cache its hot keys, so the same memory holds fewer distinct keys.
package shortcut
