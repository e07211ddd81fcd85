package planner

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// newEightGroups returns nodes with eight groups of eight shards.
func newEightGroups(t testing.TB, nodes int, cores uint64, shardBytes int64) *busyFleet {
	return newBusyFleet(t, topology.Init{Shards: 64, Replicas: uint64(min(3, nodes)), Groups: 8}, 64*shardBytes, machines(nodes, "abc", cores, 1000*gb))
}

// spread gives the shards of a group equal parts of some cores.
func (f *busyFleet) spread(demand []float64, id raft.GroupID, cores float64) []shardmap.ShardID {
	shards := f.state.ShardsOf(id)
	for _, shard := range shards {
		demand[shard] = cores / float64(len(shards))
	}
	return shards
}

func (f *busyFleet) ledBy(node raft.NodeID) (groups []raft.GroupID) {
	for _, g := range f.state.DataGroups() {
		if f.leader(g.ID) == node {
			groups = append(groups, g.ID)
		}
	}
	return groups
}

// runAndCount lets some time pass, and checks the moves and the changes of leader in it.
func (f *busyFleet) runAndCount(d time.Duration, moves, transfers int) {
	f.t.Helper()
	f.tally = tally{}
	f.run(d)
	if f.moves != moves || f.transfers != transfers {
		f.t.Fatalf("%d shards and %d leaders have moved, want %d and %d; the last event is %+v", f.moves, f.transfers, moves, transfers, f.state.Events[len(f.state.Events)-1])
	}
}

func (f *busyFleet) checkExplains(id raft.GroupID, want string) {
	f.t.Helper()
	x, err := ExplainGroup(f.state, f.last, id)
	if err != nil {
		f.t.Fatal(err)
	}
	if text := strings.Join(x.Facts, "\n"); !strings.Contains(text, want) {
		f.t.Errorf("the explanation lacks %q:\n%s", want, text)
	}
}

// The load is that of 500 small reads a second, and 40 of a large key whose name changes.
func TestALightLoadMovesNothing(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		f := newEightGroups(t, nodes, 2 /* cores */, mb)
		for hot := range 6 {
			f.reads = slices.Repeat([]float64{0.001}, len(f.reads))
			f.reads[hot] += 0.013
			f.run(80 * time.Second)
		}
		if f.moves+f.transfers > 0 {
			t.Errorf("%d nodes: %+v", nodes, f.tally)
		}
	}
}

func TestAHotNodeShedsALeaderFirst(t *testing.T) {
	f := newBusyFleet(t, topologytest.AutoGroups(128), 128*mb, machines(3, "abc", 1 /* cores */, 100*gb))
	node := raft.NodeID(1)
	for len(f.ledBy(node)) < 2 {
		node++
	}
	groups := f.ledBy(node)
	for _, id := range groups {
		f.spread(f.reads, id, 0.45)
	}
	f.runAndCount(20*time.Second, 0, 0)
	f.checkExplains(groups[0], "other leaders take it to 45 %")
	f.runAndCount(10*time.Second, 0, 1)
	// No data follows, although the nodes now lead unequal amounts.
	f.runAndCount(2*topology.RestTime, 0, 0)
}

func TestACriticalNodeShedsALeaderSooner(t *testing.T) {
	f := newBusyFleet(t, topology.Init{Shards: 64, Replicas: 3, Groups: 6}, 64*mb, machines(3, "abc", 1 /* cores */, 100*gb))
	f.tick = time.Second
	f.reads = slices.Repeat([]float64{0.005}, len(f.reads))
	groups := f.ledBy(1)
	// The first burst fills only one measurement.
	for _, cores := range []float64{0.48, 0.1, 0.48} {
		f.spread(f.reads, groups[0], cores)
		f.spread(f.reads, groups[1], cores)
		f.runAndCount(topology.CriticalSettleTime-f.tick, 0, 0)
	}
	f.checkExplains(groups[0], "other leaders take it to 48 %, once the load has lasted for 15s")
	f.runAndCount(f.tick, 0, 1)
	// The node rests, although it has never been hot.
	f.runAndCount(f.tick, 0, 0)
	f.checkExplains(f.ledBy(1)[0], "gets no work back for 9m59s")
}

