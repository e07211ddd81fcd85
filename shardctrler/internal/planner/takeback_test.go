package planner

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The copies of a timedFleet take these numbers of ticks, and the planner's wait for further nodes takes joinTicks.
const (
	moveTicks    = 2
	learnerTicks = 6
	joinTicks    = 3
)

// timedFleet is a fleet whose copies take time, so that an order can be taken back while they run. Its field copiedBytes
// also counts the parts of copies that never end.
type timedFleet struct {
	*fleet
	moveAges    map[topology.OperationID]int
	learnerAges map[raft.ReplicaKey]int
	// steadyTicks counts the ticks since the last order.
	steadyTicks int
}

func withTime(f *fleet) *timedFleet {
	return &timedFleet{fleet: f, moveAges: make(map[topology.OperationID]int), learnerAges: make(map[raft.ReplicaKey]int)}
}

// finishOperations carries out the pending operations, but no copies.
func (f *timedFleet) finishOperations() {
	copied := f.copiedBytes
	commands := f.completeOperations()
	f.copiedBytes = copied
	f.report(commands)
}

// advanceCopies lets each copy run for one tick, and reports whether there is any.
func (f *timedFleet) advanceCopies() (isCopying bool) {
	var commands []topology.Command
	for _, m := range f.state.Moves {
		switch {
		case !m.Active():
			continue
		case m.Cancel:
			commands = append(commands, topology.ReportMove{Move: m.ID, State: topology.MoveCancelled, Bytes: -1})
		case m.Begun && !f.state.Holds.HasMove(m.ID):
			f.copiedBytes += int64(len(f.groupNodes(m.To))) * f.shardBytes[m.Shard] / moveTicks
			if f.moveAges[m.ID]++; f.moveAges[m.ID] == moveTicks {
				commands = append(commands, topology.ReportMove{Move: m.ID, State: topology.MoveDone, Bytes: -1})
			}
		}
		isCopying = true
	}
	sizes, now := f.groupBytes(), layoutOf(f.state, topology.Observed{})
	for _, g := range f.state.DataGroups() {
		for _, m := range now.groupUse(g.ID).members {
			if key := (raft.ReplicaKey{Group: g.ID, Replica: m.Replica}); m.Learner && f.learnerAges[key] < learnerTicks {
				isCopying = true
				if !f.state.Holds.HasReplica(key) {
					f.learnerAges[key]++
					f.copiedBytes += sizes[g.ID] / learnerTicks
				}
			}
		}
	}
	f.report(commands)
	return isCopying
}

// tick finishes the pending operations, commits a plan, and advances the copies. It reports whether the cluster is busy.
func (f *timedFleet) tick() bool {
	f.t.Helper()
	f.finishOperations()
	o := f.observe()
	if f.steadyTicks++; f.steadyTicks <= joinTicks {
		o.Steady, o.Quiet = 0, 0
	}
	for _, g := range o.Groups {
		for i, m := range g.Members {
			if m.Learner && g.ID != raft.ConfigGroup && f.learnerAges[raft.ReplicaKey{Group: g.ID, Replica: m.Replica}] < learnerTicks {
				g.Members[i].Lag = 10 * LearnerLagMax
			}
		}
	}
	planned := Plan(f.state, o)
	if len(planned) > 0 {
		f.commit(o, planned)
	}
	return f.advanceCopies() || len(planned) > 0 || f.steadyTicks <= joinTicks
}

// run makes at most the given number of ticks, and returns how many it has made until the cluster came to rest.
func (f *timedFleet) run(ticksMax int) (ticks int) {
	f.t.Helper()
	f.steadyTicks = 0
	for ticks < ticksMax && f.tick() {
		ticks++
	}
	return ticks
}

// bytesToReturnTo returns what it would cost to put each shard and replica back where an earlier state has it. Pending
// changes of members count as done, because nothing can stop them.
func (f *timedFleet) bytesToReturnTo(earlier *topology.State) (bytes int64) {
	now := layoutOf(f.state, topology.Observed{})
	for shard, assignment := range earlier.Shards {
		g, _ := earlier.Group(assignment.Group)
		for _, m := range g.Members {
			isInPlace := func(o shardmap.Member) bool { return o.Node == m.Node && !o.Learner }
			if f.state.Shards[shard].Group != g.ID || !slices.ContainsFunc(now.groupUse(g.ID).members, isInPlace) {
				bytes += f.shardBytes[shard]
			}
		}
	}
	return bytes
}

// changeOfMind gives an order, and returns the function that takes it back. That is nil if the order is refused.
type changeOfMind func(f *timedFleet) (takeBack func())

