package shardkv

import (
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// These are the limits of keys, values and requests, in bytes.
const (
	KeyBytesMax   = limits.KeyBytesMax
	ValueBytesMax = limits.ValueBytesMax
	// RequestBytesMax limits the total size of the keys and values of one request.
	RequestBytesMax = limits.RequestBytesMax
)

// ShardDigest is the checksum of a shard's copy. Equal copies have equal digests,
// regardless of their group and replica.
type ShardDigest = machine.ShardDigest

// Digest reads a shard's copy and computes its digest. Replicas that have applied the same
// entries have the same digest. A shard that the group does not know has the zero digest.
func Digest(r *statestore.Replica, shard shardmap.ShardID) (ShardDigest, error) {
	return machine.Digest(r, shard)
}