func TestNoShardLeavesACriticalNodeSooner(t *testing.T) {
	f := newEightGroups(t, 6, 1 /* cores */, mb)
	f.spread(f.writes, 2, 0.6)
	f.otherWork[f.leader(2)] = 0.38
	config := f.state.Config().Num
	for _, d := range []time.Duration{topology.LoadSettleTime - f.tick, f.tick} {
		f.run(d)
		if hasMoved := f.state.Config().Num != config; hasMoved != (d == f.tick) {
			t.Errorf("after %v, the config is %q", f.now-time.Hour, f.state.Config().Reason)
		}
	}
}

// newUnderratedFleet returns three nodes that each lead six groups, with the given cores for each group. Requests take ten
// times their cost.
func newUnderratedFleet(t *testing.T, cores ...float64) *busyFleet {
	f := newBusyFleet(t, topology.Init{Shards: 128, Replicas: 3, Groups: 18}, 128*mb, machines(3, "abc", 1 /* cores */, 100*gb))
	for _, g := range f.state.DataGroups() {
		f.spread(f.reads, g.ID, cores[g.Preferred-1])
	}
	f.distort = func(o *topology.Observed) {
		for i := range o.Groups {
			g := &o.Groups[i]
			g.Loads = slices.Clone(g.Loads)
			for j := range g.Loads {
				g.Loads[j].Reads /= 10
			}
		}
	}
	return f
}

func TestANodeKeepsMostLeadersIfTheirCostIsUnderrated(t *testing.T) {
	f := newUnderratedFleet(t, 0.15, 0, 0)
	f.run(2 * time.Minute)
	if nodes, _ := f.demand(); nodes[1] < 0.55 || nodes[1] > comfortable {
		t.Errorf("the nodes are left with %.2f, want 0.60 for the first", nodes[1:])
	}
}

func TestUnderratedLeadersReturnOnlyAsFarAsTheyFit(t *testing.T) {
	f := newUnderratedFleet(t, 0.15, 0.08, 0.08)
	f.runAndCount(2*time.Minute, 0, 2)
	f.reads = slices.Repeat([]float64{0.011}, len(f.reads))
	// A group takes about 8 % now, and the first node has room for one.
	f.otherWork[1] = 0.27
	f.runAndCount(2*topology.RestTime, 0, 1)
	clear(f.otherWork)
	f.runAndCount(time.Minute, 0, 1)
}

func TestUnderratedLeadersDoNotOverloadOtherNodes(t *testing.T) {
	f := newUnderratedFleet(t, 0.15, 0.115, 0.095)
	for range 2 * topology.RestTime / f.tick {
		f.run(f.tick)
		if nodes, _ := f.demand(); max(nodes[2], nodes[3]) > topology.StillNearLimit {
			t.Fatalf("the nodes have %.2f", nodes[1:])
		}
	}
	if nodes, _ := f.demand(); nodes[1] >= topology.NearLimit {
		t.Errorf("the nodes are left with %.2f, want the first relieved", nodes[1:])
	}
}

func TestOtherWorkDoesNotKeepALeaderOnAHotNode(t *testing.T) {
	f := newEightGroups(t, 3, 1 /* cores */, mb)
	f.reads[0], f.otherWork[f.leader(2)] = 0.35, 0.55
	hot := f.leader(2)
	f.run(topology.LoadSettleTime)
	if f.leader(2) == hot {
		t.Error("the leader has stayed")
	}
}

// The config group gets a new leader after some of the plans that move a leader away from a hot node.
func TestANewPlannerKnowsThatLeadersFollowTheLoad(t *testing.T) {
	for plans := 1; plans <= 3; plans++ {
		f := newBusyFleet(t, topologytest.AutoGroups(128), 128*mb, machines(3, "abc", 1 /* cores */, 100*gb))
		node := raft.NodeID(1)
		for len(f.ledBy(node)) < 2 {
			node++
		}
		for _, id := range f.ledBy(node) {
			f.spread(f.reads, id, 0.45)
		}
		f.run(topology.LoadSettleTime - f.tick)
		for range plans {
			f.plan(f.observeAfter(f.tick))
		}
		f.mustOrder(topology.Set{Name: topology.SettingReplaceAfter, Number: uint64(time.Hour.Milliseconds())})
		for range 2 {
			f.last = topology.Observed{}
			f.run(2 * time.Minute)
		}
		if f.moves > 0 || len(f.ledBy(node)) != 1 {
			t.Errorf("after %d plans: %d shards have moved, and the node leads %v; want no move and one group", plans, f.moves, f.ledBy(node))
		}
	}
}

