package planner

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// When nodes join and leave, the planner evens out the cluster without copying much more than necessary.
func TestGrowingCopiesEachByteAboutOnce(t *testing.T) {
	all := machines(40, "abc", 2 /* cores */, 100*gb)
	f := newFleet(t, topologytest.AutoGroups(1024), 10*gb, all[:3])
	if groups := len(f.state.DataGroups()); groups != 4 {
		t.Errorf("three nodes have %d groups, want 4", groups)
	}
	check := func(from, to int) {
		t.Helper()
		when, minCopies := fmt.Sprint(from, " to ", to), 3*(1-float64(min(from, to))/float64(max(from, to)))
		copies := f.settleAndCountCopies()
		t.Logf("%s nodes: %d groups, %.2f times the least copied", when, len(f.state.DataGroups()), copies/minCopies)
		if copies > 1.3*minCopies {
			t.Errorf("%s: the data was copied %.2f times, and %.2f would do", when, copies, minCopies)
		}
		f.checkEven(when)
	}
	f.join(all[3:12]...)
	check(3, 12)
	f.join(all[12:]...)
	check(12, 40)
	f.shrinkTo(3)
	check(40, 3)
}

// The cluster is even after each new node, and little data is copied for it.
func TestNodesJoinOneByOne(t *testing.T) {
	all := machines(30, "abcdefghijklmnopqrstuvwxyz0123", 2 /* cores */, 100*gb)
	f := newFleet(t, topologytest.AutoGroups(1024), 10*gb, all[:5])
	for n := 6; n <= 16; n++ {
		f.join(all[n-1])
		if copies, minCopies := f.settleAndCountCopies(), 3/float64(n); copies > 2.2*minCopies {
			t.Errorf("node %d: the data was copied %.2f times, and %.2f would do", n, copies, minCopies)
		}
		f.checkEven(fmt.Sprint("node ", n))
	}
}

// Nothing is copied while nodes are still joining, even before they outnumber the groups.
func TestGroupsWaitForMoreNodes(t *testing.T) {
	all := machines(12, "abc", 2 /* cores */, 100*gb)
	f := newFleet(t, topologytest.AutoGroups(256), gb, all[:3])
	f.distort = func(o *topology.Observed) { o.Steady = joinWait - 1 }
	for _, m := range all[3:] {
		f.join(m)
		if copies := f.settleAndCountCopies(); copies != 0 || len(f.state.DataGroups()) != 4 {
			t.Errorf("with %d nodes, the data was copied %.2f times, and there are %d groups", len(f.state.Nodes), copies, len(f.state.DataGroups()))
		}
	}
}

