package rebuild

import (
	"sync"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// markCache holds the marks of all owners of keys; see package ownership.
type markCache struct {
	// mu guards marks.
	mu sync.Mutex
	// marks is nil until it is needed.
	marks map[int64]bool
}

// reset must be called when the cluster's records have changed.
func (m *markCache) reset() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.marks = nil
}

// IsOwned reports whether a key with the given expiry ends with its owner. A program may have chosen an expiry that
// looks like a mark, so the owner must exist. Its roster is written before its first key, and deleted after its last.
//
// IsOwned is safe for concurrent use, after Changes or Settle.
func (c *Cluster) IsOwned(expiry int64) (bool, error) {
	if !ownership.IsMark(expiry) {
		return false, nil
	}
	c.markCache.mu.Lock()
	defer c.markCache.mu.Unlock()
	if c.markCache.marks == nil {
		marks := make(map[int64]bool)
		for shard := range c.owners {
			if err := c.addMarks(shardmap.ShardID(shard), marks); err != nil {
				return false, err
			}
		}
		c.markCache.marks = marks
	}
	return c.markCache.marks[expiry], nil
}

// addMarks adds the marks of the owners whose rosters are in a shard.
func (c *Cluster) addMarks(shard shardmap.ShardID, marks map[int64]bool) error {
	v, err := c.View(shard)
	if err != nil {
		return err
	}
	defer v.Close()
	return c.failure(machine.EachName(v.view, shard, v.incarnation, keyname.OwnershipPrefix(), func(name []byte) {
		if id, ok := ownership.OfRoster(name); ok {
			marks[id.Mark()] = true
		}
	}))
}
