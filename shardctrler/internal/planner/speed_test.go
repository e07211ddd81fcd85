package planner

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// linkedFleet is a fleet whose nodes report round trips.
type linkedFleet struct {
	*fleet
	watch SpeedWatch
	// ofNode has the round trip of all links of a node, and ofZone that of the links that leave a zone. Other links take
	// 2 ms.
	ofNode map[raft.NodeID]topology.RoundTrip
	ofZone map[string]topology.RoundTrip
	work   map[raft.NodeID]Work
}

func millis(base, peak, usual time.Duration) topology.RoundTrip {
	return topology.RoundTrip{Base: base * time.Millisecond, Peak: peak * time.Millisecond, Usual: usual * time.Millisecond}
}

func newLinkedFleet(t *testing.T, nodes int, zones string) *linkedFleet {
	initCmd := topologytest.AutoGroups(128)
	return &linkedFleet{fleet: newFleet(t, initCmd, 10*gb, machines(nodes, zones, 2 /* cores */, 100*gb)),
		ofNode: make(map[raft.NodeID]topology.RoundTrip), ofZone: make(map[string]topology.RoundTrip), work: make(map[raft.NodeID]Work)}
}

func (f *linkedFleet) links() *Links {
	links := NewLinks()
	for i, a := range f.state.Nodes {
		links.SetWork(a.ID, f.work[a.ID])
		for _, b := range f.state.Nodes[:i] {
			all := []topology.RoundTrip{millis(2, 2, 2), f.ofNode[a.ID], f.ofNode[b.ID]}
			if a.Zone != b.Zone {
				all = append(all, f.ofZone[a.Zone], f.ofZone[b.Zone])
			}
			if f.alive(a.ID) && f.alive(b.ID) {
				links.Add(a.ID, b.ID, slices.MaxFunc(all, func(x, y topology.RoundTrip) int { return int((x.Peak - y.Peak).Milliseconds()) }))
			}
		}
	}
	return links
}

// pass reviews the links every two seconds, from now until d has passed, and then lets the planner finish.
func (f *linkedFleet) pass(d time.Duration) {
	var reviewed topology.Observed
	for ; d >= 0; d -= 2 * time.Second {
		for _, verdict := range f.watch.Review(time.UnixMilli(f.state.Time), f.state, f.links(), &reviewed) {
			f.mustOrder(verdict)
		}
		f.advance(2 * time.Second)
	}
	f.distort = func(o *topology.Observed) {
		o.Standings, o.SeemSlow = reviewed.Standings, reviewed.SeemSlow
	}
	f.settle()
}

// want checks the speed of a node, its warning, and whether it leads.
func (f *linkedFleet) want(id raft.NodeID, speed topology.Speed, leads bool) {
	f.t.Helper()
	warns := slices.ContainsFunc(f.notes.SlowNodes, func(w NodeWarning) bool { return w.Node == id })
	if got := f.state.Speed(id); got != speed || warns != (speed == topology.Slow) || f.leadsAny(id) != leads {
		f.t.Fatalf("node %d has speed %d, the leaders are %v and the warnings %v; want speed %d, and leading: %t", id, got, f.leaders, f.notes.SlowNodes, speed, leads)
	}
}