func TestTheNumberOfGroups(t *testing.T) {
	for _, c := range []struct {
		name          string
		d             demand
		current, want int
		isLacking     bool
	}{
		{"a new small cluster", demand{nodes: 3, cores: 6}, 4, 4, false},
		{"a new cluster with many cores", demand{nodes: 3, cores: 96}, 4, 12, true},
		{"four times the groups, as releases up to 0.5.0 made", demand{nodes: 3, cores: 96, isBusy: true}, 48, 48, false},
		{"twelve nodes of eight cores", demand{nodes: 12, cores: 96}, 4, 12, true},
		{"the same in three zones", demand{nodes: 12, cores: 96, isZoned: true}, 4, 24, true},
		{"six nodes in three zones", demand{nodes: 6, cores: 12, isZoned: true}, 4, 6, true},
		{"a node joins a cluster with many groups", demand{nodes: 9, cores: 72, bytes: gb}, 48, 48, false},
		{"a node joins a cluster with two groups for each", demand{nodes: 7, cores: 14}, 12, 14, false},
		{"an idle cluster has shrunk", demand{nodes: 6, cores: 48, bytes: gb}, 48, 48, false},
		{"a busy cluster has shrunk", demand{nodes: 6, cores: 48, bytes: gb, isBusy: true}, 48, 6, false},
		{"a nearly empty cluster has shrunk", demand{nodes: 6, cores: 48, bytes: mb}, 48, 6, false},
		{"nine nodes get equal zones", demand{nodes: 9, cores: 18, isZoned: true, hasEqualZones: true}, 9, 9, false},
		{"ten nodes get zones", demand{nodes: 10, cores: 20, isZoned: true}, 10, 20, true},
		{"a fifth node", demand{nodes: 5, cores: 10}, 4, 5, true},
		{"a little more data", demand{nodes: 3, cores: 6, bytes: 16 * 14 * gb}, 12, 12, false},
		{"a quarter more data", demand{nodes: 3, cores: 6, bytes: 16 * 16 * gb}, 12, 15, true},
		{"most data is deleted", demand{nodes: 3, cores: 6, bytes: gb, isBusy: true}, 15, 3, false},
		{"one node of 40 is drained", demand{nodes: 39, cores: 78, drainedNodes: 1}, 80, 80, false},
		{"and removed", demand{nodes: 39, cores: 78}, 80, 78, false},
		{"a node with many cores leaves", demand{nodes: 19, cores: 19 * 16, bytes: gb}, 160, 160, false},
		{"a zone is away", demand{nodes: 26, cores: 52, downNodes: 14, isZoned: true}, 80, 80, false},
		{"nodes join while one is down", demand{nodes: 26, cores: 52, downNodes: 1}, 12, 26, true},
		{"one of 129 nodes restarts", demand{nodes: 128, cores: 256, downNodes: 1, isZoned: true}, 129, 129, false},
		{"one of 129 nodes is drained", demand{nodes: 128, cores: 256, drainedNodes: 1, isZoned: true}, 129, 129, false},
		{"a node joins 128", demand{nodes: 129, cores: 258, isZoned: true}, 256, 256, false},
		{"few shards", demand{nodes: 200, cores: 3200}, 4, 200, true},
		{"more nodes than shards", demand{nodes: 2000, cores: 4000}, 200, 1024, true},
	} {
		c.d.shards, c.d.initial = 1024, 4
		if got, isLacking := c.d.wantedGroups(c.current); got != c.want || isLacking != c.isLacking {
			t.Errorf("%s: from %d groups, the planner chooses %d (lacking: %v), want %d (%v)", c.name, c.current, got, isLacking, c.want, c.isLacking)
		}
	}
	random := rand.New(rand.NewPCG(1, 2))
	for range 10_000 {
		d := demand{nodes: 1 + random.IntN(300), shards: 16 << random.IntN(13), bytes: random.Int64N(1 << (30 + random.IntN(16))), downNodes: random.IntN(4) / 3,
			initial: 4, isZoned: random.IntN(2) == 0, hasEqualZones: random.IntN(2) == 0, isBusy: random.IntN(2) == 0}
		d.cores = float64(d.nodes + random.IntN(32*d.nodes))
		current := 1 + random.IntN(min(d.shards, 4<<random.IntN(12)))
		want, _ := d.wantedGroups(current)
		if again, _ := d.wantedGroups(want); again != want || want < min(d.nodes, d.shards) || want > d.shards {
			t.Fatalf("%+v: from %d groups, the planner chooses %d, and then %d", d, current, want, again)
		}
	}
}

// Releases up to 0.5.0 made as many groups as four times the cores get now. The second cluster has a group for each shard.
func TestAnUpgradeRemovesNoGroups(t *testing.T) {
	for shards, before := range map[uint64]int{1024: 48, 64: 64} {
		f := newFleet(t, topologytest.AutoGroups(shards), 10*gb, machines(12, "abc", 4*8 /* cores */, 1000*gb))
		f.checkGroups("before the upgrade", before)
		for i := range f.observed.Nodes {
			f.observed.Nodes[i].Cores = 8
		}
		if copies := f.settleAndCountCopies(); copies != 0 {
			t.Errorf("with %d shards, the upgrade copied the data %.2f times", shards, copies)
		}
		f.checkGroups("after the upgrade", before)
	}
	newFleet(t, topologytest.AutoGroups(1024), 10*gb, machines(12, "abc", 8 /* cores */, 1000*gb)).checkGroups("in a new cluster", 24)
}

