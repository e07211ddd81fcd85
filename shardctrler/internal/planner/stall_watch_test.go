package planner

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const watchTick = 10 * time.Second

// watchedFleet is a slowFleet with a clock and a StallWatch.
type watchedFleet struct {
	*slowFleet
	watch     StallWatch
	now       time.Time
	snapshots map[raft.ReplicaKey]SnapshotProgress
	moved     map[topology.OperationID]int64
}

func watchFleet(f *slowFleet) *watchedFleet {
	return &watchedFleet{slowFleet: f, now: time.UnixMilli(f.state.Time), snapshots: make(map[raft.ReplicaKey]SnapshotProgress),
		moved: make(map[topology.OperationID]int64)}
}

// pass lets time pass, and calls each before every update. It returns the warnings of the first update that has any.
func (f *watchedFleet) pass(d time.Duration, each func()) string {
	for end := f.now.Add(d); f.now.Before(end); f.now = f.now.Add(watchTick) {
		each()
		in := StallInput{Now: f.now, State: f.state, Observed: f.input(), Snapshots: make(map[raft.ReplicaKey]SnapshotProgress)}
		for key, s := range f.snapshots {
			in.Snapshots[key] = s
		}
		for _, m := range f.state.MovesUnderWay() {
			in.Observed.Imports = append(in.Observed.Imports, topology.ObservedImport{Move: m.ID, ReceivedBytes: f.moved[m.ID]})
		}
		if stalls := f.watch.Update(in); len(stalls) > 0 {
			return strings.Join(StallWarnings(stalls, nil), "\n")
		}
	}
	return ""
}

func (f *watchedFleet) wantNoStall(d time.Duration, each func()) {
	f.t.Helper()
	if got := f.pass(d, each); got != "" {
		f.t.Fatalf("got a false alarm: %s", got)
	}
}

func (f *watchedFleet) wantStall(d time.Duration, each func(), parts ...string) {
	f.t.Helper()
	got := f.pass(d+2*watchTick, each)
	for _, part := range parts {
		if !strings.Contains(got, part) {
			f.t.Fatalf("got the warnings %q, want one with %q", got, part)
		}
	}
}

// advance lets the selected running copies receive a byte.
func (f *watchedFleet) advance(selected ...func(Copy) bool) func() {
	return func() {
		for _, c := range copiesWhere(copiesWhere(f.rest(), runs), selected...) {
			if key := (raft.ReplicaKey{Group: c.Group, Replica: c.Replica}); c.Kind == ReplicaCopy {
				f.snapshots[key] = SnapshotProgress{ReceivedBytes: f.snapshots[key].ReceivedBytes + 1}
			} else {
				f.moved[c.Move]++
			}
		}
	}
}

func doNothing() {}

// In each case, the fault is that no plan is ever committed.
func TestEveryOrderThatThePlannerIgnoresStalls(t *testing.T) {
	for want, order := range map[string]func(*watchedFleet){
		"the drain of groups":      func(f *watchedFleet) { f.mustOrder(topology.DrainNode{Node: 4}) },
		"the addition of replicas": func(f *watchedFleet) { f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 5}) },
		"the removal of replicas":  func(f *watchedFleet) { f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 1}) },
		"the move of shard 0":      func(f *watchedFleet) { f.mustOrder(topology.OrderMove{Shard: 0, To: f.state.Shards[0].Group%4 + 2}) },
		"the creation of group 6":  func(f *watchedFleet) { f.addGroups(1) },
		"after the loss of node 4": func(f *watchedFleet) {
			f.lose(4)
			f.mustOrder(topology.Commit{Operations: []topology.Operation{{Body: topology.SetNodeState{Node: 4, State: shardmap.NodeDown}}}})
		},
		"the move of a replica of group 2": func(f *watchedFleet) {
			g, _ := f.state.Group(2)
			free := f.state.Nodes[slices.IndexFunc(f.state.Nodes, func(n topology.Node) bool { return !g.HasMember(n.ID) })]
			f.mustOrder(topology.MoveReplica{Group: 2, From: g.Members[0].Node, To: free.ID})
		},
		"the repair of damage in group 2": func(f *watchedFleet) {
			f.resize(mb)
			f.distort = func(o *topology.Observed) { o.Groups[1].Members[0].Damaged = true }
		},
		"the recovery of group 2": func(f *watchedFleet) { f.state.Doubts = []topology.Doubt{{Group: 2}} },
	} {
		t.Run(want, func(t *testing.T) {
			f := watchFleet(newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 4 /* groups */))
			f.wantNoStall(2*StallAfter, doNothing)
			order(f)
			f.wantNoStall(StallAfter, doNothing)
			f.wantStall(0, doNothing, want, "has made no progress for 2 min")
		})
	}
}

