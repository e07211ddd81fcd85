package watches

import (
	"cmp"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// cursor is the position of a watch in one shard. It is small, because a node may have millions.
type cursor struct {
	// version is the last version that was read. In the phase startsAfter, it is the version after which the client
	// wants to resume.
	version uint64
	// unreportedVersions is the number of versions that were read, but that the client has not been told about.
	unreportedVersions uint32
	shardID            uint16
	phase              phase
	isServed           bool
}

// cursorBytes is the size of a cursor.
const cursorBytes = 16

// This checks at compile time that every shard ID fits into cursor.shardID.
const _ = uint16(shardmap.ShardsMax - 1)

func (c *cursor) shard() shardmap.ShardID { return shardmap.ShardID(c.shardID) }

// reported returns the last version that the client was told about.
func (c *cursor) reported() uint64 { return c.version - uint64(c.unreportedVersions) }

// phase says how the watch of a shard will begin, or that it has begun or ended.
type phase uint8

const (
	startsAfter phase = iota
	startsNow
	startsWithSnapshot
	begun
	ended
)

func firstPhase(start flotillav1.WatchFrom_Start) phase {
	switch start {
	case flotillav1.WatchFrom_NOW:
		return startsNow
	case flotillav1.WatchFrom_STATE:
		return startsWithSnapshot
	}
	return startsAfter
}

// cursors are sorted by shard.
type cursors []cursor

// find returns the cursor of a shard, or nil.
func (cs cursors) find(id shardmap.ShardID) *cursor {
	i, found := slices.BinarySearchFunc(cs, id, func(c cursor, id shardmap.ShardID) int { return cmp.Compare(c.shard(), id) })
	if !found {
		return nil
	}
	return &cs[i]
}

// shards yields the shard of each cursor.
func (cs cursors) shards(yield func(shardmap.ShardID) bool) {
	for i := 0; i < len(cs) && yield(cs[i].shard()); i++ {
	}
}
