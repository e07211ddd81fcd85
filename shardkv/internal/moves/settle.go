package moves

import (
	"errors"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Normally a group and the shard table agree on who serves a shard, because every move changes both. They may disagree
// after a group or the config group has permanently lost its majority and was recovered from an earlier state. The side
// with the higher generation then wins.

// settledMax limits the shards that the group reconciles on one instruction (a Settle order) of the config group. The
// instruction must be repeated for the remaining shards.
const settledMax = 256

// Holdings lists the shards that a group has a record of, with the state of each.
type Holdings struct {
	shards []holding
	// isRecovered is true if the group was recovered since it last adopted the shard table.
	isRecovered bool
	// floor is raft.Membership.Floor of the group, a number that rises with each recovery.
	floor raft.ReplicaID
}

type holding struct {
	shard shardmap.ShardID
	machine.ShardRecord
	// sourceGeneration is the shard's generation in the source group. It is set only if the shard is being imported.
	sourceGeneration uint64
}

// ReadHoldings reads a group's Holdings from a view.
func ReadHoldings(view *statestore.View) (*Holdings, error) {
	_, _, members, err := view.Applied()
	if err != nil {
		return nil, err
	}
	group, err := machine.ReadGroup(view)
	if err != nil {
		return nil, err
	}
	hs := &Holdings{isRecovered: group.Unsettled(members.Floor), floor: members.Floor}
	err = machine.EachShard(view, func(id shardmap.ShardID, record machine.ShardRecord) {
		hs.shards = append(hs.shards, holding{shard: id, ShardRecord: record})
	})
	if err != nil {
		return nil, err
	}
	for i := range hs.shards {
		h := &hs.shards[i]
		if h.State != machine.ShardImporting {
			continue
		}
		progress, err := machine.ReadImport(view, h.shard)
		if err != nil || progress == nil {
			return nil, errors.Join(err, ErrChanged)
		}
		h.sourceGeneration = progress.Generation
	}
	return hs, nil
}

// servedGeneration is the generation in which the copy is served, was served, or will be served.
func (h *holding) servedGeneration() uint64 {
	if h.State == machine.ShardImporting {
		return h.sourceGeneration + 1
	}
	return h.Generation
}

// Statuses returns the status of each shard of which the group has a copy.
func (hs *Holdings) Statuses(group raft.GroupID) []*flotillav1.ShardStatus {
	var statuses []*flotillav1.ShardStatus
	for _, h := range hs.shards {
		if h.State != machine.ShardAbsent {
			statuses = append(statuses, &flotillav1.ShardStatus{Shard: uint64(h.shard), Group: uint64(group), Generation: h.servedGeneration(), State: h.State.String(), Keys: -1, Bytes: -1})
		}
	}
	return statuses
}

// AdoptTable returns up to settledMax entries that make the group agree with the shard table. The parameter order is
// the config group's instruction to do so, and contains the table. If a recovered group already agrees, AdoptTable
// returns a Settled command.
func (hs *Holdings) AdoptTable(group raft.GroupID, orderID machine.MigrationID, order *flotillav1.Settle) (entries []machine.Command) {
	tableRow := func(shard shardmap.ShardID) (owner raft.GroupID, generation uint64) {
		if uint64(shard) >= uint64(min(len(order.GetGroups()), len(order.GetGenerations()), shardmap.ShardsMax)) {
			return 0, 0
		}
		return raft.GroupID(order.GetGroups()[shard]), order.GetGenerations()[shard]
	}
	hasCopy := make(map[shardmap.ShardID]bool)
	for _, h := range hs.shards {
		hasCopy[h.shard] = h.State != machine.ShardAbsent
		owner, generation := tableRow(h.shard)
		// The config group may have lost its record of the move in a recovery. The target then finishes the move by itself.
		isMoveUnknown := uint64(h.Migration) > order.GetLostAfter() && uint64(h.Migration) <= order.GetLostThrough()
		keepsHandOff := h.State == machine.ShardHandedOff && !slices.Contains(order.GetAnew(), uint64(h.shard))
		canMoveFinish := isMoveUnknown && (h.State == machine.ShardImporting || keepsHandOff)
		if owner != 0 && hasCopy[h.shard] && !canMoveFinish && h.servedGeneration() < generation && len(entries) < settledMax {
			c := &machine.MoveEntry{Kind: machine.MoveSettle, Shard: h.shard, ID: orderID, Generation: generation, Peer: owner}
			if owner != group {
				// Keep the old migration ID, so that an earlier order can still move the shard here.
				c.ID = h.Migration
			}
			entries = append(entries, c)
		}
	}
	for _, id := range order.GetAnew() {
		shard := shardmap.ShardID(id)
		if owner, generation := tableRow(shard); owner == group && !hasCopy[shard] && len(entries) < settledMax {
			entries = append(entries, &machine.MoveEntry{Kind: machine.MoveSettle, Shard: shard, ID: orderID, Generation: generation, Peer: owner, Done: true})
		}
	}
	if len(entries) == 0 && hs.isRecovered {
		entries = append(entries, &machine.Settled{Floor: hs.floor, Order: orderID})
	}
	return entries
}