func TestAStallWithoutAKnownCauseIsReported(t *testing.T) {
	f := watchFleet(newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 4 /* groups */))
	f.mustOrder(topology.DrainNode{Node: 4})
	f.wantStall(StallAfter, doNothing, "from node 4", "the cause is not known")

	setbacks := Setbacks{Stalled: make(map[GoalKey]bool)}
	for _, goal := range UnmetGoals(f.state, f.input(), f.now) {
		setbacks.Stalled[goal.GoalKey] = true
	}
	if copies := setbacks.LookAhead(f.state, f.input()).Copies; len(copies) == 0 || slices.ContainsFunc(copies, runs) {
		t.Errorf("the outlook has the copies %+v, want only waiting ones", copies)
	}
}

func TestWhatAnOperatorHoldsIsNoStall(t *testing.T) {
	for name, hold := range map[string]topology.Command{"pause": topology.PauseMoves{}, "cancellation": topology.CancelAllMoves{}} {
		t.Run(name, func(t *testing.T) {
			f := watchFleet(newSlowFleet(t, 5 /* nodes */, 3 /* replicas */, 8 /* groups */))
			f.mustOrder(topology.DrainNode{Node: 4})
			f.wantStall(StallAfter, func() { f.rest() }, "no data arrives")
			f.mustOrder(hold)
			f.wantNoStall(2*StallAfter, func() { f.rest() })
			f.mustOrder(topology.ResumeMoves{})
			f.wantNoStall(StallAfter-watchTick, func() { f.rest() })
			f.wantStall(watchTick, doNothing, "the drain of")
		})
	}
}

func TestARepairIsDueAfterReplaceAfterEvenInAPause(t *testing.T) {
	f := watchFleet(newSlowFleet(t, 3 /* nodes */, 3 /* replicas */, 2 /* groups */))
	f.mustOrder(topology.PauseMoves{})
	f.silence(time.Minute, func(n topology.Node) bool { return n.ID == 3 })
	f.rest()
	f.wantNoStall(topology.ReplaceAfterDefault+StallAfter, doNothing)
	f.wantStall(0, doNothing, "the repair of groups 2 3 after the loss of node 3", "from the last election")
	f.lose(3)
	f.wantStall(0, doNothing, "it waits for a node that can take the replica")
}

func TestCopiesBehindSlowCopiesDoNotStall(t *testing.T) {
	f := watchFleet(newSlowFleet(t, 5 /* nodes */, 3 /* replicas */, 8 /* groups */))
	f.mustOrder(topology.DrainNode{Node: 4})
	f.addGroups(1)
	f.copiesMax = 1
	f.wantNoStall(30*time.Minute, f.advance())
	// The installation of such a copy takes a while.
	f.wantNoStall(StallAfter+2*time.Minute, doNothing)
	f.wantStall(time.Minute, doNothing, "no data arrives", "it waits for its turn")
}

func TestTheComparisonOfALargeGroupIsNoStall(t *testing.T) {
	f := watchFleet(newSlowFleet(t, 5 /* nodes */, 3 /* replicas */, 4 /* groups */))
	f.mustOrder(topology.DrainNode{Node: 4})
	f.copiesMax = 1
	first := f.rest()[0]
	f.snapshots[raft.ReplicaKey{Group: first.Group, Replica: first.Replica}] = SnapshotProgress{IsQueued: true}
	f.wantNoStall(10*time.Minute, doNothing)
	f.wantStall(5*time.Minute, doNothing, "has not begun to send its snapshot")
}

func TestProgressElsewhereHidesNoStall(t *testing.T) {
	f := watchFleet(newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 8 /* groups */))
	f.mustOrder(topology.DrainNode{Node: 4})
	stuck := f.rest()[0].Group
	f.wantStall(StallAfter, f.advance(func(c Copy) bool { return c.Group != stuck }), fmt.Sprintf("the drain of group %d from", stuck))
}

