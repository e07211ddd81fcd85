package planner

import (
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

// probationFleet returns a small cluster.
func probationFleet(t testing.TB, nodes int) *fleet {
	f := newFleet(t, topologytest.AutoGroups(64), gb, machines(nodes, "a", 2 /* cores */, 100*gb))
	f.advance(24 * time.Hour)
	return f
}

// advance advances the time by d, and ends the probations that have expired.
func (f *fleet) advance(d time.Duration) {
	now := time.UnixMilli(f.state.Time).Add(d)
	f.index++
	f.state, _ = topology.Apply(f.state, f.index, now.UnixMilli(), f.state.ExpiredProbations(now))
}

// crash makes a node report the given number of crashes. The time advances by pause before each.
func (f *fleet) crash(id raft.NodeID, times int, pause time.Duration) {
	for range times {
		f.advance(pause)
		f.mustOrder(topology.ReportFailures{Node: id, Failures: []topology.Failure{{Number: uint64(f.index), Cause: "a crash"}}})
	}
}

// wantOnProbation checks that exactly the given nodes are on probation.
func (f *fleet) wantOnProbation(want ...raft.NodeID) {
	f.t.Helper()
	var got []raft.NodeID
	for _, r := range f.state.Failures {
		if r.OnProbation() {
			got = append(got, r.Node)
		}
	}
	if !slices.Equal(got, want) {
		f.t.Fatalf("nodes %v are on probation, want %v", got, want)
	}
}

func (f *fleet) leadsAny(id raft.NodeID) bool {
	return slices.ContainsFunc(f.state.Groups, func(g topology.Group) bool { return f.leader(g.ID) == id })
}

func isNode(id raft.NodeID) func(topology.Node) bool {
	return func(n topology.Node) bool { return n.ID == id }
}

func TestProbationBeginsAndEnds(t *testing.T) {
	f := probationFleet(t, 3 /* nodes */)
	f.crash(1, 5 /* times */, topology.ProbationTime/2)
	f.wantOnProbation()
	f.crash(1, 1 /* times */, time.Second)
	f.wantOnProbation(1)
	staleEnd := topology.EndProbation{Node: 1, Number: f.state.Failures[0].Number}
	f.crash(1, 1 /* times */, topology.ProbationTime-time.Second)
	f.mustOrder(staleEnd)
	f.advance(topology.ProbationTime - time.Second)
	f.wantOnProbation(1)

	f.advance(time.Second)
	f.wantOnProbation()

	f.crash(1, 3 /* times */, time.Second)
	f.mustOrder(topology.Prefer{Group: 2, Node: 1})
	f.wantOnProbation()
	f.crash(1, 1 /* times */, time.Second)
	f.advance(-10 * time.Hour) // The clocks were ahead.
	f.wantOnProbation(1)
	f.advance(topology.ProbationTime)
	f.wantOnProbation()
}

func TestProbationIgnoresOldAndRepeatedReports(t *testing.T) {
	f := probationFleet(t, 3 /* nodes */)
	for _, id := range []raft.NodeID{1, 1, 1, 99} {
		f.mustOrder(topology.ReportFailures{Node: id, Failures: []topology.Failure{{Number: 1, Age: topology.ProbationTime}, {Number: 2}, {Number: 3}, {Number: 3}}})
	}
	f.wantOnProbation()
}

func TestProbationMovesLeadersButNoData(t *testing.T) {
	f := probationFleet(t, 4 /* nodes */)
	failingNode := f.leader(raft.ConfigGroup)
	f.crash(failingNode, 3 /* times */, time.Second)
	if copies := f.settleAndCountCopies(); copies > 0 || f.leadsAny(failingNode) {
		t.Errorf("the data was copied %.2f times, and the leaders are %v", copies, f.leaders)
	}
	const wantReason = "on probation until 1970-01-02T00:15:03Z: it has failed 3 times since 1970-01-02T00:00:01Z, most recently with a crash"
	x, err := ExplainNode(f.state, f.plannerInput(), failingNode)
	if err != nil {
		t.Fatal(err)
	}
	for _, lines := range [][]string{x.Facts, f.notes.AllWarnings(), {x.Events[len(x.Events)-1].Reason}} {
		if !strings.Contains(strings.Join(lines, "\n"), wantReason) {
			t.Errorf("%q lacks %q", lines, wantReason)
		}
	}
	f.advance(topology.ProbationTime)
	f.settle()
	if !f.leadsAny(failingNode) {
		t.Error("the node leads nothing after its probation")
	}
}

func TestProbationMakesANodeTheLastChoice(t *testing.T) {
	f := probationFleet(t, 4 /* nodes */)
	f.join(machine{"b", 2, 100 * gb})
	f.crash(5, 3 /* times */, time.Second)
	f.settle()
	f.silence(topology.ReplaceAfterDefault, isNode(4))
	f.settle()
	if topology.ReplicasAt(f.state, 5) > 0 || topology.HoldsData(f.state, 4) {
		t.Fatalf("three good nodes should have all replicas: %+v", f.state.Groups)
	}
	f.crash(5, 1 /* times */, topology.ReplaceAfterDefault)
	f.silence(topology.ReplaceAfterDefault, isNode(3))
	f.settle()
	if topology.HoldsData(f.state, 3) {
		t.Error("the groups stay short of a replica, although the node on probation could take it")
	}
}

// A node that keeps crashing loses its replicas after replace-after, although it runs between the crashes. With only
// three nodes, no other node can take them.
func TestProbationOutlastsShortUptimes(t *testing.T) {
	for nodes, replaced := range map[int]bool{3: false, 4: true, 5: true} {
		f := probationFleet(t, nodes)
		f.crash(1, 10 /* times */, topology.ReplaceAfterDefault/10)
		if f.settleAndCountCopies() > 0 {
			t.Errorf("%d nodes: data is copied before replace-after", nodes)
		}
		f.crash(1, 1 /* times */, topology.ReplaceAfterDefault/10)
		f.settle()
		if topology.HoldsData(f.state, 1) == replaced || len(f.notes.AllWarnings()) != 1 {
			t.Errorf("%d nodes: the node has %d replicas, and the warnings are %q", nodes, topology.ReplicasAt(f.state, 1), f.notes.AllWarnings())
		}
	}
}

// If a node on probation goes down after only a short uptime, the time since its first failure counts toward
// replace-after. After a longer uptime, it may be silent for the full time.
func TestProbationShortensTheNextAbsence(t *testing.T) {
	for uptime, allowed := range map[time.Duration]time.Duration{10 * time.Second: topology.ReplaceAfterDefault - 130*time.Second,
		topology.ShortUptime: topology.ReplaceAfterDefault} {
		f := probationFleet(t, 4 /* nodes */)
		f.crash(1, 3 /* times */, time.Minute)
		f.advance(uptime + topology.DownAfter)
		f.silence(allowed-time.Second, isNode(1))
		f.settle()
		if a := f.state.Absences()[0]; a.ReplacedAt-a.Since != allowed.Milliseconds() {
			t.Errorf("after an uptime of %v: %+v, want a replacement after %v", uptime, a, allowed)
		}
		f.silence(allowed, isNode(1))
		f.settle()
		if topology.HoldsData(f.state, 1) {
			t.Errorf("after an uptime of %v, the replicas are not replaced within %v", uptime, allowed)
		}
	}
}

func TestNoProbationIfAllNodesCrash(t *testing.T) {
	f := probationFleet(t, 5 /* nodes */)
	for range 10 {
		for _, n := range f.state.Nodes {
			f.crash(n.ID, 1 /* times */, 10*time.Second)
			f.wantOnProbation()
		}
	}
	f.advance(topology.ProbationTime)
	f.crash(1, 3 /* times */, 0)
	f.crash(2, 3 /* times */, 0)
	f.wantOnProbation(1, 2)
	f.crash(3, 3 /* times */, 0)
	f.wantOnProbation()
}

// Whichever nodes crash, die or are drained, planning converges, and the plans can be replayed and explained. Each
// group then has three live voters, and a node on probation leads only if no other member can.
func TestProbationInAnyHistory(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		nodes := rapid.IntRange(4, 7).Draw(rt, "nodes")
		f := probationFleet(t, nodes)
		for range 10 {
			id := raft.NodeID(rapid.IntRange(1, nodes).Draw(rt, "node"))
			switch event := rapid.IntRange(0, 5).Draw(rt, "event"); event {
			case 3:
				f.advance(topology.ProbationTime / 2)
			case 4, 5:
				for _, n := range f.state.Nodes {
					f.silence(0, isNode(n.ID))
					if n.Drain {
						f.mustOrder(topology.DrainNode{Node: n.ID, Back: true})
					}
				}
				f.settle()
				if event == 4 {
					f.silence(topology.ReplaceAfterDefault, isNode(id))
				} else {
					f.mustOrder(topology.DrainNode{Node: id})
				}
			default:
				f.crash(id, 3 /* times */, time.Duration(event)*topology.ReplaceAfterDefault/4)
			}
			if rapid.Bool().Draw(rt, "the next event comes before the plan is carried out") {
				f.step()
				continue
			}
			f.settle()
			p := newPlanner(f.state, f.plannerInput())
			for _, g := range f.state.Groups {
				for _, m := range g.Members {
					isIncomplete := g.ID != raft.ConfigGroup && (len(g.Members) != 3 || !p.isLive(m.Node))
					if m.Learner || isIncomplete {
						rt.Fatalf("group %d has the members %s, want only voters, and three live ones in a data group", g.ID, topology.MembersText(g.Members))
					}
					if !p.isTrusted(f.leader(g.ID)) && p.isTrusted(m.Node) && p.isLive(m.Node) {
						rt.Fatalf("node %d leads group %d, although node %d could", f.leader(g.ID), g.ID, m.Node)
					}
				}
			}
		}
		if _, err := CheckExplained(f.state, f.plannerInput(), f.state.LastDecision-2); err != nil {
			rt.Fatal(err)
		}
	})
}

// Nodes die one after the other, and nobody removes them. The data of each is still replaced, because the earlier
// failures do not count toward tooManyDown. With five nodes, the dead ones keep their replicas of the config group.
func TestRepairedFailuresDoNotAddUp(t *testing.T) {
	for _, nodes := range []int{5, 9} {
		f := newFleet(t, topology.Init{Shards: 64, Replicas: 3, Groups: 6}, gb, machines(nodes, "a", 2 /* cores */, 100*gb))
		for dead := raft.NodeID(nodes); dead > 3; dead-- {
			f.silence(topology.ReplaceAfterDefault, func(n topology.Node) bool { return n.ID == dead })
			f.settle()
			if topology.HoldsData(f.state, dead) {
				t.Fatalf("the replicas of node %d of %d are not replaced", dead, nodes)
			}
		}
	}
}
