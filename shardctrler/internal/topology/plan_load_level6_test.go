package topology

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// drawLoads gives a few shards a high load, and all others a low one.
func drawLoads(t *rapid.T, shards int) map[shardmap.ShardID]ShardLoad {
	loads := make(map[shardmap.ShardID]ShardLoad)
	baseLoad := rapid.Uint64Range(0, 200).Draw(t, "usual")
	for i := range shards {
		loads[shardmap.ShardID(i)] = ShardLoad{Shard: shardmap.ShardID(i), Reads: baseLoad, Bytes: baseLoad * 100}
	}
	for range rapid.IntRange(0, 6).Draw(t, "hot") {
		i := shardmap.ShardID(rapid.IntRange(0, shards-1).Draw(t, "shard"))
		loads[i] = ShardLoad{Shard: i, Reads: baseLoad, Writes: rapid.Uint64Range(0, 50_000).Draw(t, "writes")}
	}
	return loads
}

// loadsAt returns the loads of a group's shards as its leader would report them.
func loadsAt(s *State, g raft.GroupID, loads map[shardmap.ShardID]ShardLoad) []ShardLoad {
	var groupLoads []ShardLoad
	for _, shard := range s.ShardsOf(g) {
		if l := loads[shard]; l.total() > 0 {
			groupLoads = append(groupLoads, l)
		}
	}
	return groupLoads
}

// loadWorld is a cluster in which all groups are healthy and complete every operation at once.
type loadWorld struct {
	testCluster
	loads map[shardmap.ShardID]ShardLoad
}

func (w *loadWorld) observe() Observed {
	o := Observed{Quiet: loadSettleTime}
	for _, n := range w.state.Nodes {
		o.Nodes = append(o.Nodes, ObservedNode{ID: n.ID, Alive: true, Ready: true})
	}
	for _, g := range w.state.Groups {
		observed := ObservedGroup{ID: g.ID, Epoch: g.Epoch, Term: 1, Leader: g.Members[0].Node, Hold: true,
			Measured: loadSettleTime, Over: loadSettleTime, Loads: loadsAt(w.state, g.ID, w.loads)}
		for _, m := range g.Members {
			observed.Members = append(observed.Members, ObservedMember{Member: m})
		}
		o.Groups = append(o.Groups, observed)
	}
	return o
}

// groupLoads returns the loads of the groups, highest first.
func (w *loadWorld) groupLoads() (weights []uint64) {
	for _, g := range w.observe().Groups {
		weights = append(weights, g.totalLoad())
	}
	slices.Sort(weights)
	slices.Reverse(weights)
	return weights
}

// plannedReassign returns the Reassign of the next plan, or false if it has none.
func plannedReassign(t interface{ Fatalf(string, ...any) }, s *State, o Observed) (Operation, bool) {
	plan := Plan(s, o)
	if !reflect.DeepEqual(plan, Plan(s, o)) {
		t.Fatalf("the same input gave two different results")
	}
	for _, op := range plan {
		if _, ok := op.Body.(Reassign); ok {
			if len(plan) > 1 {
				t.Fatalf("the plan %+v has other operations besides the Reassign", plan)
			}
			return op, true
		}
	}
	return Operation{}, false
}

// carryOut commits a Reassign and completes all its moves.
func (w *loadWorld) carryOut(t interface{ Fatalf(string, ...any) }, o Operation) {
	if refused := w.apply(Commit{Operations: []Operation{o}}).(Committed).Refused[0]; refused != nil {
		t.Fatalf("%+v is refused: %v", o, refused)
	}
	for round := 0; ; round++ {
		for _, m := range w.state.MovesUnderWay() {
			w.apply(ReportMove{Move: m.ID, State: MoveDone})
		}
		plan := Plan(w.state, w.observe())
		_, planned := plannedReassign(t, w.state, w.observe())
		isAtRest := len(plan) == 0 && len(w.state.MovingShards()) == 0
		if isAtRest || planned {
			return
		}
		if round > 200 {
			t.Fatalf("the moves do not end: %+v", plan)
		}
		if len(plan) > 0 {
			w.apply(Commit{Operations: plan})
		}
	}
}

