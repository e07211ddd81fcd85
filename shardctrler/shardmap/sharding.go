package shardmap

import (
	"fmt"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// Hash is the function that assigns keys to shards. A cluster keeps the one with which it was created.
type Hash uint8

// The values are stored and sent, so they must not change.
const (
	// XXHash is the default; see [Shard].
	XXHash Hash = iota
	// Slots makes each shard a range of Redis Cluster's hash slots.
	Slots
)

// ParseHash is the inverse of Hash.String. It ignores case.
func ParseHash(text string) (Hash, error) {
	for _, h := range []Hash{XXHash, Slots} {
		if strings.EqualFold(text, h.String()) {
			return h, nil
		}
	}
	return 0, fmt.Errorf("unknown hash %.40q: want xxhash or slots", text)
}

// String returns "xxhash" or "slots".
func (h Hash) String() string {
	switch h {
	case XXHash:
		return "xxhash"
	case Slots:
		return "slots"
	}
	return fmt.Sprint("hash ", uint8(h))
}

// Sharding is all that decides the shard of a key. It never changes in a cluster. Its zero value means that it is not
// known yet.
type Sharding struct {
	// Shards is the number of shards.
	Shards int
	Hash   Hash
}

// Sharding returns how the cluster assigns keys to shards.
func (m *Map) Sharding() Sharding { return Sharding{Shards: len(m.Shards), Hash: m.Hash} }

// Check refuses a sharding that no cluster of this release can have.
func (s Sharding) Check() error {
	switch {
	case s.Hash > Slots:
		return fmt.Errorf("this version does not know the %v: use a newer one", s.Hash)
	case s.Hash == Slots && s.Shards > hashslot.Count:
		return fmt.Errorf("%d shards: want at most %d, the number of slots", s.Shards, hashslot.Count)
	}
	return CheckShards(s.Shards)
}

// Shard returns the shard of a key. s must pass Check.
func (s Sharding) Shard(key []byte) ShardID {
	if s.Hash == XXHash {
		return Shard(key, s.Shards)
	}
	// Clients compute the slot from the name alone, so the database must not count.
	_, name := keyname.Split(keyname.Owner(key))
	return s.ShardOfSlot(hashslot.Slot(name))
}

// ShardOfSlot returns the shard that holds a slot of Redis Cluster. The hash must be Slots.
func (s Sharding) ShardOfSlot(slot int) ShardID { return ShardID(slot * s.Shards / hashslot.Count) }
