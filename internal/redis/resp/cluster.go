package resp

import (
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ClusterClock tells the time of a cluster.
type ClusterClock interface {
	// At converts now, a reading of this machine's clock, to the cluster's time in Unix milliseconds.
	At(now time.Time) int64
}

// machineClock is the clock of this machine.
type machineClock struct{}

func (machineClock) At(now time.Time) int64 { return now.UnixMilli() }

// cluster provides the cluster's time, shard count and feature level.
type cluster struct {
	backend Backend
	clock   ClusterClock
	// cachedSharding caches the sharding, which never changes.
	cachedSharding atomic.Pointer[shardmap.Sharding]
}

// now is the time that decides when keys expire, with the precision of this machine's clock.
func (c *cluster) now() time.Time {
	now := time.Now()
	return now.Add(time.Duration(c.clock.At(now)-now.UnixMilli()) * time.Millisecond)
}

// shards is the number of shards, 0 if it is not known yet.
func (c *cluster) shards() int { return c.sharding().Shards }

// sharding returns how keys are assigned to shards. It is zero if that is not known yet.
func (c *cluster) sharding() shardmap.Sharding {
	if s := c.cachedSharding.Load(); s != nil {
		return *s
	}
	m := c.backend.Map()
	if m == nil || len(m.Shards) == 0 {
		return shardmap.Sharding{}
	}
	c.cachedSharding.Store(new(m.Sharding()))
	return m.Sharding()
}

// level is the feature level, 0 if it is not known yet.
func (c *cluster) level() uint32 {
	if m := c.backend.Map(); m != nil {
		return m.Level
	}
	return 0
}

// frameGroup returns the group of a shard, or 0 if there is no map yet.
func (c *cluster) frameGroup(shard shardmap.ShardID) raft.GroupID {
	if m := c.backend.Map(); m != nil {
		return m.Shards[shard].Group
	}
	return 0
}
