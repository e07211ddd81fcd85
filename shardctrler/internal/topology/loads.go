package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file describes the load on a shard, and applies the planner's operations that balance it: Reassign and NoteEffect.

// ReassignsMax limits the shards of one Reassign. Further shards follow in a later plan.
const ReassignsMax = 256

// ShardLoad is the smoothed load that clients put on a shard, per second.
type ShardLoad struct {
	Shard shardmap.ShardID
	// Reads and Writes count operations.
	Reads  uint64
	Writes uint64
	// Bytes counts the bytes of keys and values in both directions.
	Bytes uint64
	// timedMicros is the measured part of the method cost. followerCost is the part of the whole cost that arises at
	// followers, from their reads. Both are 0 below feature level 7.
	timedMicros, followerCost uint64
}

// ServedShardLoads returns the loads of the shards that a group serves. A group also reports loads of other shards:
// after a move, clients keep sending requests to the old group for a while.
func ServedShardLoads(shards []shardmap.Assignment, group raft.GroupID, loads []ShardLoad) []ShardLoad {
	return slices.DeleteFunc(slices.Clone(loads), func(l ShardLoad) bool {
		return uint64(l.Shard) >= uint64(len(shards)) || shards[l.Shard].Group != group
	})
}

// reassign creates the config that a Reassign asks for.
func (d *draft) reassign(o Operation, r Reassign) error {
	config := d.Config()
	if r.Config != config.Num {
		return Stalef("it was planned for config %d, and it is %d", r.Config, config.Num)
	}
	if len(r.Shards) == 0 || len(r.Shards) > ReassignsMax {
		return Invalidf("%d shards to be reassigned: it must be 1 to %d", len(r.Shards), ReassignsMax)
	}
	owners, err := d.ownersAfter(r.Shards, d.ServingGroups())
	if err != nil {
		return err
	}
	// Turning balancing off must not withdraw the moves of an operator's order that is still being carried out.
	keepsOrder := d.Has(protocol.Level8) && d.isRegroupingByOrder()
	d.addConfig(o.Reason, owners, config.Pinned)
	d.Configs[len(d.Configs)-1].Balancing = d.Has(protocol.Level6) && !keepsOrder
	d.Configs[len(d.Configs)-1].Expected = r.Expected
	d.addOperationEvent(d.withID(o), r.Kind(), "cluster", fmt.Sprintf("config %d: %s", d.Config().Num, o.Reason))
	return nil
}

// isRegroupingByOrder reports whether shards have yet to move because an operator has added or removed groups.
func (d *draft) isRegroupingByOrder() bool {
	config := d.Config()
	if config.Balancing {
		return false
	}
	for i, owner := range config.Owners {
		if _, isPinned := slices.BinarySearch(config.Pinned, shardmap.ShardID(i)); !isPinned && d.Shards[i].Group != owner {
			return true
		}
	}
	return false
}

// noteEffect records that the effect of the last Reassign has been measured.
func (d *draft) noteEffect(o Operation, n NoteEffect) error {
	config := d.Config()
	if config.Num != n.Config || config.Expected.Group == 0 || config.Noted {
		return Stalef("config %d waits for no effect", n.Config)
	}
	config.Noted = true
	put(d, &d.Configs, config)
	d.addOperationEvent(d.withID(o), n.Kind(), "cluster", o.Reason)
	return nil
}
