// Package usage implements the Usage service, which is behind "flotilla usage" and the web page.
//
// The node that is asked divides the shards among the leaders of their groups, as its shard map says. So no shard counts
// twice, even while it moves. Each leader samples its shards (shardkv/internal/sampling), and the node merges the results
// (internal/keys/tally).
//
// Shards that were not counted are asked for again, with a new map, while there is time. The report lists those that
// remain, with the reason. It does not guess their size.
//
// The node that is asked sends the caller's rules along. So all leaders count the same keys, even if one has not heard
// of the latest change to the user.
package usage
