package moves

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// TestWhichOldCopiesAreSettled checks that copies older than the shard table's generation are settled, unless their
// move can finish without the config group.
func TestWhichOldCopiesAreSettled(t *testing.T) {
	const ownGroup raft.GroupID = 7
	holdings := &Holdings{shards: []holding{
		{shard: 0, ShardRecord: machine.ShardRecord{State: machine.ShardOwned, Generation: 3}},
		{shard: 1, ShardRecord: machine.ShardRecord{State: machine.ShardOwned, Generation: 3}},
		{shard: 2, ShardRecord: machine.ShardRecord{State: machine.ShardHandedOff, Generation: 3, Migration: 50}},
		{shard: 3, ShardRecord: machine.ShardRecord{State: machine.ShardHandedOff, Generation: 3, Migration: 9}},
		{shard: 4, ShardRecord: machine.ShardRecord{State: machine.ShardImporting, Migration: 50}, sourceGeneration: 3},
		{shard: 5, ShardRecord: machine.ShardRecord{State: machine.ShardOwned, Generation: 3}},
	}}
	// Groups and Generations are the shard table, indexed by shard. The config group has lost the moves 11 to 90.
	order := &flotillav1.Settle{LostAfter: 10, LostThrough: 90, Anew: []uint64{6, 0, 99, 1 << 63},
		Groups: []uint64{2, 2, 2, 2, 2, 0, uint64(ownGroup)}, Generations: []uint64{3, 4, 4, 4, 5, 9, 2}}
	var settledShards []uint64
	for _, c := range holdings.AdoptTable(ownGroup, 100 /* orderID */, order) {
		settledShards = append(settledShards, uint64(c.(*machine.MoveEntry).Shard))
	}
	if len(settledShards) != 3 || settledShards[0] != 1 || settledShards[1] != 3 || settledShards[2] != 6 {
		t.Errorf("settled shards %v, want 1, 3 and 6", settledShards)
	}
	// Shard 2 returns to this group, because no other group has imported it.
	order.Anew = []uint64{2}
	order.Groups[2] = uint64(ownGroup)
	if entries := (&Holdings{shards: holdings.shards[2:3]}).AdoptTable(ownGroup, 100, order); len(entries) != 1 || entries[0].(*machine.MoveEntry).Peer != ownGroup {
		t.Errorf("the entries for shard 2 are %+v, want one that gives it to this group", entries)
	}
}

func TestSettledNamesItsOrder(t *testing.T) {
	holdings, want := Holdings{isRecovered: true, floor: 4}, machine.Settled{Floor: 4, Order: 9}
	if got := holdings.AdoptTable(2, 9, new(flotillav1.Settle))[0].(*machine.Settled); *got != want {
		t.Errorf("the command is %+v, want %+v", *got, want)
	}
}