func TestTheOutlookNamesBusyNodesThatHoldUpShards(t *testing.T) {
	for _, busy := range []float64{0.72, 0.9} {
		f := newEightGroups(t, 3, 1 /* cores */, 64*mb)
		f.reads = slices.Repeat([]float64{0.0001}, len(f.reads))
		f.otherWork = map[raft.NodeID]float64{1: busy, 2: busy, 3: busy}
		f.run(time.Minute)
		if outlook := LookAhead(f.state, f.last); len(outlook.Obstacles) > 0 {
			t.Errorf("with equal groups, the outlook is %+v", outlook)
		}
		for _, shard := range f.state.ShardsOf(2) {
			f.shardBytes[shard] *= 3
		}
		f.runAndCount(time.Minute, 0, 0)
		got := LookAhead(f.state, f.last).Obstacles
		if len(got) != 1 || got[0].Kind != ObstacleBlocked || got[0].Cause != "busy-nodes" || !strings.Contains(got[0].Text, "group 2 has") {
			t.Errorf("at %v, the obstacles are %+v; want the busy nodes", busy, got)
		}
		if !LookAhead(f.state, f.last).IsBalanced() {
			t.Error("a wait for the planner would last as long as the load")
		}
		if outlook := LookAhead(f.state, f.last); outlook.AfterWork(time.Second).IsBalanced() || !outlook.AfterWork(time.Minute).IsBalanced() {
			t.Error("busy nodes must end a wait only if the cluster's own copies cannot be the cause")
		}
		clear(f.otherWork)
		f.run(topology.RestTime)
		if outlook := LookAhead(f.state, f.last); f.moves == 0 || len(outlook.Obstacles) > 0 {
			t.Errorf("without the load, %d shards have moved, and the outlook is %+v", f.moves, outlook)
		}
	}
}

func TestNumbersDecideOnlyBetweenNodesThatStayHot(t *testing.T) {
	hot := nodeLoad{NodeStrain: topology.NodeStrain{Strain: topology.Strain{Over: topology.LoadSettleTime, Rest: topology.RestTime}},
		Budget: topology.Budget{Used: 0.9 * topology.Core, Limit: topology.Core}}
	brieflyBusy, settling := hot, hot
	brieflyBusy.Strain, settling.isSettling = topology.Strain{Over: time.Second}, true
	nodes := map[string]*nodeLoad{"hot": &hot, "briefly busy": &brieflyBusy, "settling": &settling}
	g := &groupLoad{GroupStrain: topology.GroupStrain{Leader: 1, Work: topology.ReplicaWork{AtLeader: topology.Core / 5}}}
	for from, giver := range nodes {
		for to, taker := range nodes {
			m := loadModel{nodes: map[raft.NodeID]*nodeLoad{1: giver, 2: taker}}
			if got, want := m.mayLead(g, 2), giver == &hot && taker == &hot; got != want {
				t.Errorf("from a %s node to a %s one: got %t, want %t", from, to, got, want)
			}
		}
	}
}

func TestANodeMakesRoomForALeader(t *testing.T) {
	f := newBusyFleet(t, topology.Init{Shards: 64, Replicas: 3, Groups: 6}, 64*mb, machines(3, "abc", 1 /* cores */, 100*gb))
	for _, g := range f.state.DataGroups() {
		f.spread(f.reads, g.ID, topology.Choose(g.Preferred == 1, 0.45, 0.2))
	}
	f.runAndCount(topology.LoadSettleTime, 0, 2)
	if nodes, _ := f.demand(); slices.Max(nodes) > comfortable {
		t.Errorf("the nodes are left with %.2f", nodes[1:])
	}
}

func TestADominantShardStaysOnItsNode(t *testing.T) {
	f := newEightGroups(t, 6, 1 /* cores */, mb)
	f.writes[0] = 0.5
	f.otherWork[f.leader(2)] = 0.4
	f.runAndCount(topology.RestTime, 0, 0)
	f.checkExplains(2, "shard 0 alone causes 50 %")
}

func TestALeaderDoesNotReturnToANodeWithoutRoom(t *testing.T) {
	f := newEightGroups(t, 4, 1 /* cores */, mb)
	f.reads = slices.Repeat([]float64{0.025}, len(f.reads))
	f.otherWork[1] = 0.45
	f.runAndCount(2*topology.RestTime, 0, 1)
}