func TestALearnerThatKeepsStartingOverStalls(t *testing.T) {
	f := watchFleet(newSlowFleet(t, 4 /* nodes */, 3 /* replicas */, 1 /* groups */))
	f.mustOrder(topology.DrainNode{Node: f.state.Groups[1].Members[0].Node})
	ticks := 0
	f.wantStall(10*time.Minute, func() {
		if ticks++; ticks%4 == 0 {
			g := f.state.Groups[1]
			f.dryRun.members[g.ID] = slices.Clone(g.Members[:3])
			f.mustOrder(topology.Observe{Group: g.ID, Epoch: g.Epoch + 1, Members: g.Members[:3]})
			return
		}
		f.advance()()
	}, "the drain of group 2", "keeps starting over")
}

// A learner for balancing is the whole goal, so the goal ends with each round.
func TestALearnerThatIsAddedAndRemovedStalls(t *testing.T) {
	f := watchFleet(newSlowFleet(t, 4 /* nodes */, 3 /* replicas */, 1 /* groups */))
	voters := f.state.Groups[1].Members
	free := 1 + 2 + 3 + 4 - voters[0].Node - voters[1].Node - voters[2].Node
	toggle := func() {
		g, members := f.state.Groups[1], slices.Clone(voters)
		if len(g.Members) == len(voters) {
			members = append(members, shardmap.Member{Replica: g.LastReplica + 1, Node: free, Learner: true})
		}
		f.dryRun.members[g.ID] = members
		f.mustOrder(topology.Observe{Group: g.ID, Epoch: g.Epoch + 1, Members: members})
	}
	f.wantStall(StallAfter, toggle, "the move of a replica of group 2", "keeps starting over")
	for range 2 {
		if f.pass(watchTick, toggle) == "" {
			t.Fatal("the warning is missing between two rounds")
		}
	}
}

func TestElectionsHideNoStall(t *testing.T) {
	f := watchFleet(newSlowFleet(t, 5 /* nodes */, 3 /* replicas */, 8 /* groups */))
	f.mustOrder(topology.DrainNode{Node: 4})
	f.copiesMax = 1
	elect := func() { f.watch = ResumeStallWatch(f.watch.IdleGoals(), f.now.Add(-watchTick)) }
	f.wantNoStall(2*StallAfter, func() { elect(); f.advance()() })
	f.wantStall(StallAfter+reviewAfter, elect, "the drain of")
}

// TestNothingStallsWhileCopiesAdvance gives random orders to a cluster with enough nodes for all of them.
func TestNothingStallsWhileCopiesAdvance(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng, zones := rand.New(rand.NewPCG(seed, 0)), []string{"a", "ab", "abc"}[seed%3]
			initCmd := topology.Init{Shards: 64, Replicas: 3, Groups: 8, AutoGroups: seed%2 == 0}
			f := watchFleet(&slowFleet{fleet: newFleet(t, initCmd, 10*gb, machines(9, zones, 4, 100*gb)), caughtUp: make(map[raft.ReplicaKey]bool)})
			for range 20 {
				f.drawEvent(rng, zones)
				f.wantNoStall(StallAfter+reviewAfter, f.advance())
			}
		})
	}
}

func TestStallWarningsAreBounded(t *testing.T) {
	var stalls []Stall
	for i := range uint64(4000) {
		goal := Goal{GoalKey: GoalKey{GoalReplicas, 2 * i}, work: "the drain of", Drained: []raft.NodeID{raft.NodeID(3 * (i % 199))}}
		stalls = append(stalls, Stall{Goal: goal, Idle: StallAfter, Cause: phrase.New("cause %d", i%100)})
	}
	if lines := StallWarnings(stalls, nil); len(lines) != stallWarningsMax+1 || len(strings.Join(lines, "")) > 2500 {
		t.Errorf("got %d warnings: %q", len(lines), lines)
	}
}

func TestAStallWarningNamesItsNodes(t *testing.T) {
	goal := Goal{GoalKey: GoalKey{GoalReplicas, 2}, work: "the drain of", Drained: []raft.NodeID{1, 2, 3, 4, 5, 6, 7}}
	names := func(id uint64) string { return string(rune('a' + id - 1)) }
	got := StallWarnings([]Stall{{Goal: goal, Idle: StallAfter}}, names)[0]
	if want := "from node 1 (a), node 2 (b), node 3 (c), node 4 (d), node 5 (e) and 2 more has"; !strings.Contains(got, want) {
		t.Errorf("got %q, want it to contain %q", got, want)
	}
}