// orderAndBack is the change of mind that consists of an order and the orders that take it back.
func orderAndBack(f *timedFleet, order topology.Command, back ...topology.Command) func() {
	if f.order(order) != nil {
		return nil
	}
	return func() {
		for _, c := range back {
			f.mustOrder(c)
		}
	}
}

func joinAndDrain(nodes []machine) changeOfMind {
	return func(f *timedFleet) func() {
		var drain topology.DrainNodes
		for _, m := range nodes {
			f.join(m)
			drain.Nodes = append(drain.Nodes, f.state.LastNode)
		}
		return func() { f.mustOrder(drain) }
	}
}

func drainAndBack(nodes ...raft.NodeID) changeOfMind {
	return func(f *timedFleet) func() {
		return orderAndBack(f, topology.DrainNodes{Nodes: nodes}, topology.DrainNodes{Nodes: nodes, Back: true})
	}
}

func replicasAndBack(replicas uint64) changeOfMind {
	return func(f *timedFleet) func() {
		return orderAndBack(f, topology.Set{Name: topology.SettingReplicas, Number: replicas},
			topology.Set{Name: topology.SettingReplicas, Number: f.state.Policy.Replicas})
	}
}

func leaderZoneAndBack(zone string) changeOfMind {
	return func(f *timedFleet) func() {
		return orderAndBack(f, topology.Set{Name: topology.SettingLeaderZone, Text: zone}, topology.Set{Name: topology.SettingLeaderZone})
	}
}

// groupsSetting returns the order that gives the setting "groups" its present value.
func (f *timedFleet) groupsSetting() topology.Set {
	return topology.Set{Name: topology.SettingGroups, Number: topology.Choose[uint64](f.state.Policy.AutoGroups, 1, 0)}
}

func addGroupsAndRemove(n int) changeOfMind {
	return func(f *timedFleet) func() {
		add, err := AddGroupsCommand(f.state, f.observe(), n, 0)
		if err != nil {
			f.t.Fatal(err)
		}
		var back []topology.Command
		for i := range raft.GroupID(n) {
			back = append(back, topology.RemoveGroup{Group: f.state.LastGroup + 1 + i})
		}
		return orderAndBack(f, add, append(back, f.groupsSetting())...)
	}
}

func removeGroupAndCancel(f *timedFleet) func() {
	id, setting := f.state.ServingGroups()[0], f.groupsSetting()
	cancel := orderAndBack(f, topology.RemoveGroup{Group: id}, topology.CancelAllMoves{}, topology.ResumeMoves{})
	return func() {
		if cancel(); !slices.Contains(f.state.ServingGroups(), id) {
			addGroupsAndRemove(1)(f)
		}
		f.mustOrder(setting)
	}
}

// autoGroupsAndBack lets the planner choose the number of groups, and then orders the former number.
func autoGroupsAndBack(f *timedFleet) func() {
	count, last := len(f.state.ServingGroups()), f.state.LastGroup
	cancel := orderAndBack(f, topology.Set{Name: topology.SettingGroups, Number: 1}, f.groupsSetting(), topology.CancelAllMoves{}, topology.ResumeMoves{})
	return func() {
		cancel()
		for _, id := range f.state.ServingGroups() {
			if id > last {
				f.mustOrder(topology.RemoveGroup{Group: id})
			}
		}
		if missing := count - len(f.state.ServingGroups()); missing > 0 {
			addGroupsAndRemove(missing)(f)
		}
	}
}

func moveShardsAndBack(n shardmap.ShardID) changeOfMind {
	return func(f *timedFleet) func() {
		var back topology.MoveShards
		for shard := range n {
			back.Shards = append(back.Shards, topology.Reassigned{Shard: shard, To: f.state.Shards[shard].Group})
		}
		return orderAndBack(f, moveRange(0, n-1, f.state.ServingGroups()[0]), back, moveRange(0, n-1, 0))
	}
}

func moveReplicaAndBack(to raft.NodeID) changeOfMind {
	return func(f *timedFleet) func() {
		id := f.state.ServingGroups()[0]
		order := topology.MoveReplica{Group: id, From: f.groupNodes(id)[0], To: to}
		if f.order(order) != nil {
			return nil
		}
		return func() {
			// The order is refused for a moment if the replica is just leaving.
			f.finishOperations()
			if f.order(topology.MoveReplica{Group: id, From: order.To, To: order.From}) != nil {
				f.mustOrder(topology.UnpinReplicas{Group: id})
			}
		}
	}
}

// takeBackCost is what a change of mind has cost, as fractions of all stored bytes.
type takeBackCost struct {
	// undoing is what it would have cost to put everything back, and copied is what was copied after the change of mind.
	undoing, copied float64
}

