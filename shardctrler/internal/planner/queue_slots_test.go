package planner

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// newSplittingFleet returns a fleet whose only group gives half of its 64 shards to a new one.
func newSplittingFleet(t *testing.T, shardBytes int64, movesMax uint64) *slowFleet {
	initCmd := topology.Init{Shards: 64, Replicas: 3, Groups: 1}
	f := &slowFleet{fleet: newFleet(t, initCmd, 64*shardBytes, machines(3, "a", 4, 100*gb)), movesMax: movesMax}
	f.addGroups(1)
	return f
}

func TestThePaceLimitsTheMovesThatBegin(t *testing.T) {
	for _, test := range []struct {
		shardBytes int64
		movesMax   uint64
		want       int
	}{
		{smallShardBytes / 2, 0, topology.MovesPerGroup},
		{smallShardBytes / 2, 1, 1},
		{smallShardBytes / 2, 9, 9},
		{smallShardBytes / 2, 1 << 63, MovesPerNodeMax},
		{smallShardBytes * 2, 1, 1},
		{smallShardBytes * 2, 9, topology.MovesPerGroup},
	} {
		f := newSplittingFleet(t, test.shardBytes, test.movesMax)
		if got := len(copiesWhere(f.rest(), runs)); got != test.want {
			t.Errorf("%+v: %d moves run", test, got)
		}
	}
}

func TestAFallingPaceHoldsMovesOnlyForMoreUrgentOnes(t *testing.T) {
	f := newSplittingFleet(t, smallShardBytes/2, 8)
	running := copiesWhere(f.rest(), runs)
	f.movesMax = 3
	f.finish(running[0])
	if got := copiesWhere(f.rest(), runs); !slices.Equal(got, running[1:]) {
		t.Fatalf("%d moves run, want the remaining %d", len(got), len(running)-1)
	}
	shard := f.orderBeside(running[1])
	if got := copiesWhere(f.rest(), runs); len(got) != 3 || got[0].Shard != shard {
		t.Errorf("after an order these moves run: %+v", got)
	}
}

func TestAPaceThatRisesAndFallsHoldsNoMoveAgain(t *testing.T) {
	f := newSplittingFleet(t, smallShardBytes/2, 6)
	f.orderBeside(copiesWhere(f.rest(), runs)[0])
	for _, step := range []struct {
		movesMax uint64
		want     int
	}{{3, 3}, {6, 6}, {2, 6}, {8, 8}, {3, 8}} {
		f.movesMax = step.movesMax
		if got := copiesWhere(f.rest(), runs); len(got) != step.want || got[0].Urgency != UrgencyOrder {
			t.Fatalf("%+v: these %d moves run: %+v", step, len(got), got)
		}
	}
}

// newYieldingFleet returns a fleet in which a repair needs the room of one of two moves, and the move that has yielded.
func newYieldingFleet(t *testing.T) (*slowFleet, Copy) {
	f := newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 2 /* groups */)
	target := nodesOf(f.members(3))[0]
	for _, shard := range f.state.ShardsOf(2)[:2] {
		f.mustOrder(topology.OrderMove{Shard: shard, To: 3})
	}
	moves := f.rest()
	for id := range raft.NodeID(6) {
		f.observed.Nodes[id].Disk.Free = 2 * gb
	}
	for l := layoutOf(f.state, f.input()); l.nodeUse(target).spareBytes < l.bytesOf(2)+moves[0].Bytes; l = layoutOf(f.state, f.input()) {
		f.observed.Nodes[target-1].Disk.Free += uint64(l.bytesOf(2) + moves[0].Bytes - l.nodeUse(target).spareBytes)
	}
	f.lose(nodesOf(f.members(2))[0])
	f.rest()
	yielded := copiesWhere(moves, func(c Copy) bool { m, _ := f.state.Move(c.Move); return m.Cancel })
	if len(yielded) != 1 {
		t.Fatalf("%d of %d moves have yielded, want 1", len(yielded), len(moves))
	}
	return f, yielded[0]
}

func (f *slowFleet) orderDespiteFullDisks(c topology.Command) {
	f.t.Helper()
	if err := f.apply(c); err != nil {
		f.t.Fatal(err)
	}
}

func (f *slowFleet) wantOwner(shard shardmap.ShardID, want raft.GroupID) {
	f.t.Helper()
	if got := f.state.Config().Owners[shard]; got != want {
		f.t.Errorf("shard %d is assigned to group %d, want %d", shard, got, want)
	}
}

func TestAMoveThatHasYieldedAndEndedCanBeCancelled(t *testing.T) {
	f, move := newYieldingFleet(t)
	f.finish(move)
	f.mustOrder(topology.CancelMove{Move: move.Move})
	f.wantOwner(move.Shard, move.From)
}

func TestCancellingAReplacedMoveNamesItsSuccessor(t *testing.T) {
	f, move := newYieldingFleet(t)
	f.finish(move)
	f.orderDespiteFullDisks(topology.OrderMove{Shard: move.Shard, To: move.Group})
	if err := f.order(topology.CancelMove{Move: move.Move}); err == nil || !strings.Contains(err.Error(), "has taken its place") {
		t.Errorf("got %v, want a refusal", err)
	}
	f.wantOwner(move.Shard, move.Group)
}

func TestARepeatedCancellationKeepsANewerOrder(t *testing.T) {
	f, move := newYieldingFleet(t)
	f.mustOrder(topology.CancelMove{Move: move.Move})
	f.orderDespiteFullDisks(topology.MoveShards{Shards: []topology.Reassigned{{Shard: move.Shard, To: move.Group}}})
	f.mustOrder(topology.CancelMove{Move: move.Move})
	f.wantOwner(move.Shard, move.Group)
}