func TestSpeedVerdicts(t *testing.T) {
	for name, c := range map[string]struct {
		links, others topology.RoundTrip
		work          Work
		want          topology.Speed
	}{
		"a new delay":                {links: millis(300, 300, 2), want: topology.Slow},
		"a small new delay":          {links: millis(22, 22, 2), want: topology.Slow},
		"less than the margin":       {links: millis(21, 21, 2), want: topology.Fast},
		"less than the factor":       {links: millis(170, 170, 60), others: millis(60, 60, 60), want: topology.Fast},
		"lost packets":               {links: millis(2, 200, 2), want: topology.Slow},
		"a busy machine":             {links: millis(2, 55, 2), want: topology.Fast},
		"all are slow":               {links: millis(300, 300, 2), others: millis(300, 300, 2), want: topology.Fast},
		"far but steady":             {links: millis(150, 160, 150), want: topology.Distant},
		"far, and all are busy":      {links: millis(30, 130, 30), others: millis(2, 80, 2), want: topology.Distant},
		"it fills its links":         {links: millis(150, 190, 2), work: Work{BytesPerSecond: mb}, want: topology.Fast},
		"it fills its processors":    {links: millis(25, 190, 2), work: Work{Cores: 1}, want: topology.Fast},
		"more than its work excuses": {links: millis(300, 300, 2), work: Work{BytesPerSecond: mb, Cores: 1}, want: topology.Slow},
	} {
		t.Run(name, func(t *testing.T) {
			f := newLinkedFleet(t, 3, "abc")
			f.ofNode[1], f.ofNode[2], f.work[1] = c.links, c.others, c.work
			f.pass(verdictAfter - 2*time.Second)
			f.want(1, topology.Fast, true /* leads */)
			f.pass(0)
			f.want(1, c.want, c.want == topology.Fast)
			f.want(2, topology.Fast, true /* leads */)
			f.want(3, topology.Fast, true /* leads */)
		})
	}
}

func TestASlowNodeGetsItsGroupsBackAndNoDataMoves(t *testing.T) {
	for nodes := 3; nodes <= 8; nodes++ {
		f := newLinkedFleet(t, nodes, "abc")
		before := f.state.Map().Groups
		for _, n := range f.state.Nodes {
			f.ofNode[n.ID] = millis(300, 300, 2)
			f.pass(verdictAfter)
			f.want(n.ID, topology.Slow, false /* leads */)
			if slices.ContainsFunc(f.state.Map().Groups, func(g shardmap.Group) bool { return g.Preferred == n.ID }) || !CampaignsLast(f.state, n.ID) {
				t.Fatalf("clients or elections still prefer node %d", n.ID)
			}
			clear(f.ofNode)
			f.pass(topology.CalmTimeMin)
			f.want(n.ID, topology.Fast, true /* leads */)
		}
		if after := f.state.Map().Groups; f.copiedBytes > 0 || !reflect.DeepEqual(after, before) {
			t.Errorf("%d nodes: %d bytes were copied, and the groups %v became %v", nodes, f.copiedBytes, before, after)
		}
	}
}

func TestTheCalmTimeOfASlowNodeDoubles(t *testing.T) {
	f := newLinkedFleet(t, 3, "a")
	for _, minutes := range []time.Duration{1, 2, 4, 8, 16, 32, 64, 64, 1} {
		if minutes == 1 {
			f.advance(topology.VerdictsForgottenAfter)
		}
		f.ofNode[1] = millis(300, 300, 2)
		f.pass(verdictAfter)
		f.watch = SpeedWatch{} // The config group has a new leader.
		clear(f.ofNode)
		f.pass(topology.CalmTimeMin / 2)
		f.ofNode[1] = millis(15, 15, 2) // This would not begin a verdict, but it prolongs one.
		f.pass(0)
		clear(f.ofNode)
		f.pass(minutes*time.Minute - 2*time.Second)
		f.want(1, topology.Slow, false /* leads */)
		f.pass(0)
		f.want(1, topology.Fast, true /* leads */)
	}
}

func TestANodeThatSeemsSlowGetsNoGroupBack(t *testing.T) {
	f := newLinkedFleet(t, 3, "abc")
	for id := range f.leaders {
		f.leaders[id] = 2
	}
	f.ofNode[1] = millis(2, 200, 2)
	f.pass(0)
	f.want(1, topology.Fast, false /* leads */)
	clear(f.ofNode)
	f.pass(lapseMax - 2*time.Second)
	f.want(1, topology.Fast, false /* leads */)
	f.pass(0)
	f.want(1, topology.Fast, true /* leads */)
}