// Data grows until the large disks are nearly full, and no small disk fills up first.
func TestUnequalDisks(t *testing.T) {
	for _, initCmd := range []topology.Init{topologytest.AutoGroups(256), fixedGroups(4)} {
		f := newFleet(t, initCmd, mb, slices.Concat(machines(3, "abc", 2 /* cores */, 400*mb), machines(3, "abc", 2 /* cores */, 4000*mb)))
		for bytes := int64(100 * mb); bytes <= 3000*mb; bytes += 100 * mb {
			f.resize(bytes)
			f.settle()
			for id, stored := range f.storedBytes() {
				if disk := observedNodeOf(&f.observed, id).Disk; uint64(stored) > disk.Total-disk.Reserve {
					t.Fatalf("with %d MiB of data, node %d has %d of %d MiB", bytes/mb, id, stored/mb, disk.Total/mb)
				}
			}
		}
		f.checkZones("at the end")
	}
}

// When other programs fill a disk, replicas leave until it has room, and do not return.
func TestADiskThatOthersFill(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(256), 100*gb, machines(6, "abc", 8 /* cores */, 100*gb))
	f.observed.Nodes[0].Disk.Free -= 45 * gb
	f.settle()
	if free := f.observe().Nodes[0].Disk.Free; free < 15*gb || free > 30*gb {
		t.Errorf("%d GiB are free, want 15 to 30", free/gb)
	}
	f.checkZones("afterwards")
}

// The cluster becomes even although all disks are nearly full, because the remaining space is plenty for the data.
func TestAFullLaptop(t *testing.T) {
	all := machines(6, "abc", 2 /* cores */, 1000*gb)
	f := newFleet(t, topologytest.AutoGroups(256), 100*mb, all[:3])
	f.join(all[3:]...)
	for i := range f.observed.Nodes {
		f.observed.Nodes[i].Disk.Free = 20 * gb
	}
	f.settle()
	f.checkEven("afterwards")
}

func TestADrainWithoutRoomIsRefused(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(256), 100*gb, machines(6, "abc", 2 /* cores */, 100*gb))
	f.mustOrder(topology.Set{Name: topology.SettingBalancing})
	var stale *topology.StaleError
	err := errors.Join(f.order(topology.DrainNode{Node: 6}), f.order(topology.DrainNode{Node: 5}), f.order(topology.DrainNode{Node: 4}))
	if !errors.As(err, &stale) || !strings.Contains(err.Error(), "GiB are missing") {
		t.Errorf("the drains of three nodes returned %v, want a refusal that says how much room is missing", err)
	}
	if err := f.order(topology.Set{Name: topology.SettingReplicas, Number: 5}); err == nil {
		t.Error("five replicas are accepted")
	}
	f.settle()
	for _, n := range f.state.Nodes {
		if n.Drain && topology.ReplicasAt(f.state, n.ID) > 0 {
			t.Errorf("the drain of node %d was accepted, and does not end: %q", n.ID, f.notes.Warnings)
		}
	}
}

// While a zone is down, only the replicas that fit are rebuilt. The planner warns about the rest, and removes no
// group.
func TestAZoneIsAway(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(256), 200*gb, machines(9, "abc", 2 /* cores */, 100*gb))
	groups := f.state.ServingGroups()
	f.silence(time.Hour, inZone("c"))
	if copies := f.settleAndCountCopies(); copies == 0 || copies > 0.56 {
		t.Errorf("the data was copied %.2f times, want more than 0 and at most 0.56", copies)
	}
	if len(f.notes.Warnings) != 1 || !strings.Contains(f.notes.Warnings[0], "lack replicas") {
		t.Errorf("the warnings are %q, want one about missing replicas", f.notes.Warnings)
	}
	f.silence(0, inZone("c"))
	f.settle()
	f.checkEven("when it is back")
	if current := f.state.ServingGroups(); !slices.Equal(current, groups) || len(f.notes.Warnings) > 0 {
		t.Errorf("after the zone has returned, the groups %v have become %v, and the warnings are %q; want no change and no warning", groups, current, f.notes.Warnings)
	}
}