// changeMind gives an order, takes it back after some ticks, and lets the cluster come to rest. It returns false if
// the order is refused.
func (f *timedFleet) changeMind(change changeOfMind, ticks int) (cost takeBackCost, ok bool) {
	f.t.Helper()
	before, stored := f.state, float64(f.dataBytes())*float64(f.state.Policy.Replicas)
	takeBack := change(f)
	if takeBack == nil {
		return cost, false
	}
	f.run(ticks)
	cost.undoing, f.copiedBytes = float64(f.bytesToReturnTo(before))/stored, 0
	takeBack()
	const ticksMax = 2000
	if f.run(ticksMax) == ticksMax {
		f.t.Fatalf("planning does not converge: %+v", f.state.Events[len(f.state.Events)-10:])
	}
	cost.copied = float64(f.copiedBytes) / stored
	return cost, true
}

func (c takeBackCost) String() string {
	return fmt.Sprintf("%.1f %% of the stored bytes were copied, and undoing needs %.1f %%", 100*c.copied, 100*c.undoing)
}

func TestAGrowthThatIsTakenBackLeavesTheOldGroups(t *testing.T) {
	f := withTime(newFleet(t, topology.Init{Shards: 64, Replicas: 3, Groups: 4, AutoGroups: true}, gb, machines(3, "abc", 2, 200*gb)))
	before := f.state
	cost, _ := f.changeMind(joinAndDrain(machines(3, "abc", 2, 200*gb)), joinTicks+6)
	if cost.undoing == 0 || cost.copied > cost.undoing+0.05 || !slices.Equal(f.state.ServingGroups(), before.ServingGroups()) {
		t.Errorf("%v; the groups are %v, want %v", cost, f.state.ServingGroups(), before.ServingGroups())
	}
}

func TestFewerReplicasEndTheCopiesThatNoRepairNeeds(t *testing.T) {
	f := withTime(newFleet(t, topology.Init{Shards: 64, Replicas: 3, Groups: 2}, gb, machines(6, "a", 2, 200*gb)))
	if cost, _ := f.changeMind(replicasAndBack(5), 3); cost.copied > 0 || f.learnerCount() > 0 {
		t.Error(cost)
	}
	f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 5})
	f.run(3)
	lost := f.members(2)[0].Node
	f.silence(2*topology.ReplaceAfterDefault, func(n topology.Node) bool { return n.ID == lost })
	f.tick()
	f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 3})
	g, _ := f.state.Group(2)
	f.run(100)
	if members := f.members(2); len(members) != 3 || slices.ContainsFunc(members, func(m shardmap.Member) bool { return m.Replica > g.LastReplica || m.Node == lost }) {
		t.Errorf("the members were %s and are %s, want a learner in place of node %d", topology.MembersText(g.Members), topology.MembersText(members), lost)
	}
}

func TestEachOrderIsTakenBackCheaply(t *testing.T) {
	changes := map[string]changeOfMind{
		"join": joinAndDrain(machines(3, "abcd", 4, 400*gb)), "drain": drainAndBack(1, 2, 3),
		"more replicas": replicasAndBack(5), "fewer replicas": replicasAndBack(1), "leader-zone": leaderZoneAndBack("a"),
		"group add": addGroupsAndRemove(2), "group remove": removeGroupAndCancel, "groups auto": autoGroupsAndBack,
		"shard move": moveShardsAndBack(12), "move-replica": moveReplicaAndBack(6),
	}
	for name, change := range changes {
		for _, isAuto := range []bool{false, true} {
			for _, ticks := range []int{1, 5, 12, 16} {
				policy := topology.Init{Shards: 128, Replicas: 3, Groups: 8, AutoGroups: isAuto}
				cost, _ := withTime(newFleet(t, policy, 32*gb, machines(8, "abcd", 4, 400*gb))).changeMind(change, ticks)
				if cost.copied > 1.25*cost.undoing+min(0.08, cost.undoing+0.01) {
					t.Errorf("%s, after %d ticks, with automatic groups %v: %v", name, ticks, isAuto, cost)
				}
			}
		}
	}
}

// Balancing answers the order with a second copy, which only swaps the roles of two nodes once the order is gone.
func TestBalancingEndsWithTheOrderThatCausedIt(t *testing.T) {
	for to := range raft.NodeID(4) {
		f := withTime(newFleet(t, topology.Init{Shards: 256, Replicas: 1, Groups: 7}, gb, machines(4, "a", 4, 400*gb)))
		if cost, _ := f.changeMind(moveReplicaAndBack(to+1), 2); cost.copied > 0.05 {
			t.Errorf("a move to node %d: %v", to+1, cost)
		}
	}
}

