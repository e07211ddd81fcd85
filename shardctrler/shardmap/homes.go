package shardmap

import (
	"time"

	"github.com/cespare/xxhash/v2"
)

// Homes helps transactions on the same keys to choose the same home. The home of a transaction is the group that
// decides whether it commits. Transactions on the same keys do not conflict if they all have the same home.
//
// The home is the group of the shard in which the transaction got its sequence number. For each key, Homes remembers
// for a few seconds which shard the last transaction on that key has used. The entries are only hints.
type Homes struct {
	// shards is keyed by the hash of the key.
	shards map[uint64]homeEntry
}

type homeEntry struct {
	shard     ShardID
	expiresAt time.Time
}

const (
	homesMax = 16_384
	homeTTL  = 10 * time.Second
)

// Note records the shard for a key.
func (h *Homes) Note(key []byte, shard ShardID, now time.Time) {
	if h.shards == nil || len(h.shards) >= homesMax {
		h.shards = make(map[uint64]homeEntry)
	}
	h.shards[xxhash.Sum64(key)] = homeEntry{shard, now.Add(homeTTL)}
}

// Find returns the shard that was last recorded for a key, unless that record has expired.
func (h *Homes) Find(key []byte, now time.Time) (shard ShardID, known bool) {
	if len(h.shards) == 0 {
		return 0, false
	}
	entry, ok := h.shards[xxhash.Sum64(key)]
	return entry.shard, ok && now.Before(entry.expiresAt)
}