// Nodes with more cores lead more groups.
func TestLeadersFollowCores(t *testing.T) {
	ledCounts := func(f *fleet) []int {
		counts := make([]int, 3)
		for _, g := range f.state.DataGroups() {
			counts[g.Preferred-1]++
		}
		return counts
	}
	f := newFleet(t, fixedGroups(12), gb, []machine{{"a", 2, 100 * gb}, {"b", 4, 100 * gb}, {"c", 16, 100 * gb}})
	if got := ledCounts(f); !slices.Equal(got, []int{1, 2, 9}) {
		t.Errorf("nodes with 2, 4 and 16 cores lead %v groups, want [1 2 9]", got)
	}
}

// The cluster is even although a few hash tags have half of the data.
func TestLargeShards(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(1024), 100*gb, machines(9, "abc", 2 /* cores */, 1000*gb))
	for _, shard := range f.state.ShardsOf(f.state.ServingGroups()[0])[:50] {
		f.shardBytes[shard] = 2 * gb
	}
	f.settle()
	f.checkEven("afterwards")
}

// Nothing moves when the size estimates and the free space fluctuate.
func TestNoisyEstimatesMoveNothing(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(1024), 300*gb, machines(14, "abc", 4 /* cores */, 500*gb))
	random := rand.New(rand.NewPCG(3, 4))
	f.distort = func(o *topology.Observed) {
		for i := range o.Groups {
			o.Groups[i].Size.Usual += o.Groups[i].Size.Usual * random.Uint64N(40) / 100
		}
		for i := range o.Nodes {
			o.Nodes[i].Disk.Free -= random.Uint64N(200 * gb)
		}
	}
	for range 50 {
		if f.step() {
			t.Fatalf("noisy estimates have caused an operation; the last event is %+v", f.state.Events[len(f.state.Events)-1])
		}
	}
}

func TestReplicasFromThreeToFiveAndBack(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(1024), 10*gb, machines(16, "abc", 2 /* cores */, 100*gb))
	f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 5})
	if copies := f.settleAndCountCopies(); copies > 1.2*2 {
		t.Errorf("to 5: the data was copied %.2f times", copies)
	}
	f.checkEven("with 5")
	f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 3})
	if copies := f.settleAndCountCopies(); copies > 0.4 {
		t.Errorf("to 3: the data was copied %.2f times", copies)
	}
	f.checkEven("with 3")
}

// With balancing off, repairs continue and nothing else moves.
func TestBalancingOff(t *testing.T) {
	all := machines(9, "abc", 2 /* cores */, 100*gb)
	f := newFleet(t, topologytest.AutoGroups(256), gb, all[:3])
	f.mustOrder(topology.Set{Name: topology.SettingBalancing})
	f.join(all[3:]...)
	if copies := f.settleAndCountCopies(); copies != 0 || len(f.state.DataGroups()) != 4 {
		t.Errorf("the data was copied %.2f times, and there are %d groups", copies, len(f.state.DataGroups()))
	}
	f.silence(time.Hour, func(n topology.Node) bool { return n.ID == 3 })
	// A repair whose zone was busy goes to another zone first, and is moved back later.
	if copies := f.settleAndCountCopies(); copies < 1 || copies > 1.3 {
		t.Errorf("for a lost node, the data was copied %.2f times", copies)
	}
	f.checkZones("after the repair")
	f.mustOrder(topology.RemoveNode{Node: 3})
	f.join(all[2])
	f.mustOrder(topology.Set{Name: topology.SettingBalancing, Number: 1})
	f.settle()
	f.checkEven("with balancing")
}