// pin pins a shard to its group. It moves the shard away and back, because an order to stay is refused.
func (w *loadWorld) pin(t *rapid.T, shard shardmap.ShardID) {
	home := w.state.Shards[shard].Group
	groups := w.state.servingGroups()
	other := groups[slices.IndexFunc(groups, func(g raft.GroupID) bool { return g != home })]
	for _, to := range []raft.GroupID{other, home} {
		answer := w.apply(OrderMove{Shard: shard, To: to})
		ordered, ok := answer.(Ordered)
		if !ok {
			t.Fatalf("the move of shard %d to group %d is refused: %v", shard, to, answer)
		}
		w.apply(ReportMove{Move: ordered.Move, State: MoveDone})
	}
	if w.state.Shards[shard].Group != home || !slices.Contains(w.state.Config().Pinned, shard) {
		t.Fatalf("shard %d is not pinned to group %d", shard, home)
	}
}

// For any loads, each plan lowers the highest loads, no pinned shard moves, and balancing ends soon. Small
// fluctuations of the loads do not keep it going.
func TestLoadsAreEvenedOut(t *testing.T) {
	base := *afterBringUp(t)
	rapid.Check(t, func(t *rapid.T) {
		w := &loadWorld{testCluster: base, loads: drawLoads(t, len(base.state.Shards))}
		// Pin shards with high loads, because the planner prefers to move those.
		hottest := slices.SortedFunc(maps.Keys(w.loads), func(a, b shardmap.ShardID) int {
			return cmp.Or(cmp.Compare(w.loads[b].total(), w.loads[a].total()), cmp.Compare(a, b))
		})
		pinned := rapid.SliceOfNDistinct(rapid.SampledFrom(hottest[:8]), 0, 5, rapid.ID).Draw(t, "pinned")
		for _, shard := range pinned {
			w.pin(t, shard)
		}
		noise := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "noise"), 0))
		owners := slices.Clone(w.state.Shards)
		for round := 0; ; round++ {
			o, planned := plannedReassign(t, w.state, w.observe())
			if !planned {
				break
			}
			before, config := w.groupLoads(), w.state.Config().Num
			w.carryOut(t, o)
			if current := w.state.Config().Num; current != config+1 {
				t.Fatalf("%+v makes config %d after config %d", o, current, config)
			}
			if after := w.groupLoads(); slices.Compare(after, before) >= 0 {
				t.Fatalf("after the Reassign (%s), the loads of the groups went from %d to %d, want the highest ones lower", o.Reason, before, after)
			}
			if round > 10 {
				t.Fatal("balancing does not converge")
			}
		}
		for _, shard := range pinned {
			if w.state.Shards[shard] != owners[shard] {
				t.Fatalf("shard %d is pinned to %+v and is at %+v", shard, owners[shard], w.state.Shards[shard])
			}
		}
		restarts := 0
		for range 20 {
			steady := maps.Clone(w.loads)
			for _, shard := range slices.Sorted(maps.Keys(w.loads)) {
				percent, l := uint64(noise.IntN(7)+97), w.loads[shard]
				w.loads[shard] = ShardLoad{Shard: shard, Reads: l.Reads * percent / 100, Writes: l.Writes * percent / 100, Bytes: l.Bytes * percent / 100}
			}
			if o, planned := plannedReassign(t, w.state, w.observe()); planned {
				w.carryOut(t, o)
				restarts++
			}
			w.loads = steady
		}
		if restarts > len(w.state.servingGroups()) {
			t.Fatalf("small fluctuations restarted balancing %d times", restarts)
		}
	})
}