// An order that is taken back soon has changed no group, although the other number of nodes would suit other groups.
func TestAnOrderThatIsSoonTakenBackChangesNoGroup(t *testing.T) {
	for _, c := range []struct {
		groups uint64
		nodes  int
		change changeOfMind
	}{{5, 10, drainAndBack(1)}, {4, 6, joinAndDrain(machines(5, "a", 4, 4000*gb))}} {
		policy := topology.Init{Shards: 256, Replicas: 3, Groups: c.groups, AutoGroups: true}
		f := withTime(newFleet(t, policy, 400*gb, machines(c.nodes, "a", 4, 4000*gb)))
		before := f.state
		cost, _ := f.changeMind(c.change, joinTicks+1)
		if got, want := f.state.ServingGroups(), before.ServingGroups(); !slices.Equal(got, want) || f.state.Config().Num != before.Config().Num {
			t.Errorf("%d nodes: %v; the groups are %v, want %v with the same shards", c.nodes, cost, got, want)
		}
	}
}

func TestARemovalCancelsTheMovesThatItOverrules(t *testing.T) {
	f := withTime(newFleet(t, topology.Init{Shards: 64, Replicas: 3, Groups: 4, AutoGroups: true}, gb, machines(3, "abc", 2, 200*gb)))
	takeBack := joinAndDrain(machines(3, "abc", 2, 200*gb))(f)
	for !slices.ContainsFunc(f.state.Moves, topology.Move.MayYield) {
		f.tick()
	}
	takeBack()
	f.commit(f.observe(), Plan(f.state, f.observe()))
	if isRunning := slices.ContainsFunc(f.state.Moves, topology.Move.MayYield); isRunning || len(f.state.ServingGroups()) != 4 {
		t.Errorf("the groups are %v, and moves still run: %v", f.state.ServingGroups(), isRunning)
	}
}

// drawChangeOfMind draws one of the orders and settings that cause copies.
func drawChangeOfMind(t *rapid.T, f *timedFleet, hardware func(n int) []machine) changeOfMind {
	node := rapid.Custom(func(t *rapid.T) raft.NodeID { return raft.NodeID(rapid.IntRange(1, len(f.state.Nodes)).Draw(t, "id")) })
	orders := []string{"join", "drain", "replicas", "leader-zone", "group add", "group remove", "groups auto", "shard move", "move-replica"}
	switch rapid.SampledFrom(orders).Draw(t, "order") {
	case "join":
		return joinAndDrain(hardware(rapid.IntRange(1, len(f.state.Nodes)).Draw(t, "joining")))
	case "drain":
		return drainAndBack(slices.Sorted(slices.Values(rapid.SliceOfNDistinct(node, 1, 3, rapid.ID).Draw(t, "drained")))...)
	case "replicas":
		return replicasAndBack(rapid.SampledFrom([]uint64{1, 3, 5, 7}).Draw(t, "other replicas"))
	case "leader-zone":
		return leaderZoneAndBack("a")
	case "group add":
		return addGroupsAndRemove(rapid.IntRange(1, 6).Draw(t, "added"))
	case "group remove":
		return removeGroupAndCancel
	case "groups auto":
		return autoGroupsAndBack
	case "shard move":
		return moveShardsAndBack(shardmap.ShardID(rapid.IntRange(1, 32).Draw(t, "moved")))
	}
	return moveReplicaAndBack(node.Draw(t, "target"))
}

// An order that is taken back at any step costs little more than putting back what has moved. Nearly all cases meet the
// limit of TestEachOrderIsTakenBackCheaply. The limit here also covers the rare ones in which replicas or leaders do not
// return to the same nodes, so that the planner then evens out the zones or the sizes of groups.
func TestTakingBackCostsLittleMoreThanUndoing(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		policy := topology.Init{Shards: 256, AutoGroups: rapid.Bool().Draw(rt, "auto")}
		policy.Replicas = rapid.SampledFrom([]uint64{3, 5, 1}).Draw(rt, "replicas")
		policy.Groups = rapid.Uint64Range(4, 24).Draw(rt, "groups")
		zones := rapid.SampledFrom([]string{"a", "abc", "abcd", "aabc"}).Draw(rt, "zones")
		bytes := rapid.SampledFrom([]int64{gb, 400 * gb}).Draw(rt, "bytes")
		hardware := func(n int) []machine { return machines(n, zones, 4, 4000*gb) }
		nodes := rapid.IntRange(max(3, int(policy.Replicas)), 12).Draw(rt, "nodes")
		f := withTime(newFleet(t, policy, bytes, hardware(nodes)))
		groups := len(f.state.ServingGroups())
		ticks := rapid.IntRange(0, 40).Draw(rt, "ticks")
		cost, _ := f.changeMind(drawChangeOfMind(rt, f, hardware), ticks)
		if cost.copied > 1.5*cost.undoing+0.15+1/float64(groups) {
			rt.Fatalf("with %d groups, %v", groups, cost)
		}
	})
}