func TestLeaderZone(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(256), gb, machines(9, "abc", 2 /* cores */, 100*gb))
	leadersByZone := func() map[string]int {
		led := make(map[string]int)
		for _, g := range f.state.DataGroups() {
			n, _ := f.state.Node(f.leader(g.ID))
			led[n.Zone]++
		}
		return led
	}
	f.mustOrder(topology.Set{Name: topology.SettingLeaderZone, Text: "b"})
	f.settle()
	if leadersByZone()["b"] != 18 {
		t.Errorf("the numbers of leaders by zone are %v, want all 18 in zone b", leadersByZone())
	}
	f.silence(time.Minute, inZone("b"))
	f.settle()
	if leadersByZone()["a"] != 9 || leadersByZone()["c"] != 9 {
		t.Errorf("without zone b, the numbers of leaders by zone are %v, want 9 each in zones a and c", leadersByZone())
	}
	f.silence(0, inZone("b"))
	f.mustOrder(topology.Set{Name: topology.SettingLeaderZone})
	f.settle()
	f.checkEven("without the setting")
}

// With a fixed number of groups, the planner only gives advice. An order to add a group makes the number fixed.
func TestAFixedNumberOfGroups(t *testing.T) {
	f := newFleet(t, fixedGroups(4), gb, machines(12, "abc", 2 /* cores */, 100*gb))
	if len(f.state.DataGroups()) != 4 || len(f.notes.Advice) != 1 || !strings.Contains(f.notes.Advice[0], "should have 24") {
		t.Errorf("there are %d groups, and the advice is %q", len(f.state.DataGroups()), f.notes.Advice)
	}
	f.mustOrder(topology.Set{Name: topology.SettingGroups, Number: 1})
	f.settle()
	f.checkEven("with auto")
	add, err := AddGroupsCommand(f.state, f.observe(), 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	f.mustOrder(add)
	f.settle()
	if f.state.Policy.AutoGroups || len(f.state.DataGroups()) != 25 || len(f.notes.Advice) > 0 {
		t.Errorf("there are %d groups with %+v, and the advice is %q", len(f.state.DataGroups()), f.state.Policy, f.notes.Advice)
	}
}

// New groups that lose their nodes before they are born are removed, and no shard waits for them.
func TestNewGroupsLoseTheirNodes(t *testing.T) {
	all := machines(12, "abc", 2 /* cores */, 100*gb)
	f := newFleet(t, topologytest.AutoGroups(256), gb, all[:9])
	f.join(all[9:]...)
	f.step()
	f.silence(time.Hour, func(n topology.Node) bool { return n.ID > 9 })
	f.settle()
	if unborn := slices.ContainsFunc(f.state.Groups, func(g topology.Group) bool { return !g.Born }); unborn || f.state.MovesToPlan() > 0 {
		t.Errorf("%d shards still have to move, and the groups are %+v; want no such shard, and all groups born", f.state.MovesToPlan(), f.state.Groups)
	}
}

// Each node shares groups with few other nodes, its partners, but not always with the same two; see partnersWanted.
func TestPartnersAreFewButNotTwo(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(4096), gb, machines(60, "abc", 16 /* cores */, 100*gb))
	all := make(partnerSets)
	for _, g := range f.state.DataGroups() {
		all.add(nodesOf(g.Members))
	}
	var counts []int
	for p := range maps.Values(all) {
		counts = append(counts, len(p))
	}
	if slices.Min(counts) < 4 || slices.Max(counts) > 2*partnersWanted {
		t.Errorf("with %d groups, nodes have %d to %d partners", len(f.state.DataGroups()), slices.Min(counts), slices.Max(counts))
	}
}

func TestAYearOfACluster(t *testing.T) {
	simulateYear(t, 1 /* seed */, 12 /* nodes */, 256 /* shards */)
}

