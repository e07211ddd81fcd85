// Package pull carries the requests of shard moves from the target group to the leader of the source group.
//
// A [Puller] finds that leader, and gives each request a timeout that adapts to a slow link. It makes one round of the
// likely leaders, and leaves retries and all decisions about the move to shardkv. It also carries the requests with which
// the source's leader asks its voters for their digests.
package pull