func TestALeaderReturnsAfterARest(t *testing.T) {
	f := newBusyFleet(t, topology.Init{Shards: 64, Replicas: 3, Groups: 6}, 64*mb, machines(3, "abc", 1 /* cores */, 100*gb))
	groups := f.ledBy(1)
	for _, cores := range []float64{0.45, 0.1} {
		f.spread(f.reads, groups[0], cores)
		f.spread(f.reads, groups[1], cores)
		for _, id := range slices.Concat(f.ledBy(2), f.ledBy(3)) {
			if !slices.Contains(groups, id) {
				f.spread(f.reads, id, 0.05)
			}
		}
		f.run(2 * time.Minute)
		if f.transfers != 1 {
			t.Fatalf("%d leaders have moved, want 1", f.transfers)
		}
	}
	f.checkExplains(f.ledBy(1)[0], "gets no work back for 6m30s")
	if outlook := LookAhead(f.state, f.last); outlook.IsBalanced() {
		t.Error("the outlook omits the leader that will return")
	}
	f.runAndCount(topology.RestTime, 0, 1)
}

// Every replica applies the writes, so only a group on other nodes helps.
func TestWritesLeaveAHotNodeWithTheirShards(t *testing.T) {
	for nodes, moves := range map[int]int{3: 0, 6: 3} {
		f := newEightGroups(t, nodes, 1 /* cores */, mb)
		f.spread(f.writes, 2, 0.6)
		f.otherWork[f.leader(2)] = 0.3
		f.runAndCount(5*time.Minute, moves, 0)
	}
}

func TestTheNeighboursOfASaturatingShardLeave(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		f := newEightGroups(t, nodes, 4 /* cores */, 64*mb)
		hot := f.spread(f.writes, 2, 0.13)[3]
		f.writes[hot] = 0.82
		f.runAndCount(2*topology.RestTime, 7, 0)
		if left := f.state.ShardsOf(2); !slices.Equal(left, []shardmap.ShardID{hot}) {
			t.Errorf("group 2 has the shards %v, want only %d", left, hot)
		}
		f.checkExplains(2, "alone causes 82 %")
		if _, err := CheckExplained(f.state, f.last, f.state.LastDecision-3); err != nil {
			t.Error(err)
		}
		clear(f.writes)
		f.runAndCount(topology.RestTime-time.Minute, 0, 0)
		f.runAndCount(5*time.Minute, 7, 0)
	}
}

func TestShardsDoNotReturnToAGroupWithoutRoom(t *testing.T) {
	f := newEightGroups(t, 3, 8 /* cores */, 64*mb)
	f.reads = slices.Repeat([]float64{0.06}, len(f.reads))
	f.reads[f.state.ShardsOf(2)[0]] = 0.58
	f.run(topology.RestTime / 2)
	if left := f.state.ShardsOf(2); len(left) > 3 {
		t.Fatalf("group 2 has the shards %v, want at most three", left)
	}
	f.runAndCount(2*topology.RestTime, 0, 0)
}

func TestTheFewestBytesMove(t *testing.T) {
	f := newEightGroups(t, 3, 4 /* cores */, 8*mb)
	shards := f.spread(f.reads, 2, 0.9)
	f.shardBytes[shards[4]], f.shardBytes[shards[6]] = mb, mb
	f.runAndCount(5*time.Minute, 2, 0)
	if f.movedBytes != 2*mb {
		t.Errorf("%d bytes have moved, want the two small shards", f.movedBytes)
	}
}

func TestShardsWithLittleLoadStay(t *testing.T) {
	f := newEightGroups(t, 3, 4 /* cores */, mb)
	shards := f.spread(f.reads, 2, 0.02)
	f.reads[shards[0]], f.reads[shards[1]] = 0.8, 0.15
	f.runAndCount(5*time.Minute, 1, 0)
}

func TestASmallReliefPaysOnlyIfItEndsACriticalLoad(t *testing.T) {
	for _, c := range []struct {
		hot, neighbour float64
		moves          int
	}{{0.85, 0.07, 1}, {0.82, 0.07, 0}, {0.91, 0.07, 0}, {0.88, 0.04, 0}} {
		f := newEightGroups(t, 3, 4 /* cores */, mb)
		shards := f.state.ShardsOf(2)
		f.reads[shards[0]], f.reads[shards[1]] = c.hot, c.neighbour
		if f.run(5 * time.Minute); f.moves != c.moves {
			t.Errorf("%+v: %d shards have moved", c, f.moves)
		}
	}
}