func TestABriefLapseDoesNotDelayAVerdict(t *testing.T) {
	// Each character is a review, at which the node seems slow (x) or well.
	for reviews, want := range map[string]topology.Speed{"x...xxx": topology.Slow, "xxxxxx..x": topology.Slow, "x....xxxxxx": topology.Fast, "xxxxxx.....": topology.Fast} {
		f := newLinkedFleet(t, 3, "abc")
		for _, review := range reviews {
			clear(f.ofNode)
			if review == 'x' {
				f.ofNode[1] = millis(2, 200, 2)
			}
			f.pass(0)
		}
		if got := f.state.Speed(1); got != want {
			t.Errorf("%s: the speed is %d, want %d", reviews, got, want)
		}
	}
}

func TestSpeedAndTheLeaderZone(t *testing.T) {
	f := newLinkedFleet(t, 6, "abc")
	f.ofZone["c"] = millis(150, 150, 150)
	f.pass(verdictAfter)
	f.want(3, topology.Distant, false /* leads */)
	f.mustOrder(topology.Set{Name: "leader-zone", Text: "c"})
	f.pass(0)
	f.want(3, topology.Distant, true /* leads */)

	f.ofNode[3] = millis(500, 500, 500) // slower than its zone
	f.pass(verdictAfter)
	f.want(3, topology.Slow, false /* leads */)
	f.want(6, topology.Distant, true /* leads */)
	clear(f.ofNode)
	f.pass(2 * topology.CalmTimeMin)
	f.want(3, topology.Distant, true /* leads */)

	f.ofZone["c"] = millis(500, 500, 150) // slower than its past
	f.pass(verdictAfter)
	f.want(3, topology.Slow, false /* leads */)
	f.want(6, topology.Slow, false /* leads */)
}

func TestSpeedAfterTheLossOfAZone(t *testing.T) {
	f := newLinkedFleet(t, 3, "abc")
	f.mustOrder(topology.Set{Name: "leader-zone", Text: "a"})
	f.ofZone["b"] = millis(150, 150, 150)
	f.pass(verdictAfter)
	f.silence(time.Minute, inZone("a"))
	f.pass(2 * topology.CalmTimeMin)
	f.want(2, topology.Distant, false /* leads */)
	clear(f.ofZone)
	f.pass(topology.CalmTimeMin)
	f.want(2, topology.Fast, true /* leads */)
}

func TestOnlyASlowLeaderHandsOverDuringACopy(t *testing.T) {
	for _, speed := range []topology.Speed{topology.Distant, topology.Slow} {
		f := newLinkedFleet(t, 3, "abc")
		g, _ := f.state.Group(2)
		f.mustOrder(topology.SetSpeed{Node: g.Preferred, Speed: speed})
		view := newPlanner(f.state, f.plannerInput())
		observed, _ := view.observedGroup(g.ID)
		observed.Members = append(observed.Members, topology.ObservedMember{Member: shardmap.Member{Replica: 9, Node: 4, Learner: true}, Lag: -1})
		if got := view.shouldTransfer(g, observed, g.Preferred%3+1); got != (speed == topology.Slow) {
			t.Errorf("a leader with speed %d hands over: %t", speed, got)
		}
	}
}

func TestAnOperatorSeesAndOverrulesASlowNode(t *testing.T) {
	f := newLinkedFleet(t, 3, "abc")
	f.ofNode[1] = millis(300, 310, 2)
	f.pass(verdictAfter + 2*time.Second)
	x, err := ExplainNode(f.state, f.plannerInput(), 1)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"needed 310ms to reach a majority, and another voter 2ms", "in 300ms to 310ms, and usually in 2ms", "well for 1m0s"} {
		if !strings.Contains(strings.Join(x.Facts, "\n"), want) {
			t.Errorf("the facts %q lack %q", x.Facts, want)
		}
	}
	clear(f.ofNode)
	f.mustOrder(topology.Prefer{Group: 2, Node: 1})
	f.pass(0)
	f.want(1, topology.Fast, true /* leads */)
}

