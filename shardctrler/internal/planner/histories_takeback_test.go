package planner

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// In a cluster of any shape, an order that is taken back at any step costs little more than undoing what was done.
func TestTakingBackInAnyWorld(t *testing.T) {
	for seed := *firstHistoryFlag; seed < *firstHistoryFlag+*historiesFlag; seed++ {
		playTakeBack(t, seed)
	}
}

// These worlds have 13 to 15 groups for 16 shards, so that balancing can only choose which groups have two.
func TestBalancingEndsIfFewGroupsHaveTwoShards(t *testing.T) {
	for _, seed := range []uint64{1366, 1677, 1930} {
		playTakeBack(t, seed)
	}
}

func playTakeBack(t *testing.T, seed uint64) {
	t.Run(fmt.Sprint(seed), func(t *testing.T) {
		w := drawWorld(t.Fatalf, seed)
		w.finish()
		if p := newPlanner(w.state, w.observe()); w.state.Policy.AutoGroups && p.demand().needsGroupPerShard() && len(w.state.ServingGroups()) < len(w.state.Shards) {
			return // Each shard gets its own group as soon as the disks have room, whichever order follows.
		}
		w.rng = rand.New(rand.NewPCG(seed, 4))
		// Copies must take much longer than operations, or most would end before the planner can stop them.
		w.copies.stepsMin = 12
		w.checkTakeBack()
	})
}

func (w *wideWorld) checkTakeBack() {
	before, stored := w.state, int64(0)
	for _, bytes := range w.storedBytes() {
		stored += bytes
	}
	next := oneOf(w.rng, w.drawGrowth, w.drawGrowth, w.drawDrain, w.drawDrain, w.drawGroupOrder, w.drawShardOrder, w.drawReplicaOrder, w.drawReplicas,
		w.drawMaintenance, w.drawLeaderZone)()
	if next.order != nil && !w.give(next) {
		return
	}
	evening := int64(0)
	if _, isAdd := next.order.(topology.AddGroups); isAdd {
		evening = w.bytesOfEvening(before.LastGroup)
	}
	for range w.rng.IntN(40) {
		w.step(worldStep)
	}
	if !w.takeBack(next) {
		return
	}
	if _, isRemoval := next.order.(topology.RemoveGroup); isRemoval && len(w.state.ServingGroups()) < len(before.ServingGroups()) {
		// The group is gone already, so a new one takes its place.
		add, _ := AddGroupsCommand(w.state, w.observe(), 1, 0)
		w.mustOrder(add)
		evening = w.bytesOfEvening(before.LastGroup)
	}
	w.mustOrder(topology.Set{Name: topology.SettingGroups, Number: topology.Choose[uint64](before.Policy.AutoGroups, 1, 0)})
	// What is copied until the planner's operations arrive counts as done.
	for range 3 {
		w.step(worldStep)
	}
	undoing := w.bytesToReturnTo(before) + evening
	w.copiedBytes = 0
	w.rest()
	// Balancing cannot be finer than a replica or a shard.
	grain := slices.Max(w.shardBytes) * int64(before.Policy.Replicas)
	for _, bytes := range w.groupBytes() {
		grain = max(grain, bytes)
	}
	if w.copiedBytes > undoing+undoing/4+stored/10+grain {
		w.fail("%d MiB are copied, but undoing needs %d of %d MiB\n%s", w.copiedBytes/mb, undoing/mb, stored/mb, w.story())
	}
}

// bytesOfEvening returns the price of an order that has just added groups. It also gives the old groups equally many
// shards. Those move there and back, as the manual says.
func (w *wideWorld) bytesOfEvening(lastOld raft.GroupID) (bytes int64) {
	for shard, owner := range w.state.Owners() {
		if owner <= lastOld && owner != w.state.Shards[shard].Group {
			bytes += 2 * w.shardBytes[shard] * int64(w.state.Policy.Replicas)
		}
	}
	return bytes
}

// drawGrowth starts nodes. A drain takes that back.
func (w *wideWorld) drawGrowth() givenOrder {
	last := w.state.LastNode
	w.drawJoin()
	return undoneBy(nil, topology.DrainNodes{Nodes: w.nodesWhere(func(n topology.Node) bool { return n.ID > last })})
}

// bytesToReturnTo returns what it would cost to put each shard and replica back where an earlier state has it. What
// can no longer be stopped counts as done.
func (w *wideWorld) bytesToReturnTo(earlier *topology.State) (bytes int64) {
	moving := w.state.MovingShards()
	for shard, a := range earlier.Shards {
		g, _ := earlier.Group(a.Group)
		members := w.members[g.ID]
		if o, _ := w.state.PendingFor(g.ID); o.Body != nil {
			if change, isChange := o.Body.(topology.ChangeMembership); isChange {
				members = change.Members
			}
		}
		c := w.copies.moves[moving[shardmap.ShardID(shard)].ID]
		hasLeft := w.state.Shards[shard].Group != g.ID || (c != nil && c.isComplete())
		for _, m := range g.Members {
			if hasLeft || !slices.ContainsFunc(votersOf(members), func(o shardmap.Member) bool { return o.Node == m.Node }) {
				bytes += w.shardBytes[shard]
			}
		}
	}
	return bytes
}