func TestALargerMoveNeedsALongerLoad(t *testing.T) {
	for shardBytes, wait := range map[int64]time.Duration{80 * mb: 40 * time.Second, 4800 * mb: 630 * time.Second} {
		f := newEightGroups(t, 3, 4 /* cores */, shardBytes)
		config := f.state.Config().Num
		for range 2 {
			clear(f.reads)
			f.run(f.tick)
			f.spread(f.reads, 2, 0.9)
			f.run(wait - 3*f.tick)
			// A small dip does not count as the end of the load.
			f.spread(f.reads, 2, 0.78)
			f.run(f.tick)
			f.spread(f.reads, 2, 0.9)
			f.run(f.tick)
		}
		f.checkExplains(2, "once the load has lasted for "+wait.String())
		if outlook := LookAhead(f.state, f.last); outlook.IsBalanced() || f.state.Config().Num != config {
			t.Fatalf("before %v, the config is %q and the outlook %+v; want a move that waits", wait, f.state.Config().Reason, outlook)
		}
		f.run(f.tick)
		if f.state.Config().Num == config {
			t.Errorf("nothing moves after %v", wait)
		}
	}
}

func TestLoadsThatNoMoveRelieves(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*busyFleet)
		reason string
	}{
		"below the limit":    {func(f *busyFleet) { f.spread(f.reads, 2, 0.79) }, "79 % of a core: load moves nothing unless that stays above 80 %"},
		"all nodes are busy": {func(f *busyFleet) { f.otherWork = map[raft.NodeID]float64{1: 1.35, 2: 1.35, 3: 1.35} }, "lack the processors"},
		"all groups are busy": {func(f *busyFleet) {
			for i := range f.observed.Nodes {
				f.observed.Nodes[i].Cores = 8
			}
			f.reads = slices.Repeat([]float64{0.08}, len(f.reads))
			f.spread(f.reads, 2, 0.9)
		}, "lack the processors"},
		"the disks are full": {func(f *busyFleet) {
			f.distort = func(o *topology.Observed) {
				for i := range o.Nodes {
					o.Nodes[i].Disk.Free = 0
				}
			}
		}, "the disk space"},
		"the node has other work": {func(f *busyFleet) {
			f.spread(f.reads, 2, 0.08)
			f.otherWork[f.leader(2)] = 1.9
		}, "the shards that may move cause only 4 %"},
		"followers serve the reads": {func(f *busyFleet) {
			f.distort = func(o *topology.Observed) {
				for i, l := range o.Groups[1].Loads {
					o.Groups[1].Loads[i].SetCost(0, l.Cost()*2/3)
				}
			}
		}, "30 % of a core"},
		"the shards are pinned": {func(f *busyFleet) { f.state.Configs[len(f.state.Configs)-1].Pinned = f.state.ShardsOf(2) }, "cause only 0 %"},
		"balancing is off": {func(f *busyFleet) {
			f.otherWork[f.leader(2)] = 1
			f.state.Policy.Paused = true
		}, "balancing is off"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newEightGroups(t, 3, 2 /* cores */, mb)
			f.spread(f.reads, 2, 0.9)
			c.change(f)
			f.runAndCount(3*time.Minute, 0, 0)
			f.checkExplains(2, c.reason)
		})
	}
}

// Under any steady load, reliefs and the balancing of sizes and leaders do not undo each other for ever.
func TestASteadyLoadComesToRest(t *testing.T) { restUnderSteadyLoads(t, 16) }

func restUnderSteadyLoads(t *testing.T, seeds uint64) {
	for seed := range seeds {
		random := rand.New(rand.NewPCG(seed, 0))
		nodes, cores := 3+random.IntN(4), 1+random.Uint64N(3)
		f := newBusyFleet(t, topologytest.AutoGroups(64), 64*mb, machines(nodes, "abc", cores, 100*gb))
		f.tick = topology.RestTime / 2
		f.reads = slices.Repeat([]float64{0.06 * random.Float64()}, len(f.reads))
		for range 1 + random.IntN(6) {
			topology.Choose(random.IntN(2) == 0, f.writes, f.reads)[random.IntN(len(f.reads))] += random.Float64()
		}
		for round := 0; round == 0 || f.moves+f.transfers > 0; round++ {
			if round == 10 {
				var reasons []string
				for _, d := range f.state.Decisions[len(f.state.Decisions)-10:] {
					reasons = append(reasons, d.Planned[0].Reason)
				}
				t.Errorf("seed %d: the cluster does not come to rest:\n%s", seed, strings.Join(reasons, "\n"))
				break
			}
			f.tally = tally{}
			f.run(3 * topology.RestTime)
		}
	}
}