func TestASlowNodeRecoversAtItsUsualSpeed(t *testing.T) {
	for _, zones := range []string{"a", "abc"} {
		for _, silenceOfRival := range []time.Duration{0, time.Minute} {
			f := newLinkedFleet(t, 3, zones)
			f.ofNode[1] = millis(300, 300, 15)
			f.pass(verdictAfter)
			f.want(1, topology.Slow, false /* leads */)
			f.silence(silenceOfRival, isNode(3))
			f.ofNode[1] = millis(15, 15, 15)
			f.pass(topology.CalmTimeMin)
			f.want(1, topology.Fast, true /* leads */)
		}
	}
}

// The copy makes each leader slow, and a node recovers as soon as it has handed over.
func TestEachVoterInterruptsACopyAtMostOnce(t *testing.T) {
	f := newLinkedFleet(t, 3, "abc")
	voters, leader := f.state.Groups[1].Members, raft.NodeID(1)
	observed := f.plannerInput().Groups[1]
	for replica := raft.ReplicaID(10); replica < 15; replica++ {
		learner := shardmap.Member{Replica: replica, Node: 4, Learner: true}
		f.state.Groups[1].Members = append(slices.Clip(voters), learner)
		observed.Members = append(observed.Members[:3:3], topology.ObservedMember{Member: learner, Lag: -1})
		for i, want := range []bool{true, true, false, false} {
			observed.Leader = leader
			f.mustOrder(topology.SetSpeed{Node: leader, Speed: topology.Slow})
			to, got := newPlanner(f.state, f.plannerInput()).fasterLeader(f.state.Groups[1], observed)
			if got != want {
				t.Fatalf("the leader hands over at verdict %d during the copy of replica %d: %t", i+1, replica, got)
			}
			f.mustOrder(topology.SetSpeed{Node: leader, Speed: topology.Fast})
			leader = cmp.Or(to, leader)
		}
	}
}

func TestANodeThatWorksHarderThanMostRivalsIsNotSlow(t *testing.T) {
	st := &topology.Standing{Own: topology.Reach{RoundTrip: millis(150, 150, 2), Node: 1, Peer: 2}, Rivals: []topology.Reach{{RoundTrip: millis(2,
		2, 2), Node: 2, Peer: 3}, {RoundTrip: millis(2, 2, 2), Node: 3, Peer: 4}, {RoundTrip: millis(2, 2, 2), Node: 4, Peer: 2}}}
	judge := speedJudge{state: new(topology.State), work: make(map[raft.NodeID]Work), standings: map[raft.NodeID]*topology.Standing{1: st}}
	for busyRivals, want := range []topology.Speed{topology.Fast, topology.Fast, topology.Slow} {
		judge.work[raft.NodeID(1+busyRivals)] = Work{BytesPerSecond: mb}
		if got := judge.find(1, topology.SetSpeed{}).Speed; got != want {
			t.Errorf("with %d busy rivals of 3, the speed is %d, want %d", busyRivals, got, want)
		}
	}
}

func TestADistantNodeLeadsOnlyWhatAnOperatorGivesIt(t *testing.T) {
	f := newLinkedFleet(t, 3, "abc")
	f.ofZone["c"] = millis(150, 150, 150)
	f.pass(verdictAfter)
	f.mustOrder(topology.Prefer{Group: raft.ConfigGroup, Node: 3})
	f.mustOrder(topology.Prefer{Group: 2, Node: 3})
	for range 2 {
		f.pass(verdictAfter / 2)
		f.want(3, topology.Distant, true /* leads */)
		if slices.ContainsFunc(f.state.Groups, func(g topology.Group) bool { return (f.leader(g.ID) == 3) != (g.ID <= 2) }) {
			t.Fatalf("the leaders are %v, want node 3 for groups 1 and 2 only", f.leaders)
		}
	}
	for _, d := range f.state.Decisions {
		if difference, err := Replay(&d); difference != "" || err != nil {
			t.Errorf("the replay of decision %d differs: %s, %v", d.ID, difference, err)
		}
	}
	f.mustOrder(topology.Set{Name: topology.SettingLeaderZone, Text: "a"})
	if f.pass(0); f.leader(2) != 1 {
		t.Errorf("node %d leads outside the leader-zone", f.leader(2))
	}
}