// simulateYear grows a cluster with unequal disks to about the given number of nodes. Along the way nodes are lost,
// zones go down, data grows and shards get hot. After each event, planning must converge, every group must survive
// the loss of any zone, and no disk may exceed the limit while its zone has room.
func simulateYear(t *testing.T, seed uint64, nodes int, shards uint64) {
	random := rand.New(rand.NewPCG(seed, 5))
	machineCount := 0
	draw := func(n int) (all []machine) {
		for range n {
			machineCount++
			all = append(all, machine{string("abc"[machineCount%3]), 2 << random.IntN(3), 500 * gb << random.IntN(4)})
		}
		return all
	}
	f := newFleet(t, topologytest.AutoGroups(shards), 100*gb, draw(6))
	liveCandidates := func() []CandidateNode { return newPlanner(f.state, f.observe()).liveCandidates }
	for event := range 40 {
		live, description := liveCandidates(), ""
		node := live[random.IntN(len(live))]
		switch kind := random.IntN(7); {
		case len(live) < nodes && kind < 3, countByZone(live)[node.Zone] < 3:
			description = "nodes join"
			f.join(draw(1 + random.IntN(nodes/4))...)
		case kind == 3:
			description = "a node is lost"
			f.silence(time.Hour, func(n topology.Node) bool { return n.ID == node.ID })
			f.settle()
			f.mustOrder(topology.RemoveNode{Node: node.ID})
			f.join(machine{node.Zone, 4, observedNodeOf(&f.observed, node.ID).Disk.Total})
		case kind == 4:
			description = "a zone is away"
			f.silence(time.Duration(1+random.IntN(9))*time.Minute, inZone(node.Zone))
			f.settle()
			f.silence(0, func(n topology.Node) bool { return n.State != shardmap.NodeRemoved })
		case kind == 5:
			description = "a shard is hot"
			f.setLoads(random.Uint64N(200), map[shardmap.ShardID]uint64{shardmap.ShardID(random.Uint64N(shards)): random.Uint64N(50_000)})
			f.settle()
			f.setLoads(random.Uint64N(200), nil)
		default:
			description = "the data changes"
			room := make(map[string]int64)
			for _, s := range live {
				room[s.Zone] += int64(observedNodeOf(&f.observed, s.ID).Disk.Total)
			}
			want := slices.Min(slices.Collect(maps.Values(room))) / 100 * (10 + random.Int64N(55))
			// Grow the data gradually, as in a real cluster.
			for f.dataBytes() < want*9/10 {
				f.resize(min(want, f.dataBytes()*5/4))
				f.settle()
			}
			f.resize(want)
		}
		f.settle()
		when := fmt.Sprintf("event %d, %s", event, description)
		f.checkZones(when)
		f.checkDisks(when)
		if len(f.state.DataGroups()) < len(liveCandidates()) {
			t.Fatalf("%s: %d nodes have %d groups, want at least one group for each node", when, len(liveCandidates()), len(f.state.DataGroups()))
		}
	}
	t.Logf("%d nodes, %d groups, %d GiB; %d operations", len(liveCandidates()), len(f.state.DataGroups()), f.dataBytes()/gb, f.plannedCount)
}

// checkDisks checks that no disk is beyond the limit. The data must fit into each zone.
func (f *fleet) checkDisks(when string) {
	f.t.Helper()
	for id, bytes := range f.storedBytes() {
		if disk := observedNodeOf(&f.observed, id).Disk.Total; float64(bytes) > fillMax*float64(disk) {
			f.t.Fatalf("%s: node %d stores %d GiB on a disk of %d GiB, which exceeds fillMax", when, id, bytes/gb, disk/gb)
		}
	}
}

// BenchmarkPlan measures one plan for 201 nodes at rest. One zone has a fifth fewer nodes than the others.
func BenchmarkPlan(b *testing.B) {
	f := newFleet(b, topologytest.AutoGroups(shardmap.ShardsMax), 10_000*gb, slices.Concat(machines(171, "abc", 16 /* cores */, 1000*gb), machines(30, "ab", 16 /* cores */, 1000*gb)))
	o := f.plannerInput()
	for b.Loop() {
		if planned := Plan(f.state, o); len(planned) > 0 {
			b.Fatalf("the plan for a cluster at rest is %v, want no operation", planned)
		}
	}
	b.ReportMetric(float64(len(f.state.DataGroups())), "groups")
}