// A hot shard stays in its group, and the other shards leave.
func TestAHotShardIsIsolated(t *testing.T) {
	w := &loadWorld{testCluster: *afterBringUp(t), loads: make(map[shardmap.ShardID]ShardLoad)}
	for i := range w.state.Shards {
		w.loads[shardmap.ShardID(i)] = ShardLoad{Shard: shardmap.ShardID(i), Writes: 20}
	}
	hot := shardmap.ShardID(5)
	w.loads[hot] = ShardLoad{Shard: hot, Writes: 9_000}
	hotGroup := w.state.Shards[hot].Group
	for range 10 {
		o, planned := plannedReassign(t, w.state, w.observe())
		if !planned {
			break
		}
		if !strings.Contains(o.Reason, "shard 5 alone causes 9000") {
			t.Errorf("the reason is %q, want it to name the hot shard", o.Reason)
		}
		w.carryOut(t, o)
	}
	if remaining := w.state.ShardsOf(hotGroup); !slices.Equal(remaining, []shardmap.ShardID{hot}) {
		t.Errorf("with the hot shard, group %d has %v", hotGroup, remaining)
	}
	least, most := 1<<30, 0
	for _, g := range w.state.servingGroups() {
		if n := len(w.state.ShardsOf(g)); g != hotGroup {
			least, most = min(least, n), max(most, n)
		}
	}
	if most-least > 1 {
		t.Errorf("the other groups have %d to %d shards, want a difference of at most 1", least, most)
	}
}

// No shard moves if the loads are too uncertain, or too small to be worth it.
func TestLoadsThatMoveNothing(t *testing.T) {
	hot := map[shardmap.ShardID]ShardLoad{}
	for i := range shardmap.ShardID(512) {
		hot[i] = ShardLoad{Shard: i, Reads: 3}
	}
	// Both shards are in the same group.
	for _, i := range []shardmap.ShardID{1, 9} {
		hot[i] = ShardLoad{Shard: i, Reads: 4_000}
	}
	lowLoads := maps.Clone(hot)
	for i, l := range lowLoads {
		lowLoads[i] = ShardLoad{Shard: i, Reads: l.Reads / 10}
	}
	// The last field of a case says whether shards should move. Only the first case, the control, moves any.
	for name, c := range map[string]struct {
		loads   map[shardmap.ShardID]ShardLoad
		distort func(*Observed)
		moves   bool
	}{
		"all is known":             {hot, func(*Observed) {}, true},
		"the load is low":          {lowLoads, func(*Observed) {}, false},
		"shards moved just now":    {hot, func(o *Observed) { o.Quiet = loadSettleTime - 1 }, false},
		"the overload is recent":   {hot, func(o *Observed) { o.Groups[2].Over = loadSettleTime - 1 }, false},
		"a leader is new":          {hot, func(o *Observed) { o.Groups[2].Measured = loadSettleTime - 1 }, false},
		"a group has not reported": {hot, func(o *Observed) { o.Groups = slices.Delete(o.Groups, 2, 3) }, false},
		"the load is at a former owner": {hot, func(o *Observed) {
			for i := range o.Groups {
				o.Groups[i].Loads = slices.DeleteFunc(o.Groups[i].Loads, func(l ShardLoad) bool { return l.Reads > 3 })
			}
			// Report two hot shards, because a single one would stay anyway.
			o.Groups[3].Loads = append(o.Groups[3].Loads, hot[1], hot[9])
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			w := &loadWorld{testCluster: *afterBringUp(t), loads: c.loads}
			if w.state.Shards[1].Group != w.state.Shards[9].Group {
				t.Fatal("shards 1 and 9 are not of one group")
			}
			o := w.observe()
			c.distort(&o)
			if op, moves := plannedReassign(t, w.state, o); moves != c.moves {
				t.Errorf("got moves = %v, want the opposite: %+v", moves, op)
			}
		})
	}
}
