package snapshot

import (
	"errors"
	"maps"
	"slices"
	"sync/atomic"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Scope is the keys that a read may look at.
type Scope struct {
	// Prefix is that of the keys' stored names.
	Prefix []byte
	// Shards is sorted. It is empty for all shards.
	Shards []uint32
}

// shards returns the shards of the scope.
func (s Scope) shards(m *shardmap.Map) []uint32 {
	if len(s.Shards) > 0 {
		return s.Shards
	}
	all := make([]uint32, len(m.Shards))
	for i := range all {
		all[i] = uint32(i)
	}
	return all
}

// Groups returns the groups that serve the scope according to a map, each with one of these shards.
func (s Scope) Groups(m *shardmap.Map) map[raft.GroupID]uint32 {
	groups := make(map[raft.GroupID]uint32)
	for _, shard := range s.shards(m) {
		groups[m.Shards[shard].Group] = shard
	}
	return groups
}

// ErrChanged means that a read has to start again with another snapshot.
var ErrChanged = errors.New("the keys may have changed")

// Snapshot marks the requests of one read. It may be used concurrently.
type Snapshot struct {
	// Map says in which group the snapshot has each shard.
	Map *shardmap.Map
	// IsView is true if an Opening has made the snapshot, so that its reads do not fail with ErrChanged.
	IsView bool
	// HasEnded is for the owner of a view that others may still refer to.
	HasEnded atomic.Bool
	marks    map[raft.GroupID]*flotillav1.Snapshot
	// isSingle is true if the snapshot allows one request, and isUsed once it has had that.
	isSingle bool
	isUsed   atomic.Bool
}

// Single returns a snapshot for one request.
func Single(m *shardmap.Map) *Snapshot { return &Snapshot{Map: m, isSingle: true} }

// Checked returns a snapshot of the present. It needs a position of each group, which must have been received already.
func Checked(m *shardmap.Map, positions map[raft.GroupID]uint64) *Snapshot {
	s := &Snapshot{Map: m, marks: make(map[raft.GroupID]*flotillav1.Snapshot, len(positions))}
	for group, position := range positions {
		if position != 0 {
			s.marks[group] = &flotillav1.Snapshot{Group: uint64(group), Since: position}
		}
	}
	return s
}

// Mark makes a request a read of the snapshot. It must name its keys as they are stored, and they must be in one group of
// s.Map. The only error is ErrChanged. A nil snapshot does nothing.
func (s *Snapshot) Mark(q *flotillav1.Request) error {
	switch {
	case s == nil:
		return nil
	case !s.isSingle:
		q.Snapshot = s.marks[s.Map.Shards[s.firstShard(q)].Group]
	case !s.isUsed.Swap(true):
		q.Snapshot = new(flotillav1.Snapshot)
	}
	if q.Snapshot == nil {
		return ErrChanged
	}
	return nil
}

func (s *Snapshot) firstShard(q *flotillav1.Request) shardmap.ShardID {
	for key := range keyname.CommandKeys(q.Ops[0].GetRun()) {
		return s.Map.Sharding().Shard(key)
	}
	if key, ok := wire.OpKey(q.Ops[0]); ok {
		return s.Map.Sharding().Shard(key)
	}
	return shardmap.ShardID(q.Shard)
}

func sortedGroups[V any](m map[raft.GroupID]V) []raft.GroupID { return slices.Sorted(maps.Keys(m)) }