func TestZonesAreMendedWhileBalancingIsOff(t *testing.T) {
	f := newFleet(t, fixedGroups(4), gb, machines(3, "a", 2 /* cores */, 100*gb))
	f.mustOrder(topology.Set{Name: topology.SettingBalancing})
	f.join(machines(2, "bc", 2 /* cores */, 100*gb)...)
	f.settle()
	f.checkZones("with balancing off")
}

// The config group keeps three voters if the loss of one zone could stop a group of five. That holds while nodes join
// or fall silent.
func TestTheConfigGroupSurvivesAnyZoneWithThreeVoters(t *testing.T) {
	f := newFleet(t, fixedGroups(4), gb, machines(5, "a", 2 /* cores */, 100*gb))
	f.join(machines(2, "bc", 2 /* cores */, 100*gb)...)
	f.settle()
	f.checkZones("after zone a was complete")
	f.silence(3*time.Second, inZone("c"))
	f.settle()
	if len(f.state.Groups[0].Members) != 3 {
		t.Errorf("while zone c is silent, the config group becomes %s", topology.MembersText(f.state.Groups[0].Members))
	}
}

// newCopyingFleet returns a cluster in which a learner of group 2 is far behind, and a predicate that selects the learner's
// node.
func newCopyingFleet(t *testing.T) (f *fleet, target func(topology.Node) bool) {
	f = newFleet(t, fixedGroups(1), gb, machines(4, "a", 2 /* cores */, 100*gb))
	f.distort = func(o *topology.Observed) {
		for i, m := range o.Groups[1].Members {
			if m.Learner {
				o.Groups[1].Members[i].Lag = -1
			}
		}
	}
	g := f.state.Groups[1]
	follower := g.Members[slices.IndexFunc(g.Members, func(m shardmap.Member) bool { return m.Node != g.Preferred })]
	f.mustOrder(topology.DrainNode{Node: follower.Node})
	f.settle()
	members := f.state.Groups[1].Members
	learnerIndex := slices.IndexFunc(members, func(m shardmap.Member) bool { return m.Learner })
	if learnerIndex < 0 {
		t.Fatalf("there is no learner: %s", topology.MembersText(members))
	}
	return f, func(n topology.Node) bool { return n.ID == members[learnerIndex].Node }
}

func TestACopyOutlastsASilenceOfItsNode(t *testing.T) {
	f, target := newCopyingFleet(t)
	before := topology.MembersText(f.state.Groups[1].Members)
	f.silence(40*time.Second, target)
	f.settle()
	if topology.MembersText(f.state.Groups[1].Members).String() != before.String() {
		t.Errorf("during a short silence, the members changed from %s to %s, want no change", before, topology.MembersText(f.state.Groups[1].Members))
	}
	f.silence(time.Hour, target)
	f.settle()
	if len(f.state.Groups[1].Members) != 3 {
		t.Errorf("after an hour the members are %s", topology.MembersText(f.state.Groups[1].Members))
	}
}

func TestAGroupKeepsItsLeaderDuringACopy(t *testing.T) {
	f, _ := newCopyingFleet(t)
	g := f.state.Groups[1]
	other := g.Members[slices.IndexFunc(g.Members, func(m shardmap.Member) bool {
		n, _ := f.state.Node(m.Node)
		return !m.Learner && !n.Drain && m.Node != g.Preferred
	})].Node
	f.leaders[g.ID] = other
	f.settle()
	if f.leader(g.ID) != other {
		t.Errorf("during the copy, the leadership has moved to node %d from node %d", f.leader(g.ID), other)
	}
}

func TestADemandNamesOnlyCoresThatMayMatter(t *testing.T) {
	for want, d := range map[string]demand{
		"6 nodes with 1.0 KiB of data":              {nodes: 6, cores: 6, bytes: 1 << 10},
		"6 nodes with 96 cores and 1.0 KiB of data": {nodes: 6, cores: 96, bytes: 1 << 10},
	} {
		if got := d.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
