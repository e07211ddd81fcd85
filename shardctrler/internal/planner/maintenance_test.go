package planner

import (
	"math"
	"math/rand/v2"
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

func maintenanceFleet(t testing.TB, nodes int, zones string) *fleet {
	f := newFleet(t, topologytest.AutoGroups(64), gb, machines(nodes, zones, 2 /* cores */, 100*gb))
	f.advance(24 * time.Hour)
	return f
}

func maintain(id raft.NodeID) topology.MaintainNode {
	return topology.MaintainNode{Node: id, For: 2 * time.Hour}
}

func wantErrorWith(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got the error %v, want %q", err, text)
	}
}

func TestMaintenanceMovesLeadersButNoData(t *testing.T) {
	for nodes := 3; nodes <= 12; nodes++ {
		f := maintenanceFleet(t, nodes, "abc"[:1+nodes%2*2])
		id, groups := f.leader(raft.ConfigGroup), f.state.Groups
		f.mustOrder(maintain(id))
		for _, silence := range []time.Duration{0, time.Hour, 0} {
			f.silence(silence, isNode(id))
			f.settle()
			if f.leadsAny(id) || !CampaignsLast(f.state, id) || slices.ContainsFunc(f.state.Groups, func(g topology.Group) bool { return topology.FirstToAsk(f.state, g) == id }) {
				t.Errorf("%d nodes: node %d leads, campaigns early or is asked first: %v", nodes, id, f.leaders)
			}
			if outlook := LookAhead(f.state, f.observe()); outlook.IsBalanced() || outlook.Obstacles[0].Cause != "maintenance" {
				t.Errorf("%d nodes: the obstacles are %v, want the maintenance", nodes, outlook.Obstacles)
			}
		}
		f.mustOrder(topology.MaintainNode{Node: id, End: true})
		if copies := f.settleAndCountCopies(); copies > 0 || !f.leadsAny(id) || !reflect.DeepEqual(groups, f.state.Groups) {
			t.Errorf("%d nodes: the data was copied %.2f times, and the groups went from %v to %v", nodes, copies, groups, f.state.Groups)
		}
	}
}

func TestMaintenanceRefusals(t *testing.T) {
	wantErrorWith(t, maintenanceFleet(t, 1, "a").order(maintain(1)), "fewer than 3")
	f := maintenanceFleet(t, 3, "a")
	for _, length := range []time.Duration{0, -time.Hour, time.Millisecond, 169 * time.Hour, math.MaxInt64} {
		wantErrorWith(t, f.order(topology.MaintainNode{Node: 1, For: length}), "want 1s to 168h")
	}
	wantErrorWith(t, f.order(topology.MaintainNode{Node: 1, For: time.Hour, End: true}), "no duration")
	wantErrorWith(t, f.order(maintain(9)), "no node 9")
	o := f.observe()
	other := &o.Groups[0].Members[1]
	other.Lag = 5000
	wantErrorWith(t, maintain(1).Check(f.state, o), "has not caught up")
	other.Damaged = true
	wantErrorWith(t, maintain(1).Check(f.state, o), "has damaged data")

	wantErrorWith(t, f.apply(maintain(1), maintain(2)), "because node 1 is in maintenance until 1970-01-02T02:00:00Z")
	wantErrorWith(t, f.order(topology.Prefer{Group: 2, Node: 1}), "in maintenance")
	wantErrorWith(t, f.order(topology.AddGroups{Groups: []topology.NewGroup{{Nodes: []raft.NodeID{1, 2, 3}}}}), "in maintenance")
	f.join(machines(1, "a", 2, 100*gb)...)
	f.mustOrder(maintain(4))
	wantErrorWith(t, f.order(topology.MoveReplica{Group: 2, From: 2, To: 4}), "in maintenance")

	f.silence(time.Minute, isNode(3))
	f.settle()
	wantErrorWith(t, f.order(maintain(1)), "node 3 is down")
	f.silence(time.Minute, isNode(1))
	f.settle()
	f.mustOrder(maintain(1))
}

// Either the order or the change of members is refused, whichever comes second.
func TestMaintenanceRacesWithAChangeOfMembers(t *testing.T) {
	f := maintenanceFleet(t, 5, "a")
	g, before := f.state.Groups[0], f.state
	shrink := topology.Commit{Operations: []topology.Operation{{Body: topology.ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: g.Members[:2]}}}}
	wantErrorWith(t, f.apply(shrink, maintain(1)), "no majority")
	_, answers := topology.Apply(before, f.index, before.Time, []topology.Command{maintain(1), shrink})
	wantErrorWith(t, answers[1].(topology.Committed).Refused[0], "no majority")
}

func TestMaintenanceEndsWhileTheNodeIsDown(t *testing.T) {
	f := maintenanceFleet(t, 4, "a")
	f.mustOrder(maintain(1))
	f.silence(time.Hour, isNode(1))
	f.advance(-10 * time.Hour) // The clocks were ahead.
	end := f.state.Time + (2 * time.Hour).Milliseconds()
	f.mustOrder(topology.ExpireHolds{Now: end - 1})
	if copies := f.settleAndCountCopies(); copies > 0 || f.state.NextExpiry() != end || f.state.Absences()[0].ReplacedAt != end {
		t.Fatalf("got %.2f copies, the expiry %d and %+v; want nothing before %d", copies, f.state.NextExpiry(), f.state.Absences(), end)
	}
	if forecast, err := Predict(t.Context().Err, f.state, f.observe(), WhatIf{Lose: []raft.NodeID{1}}); err != nil || forecast.Copied == 0 {
		t.Errorf("the forecast of its loss copies nothing: %v", err)
	}
	before := f.state
	for _, c := range []topology.Command{topology.RemoveNode{Node: 1}, topology.ExpireHolds{Now: end}} {
		f.state = before
		if f.mustOrder(c); f.state.NextExpiry() != 0 {
			t.Errorf("the maintenance outlasts %+v", c)
		}
	}
	if f.settle(); topology.ReplicasAt(f.state, 1) > 0 {
		t.Error("the node was not replaced")
	}
}

// Two of five nodes are more than a third.
func TestMaintenanceDelaysNoOtherRepair(t *testing.T) {
	f := maintenanceFleet(t, 5, "a")
	replicas := topology.ReplicasAt(f.state, 1)
	f.mustOrder(maintain(1))
	// After OutageWait, node 2 would be replaced even if too many nodes were down.
	f.silence(f.state.Policy.OutageWait()/2, func(n topology.Node) bool { return n.ID <= 2 })
	if f.settleAndCountCopies() == 0 || topology.ReplicasAt(f.state, 1) != replicas {
		t.Errorf("the groups are %v; want node 2 replaced, but not node 1", f.state.Groups)
	}
}

func TestMaintenanceOfTheOnlyTargetDelaysADrain(t *testing.T) {
	f := maintenanceFleet(t, 3, "a")
	f.join(machines(1, "a", 2, 100*gb)...)
	f.mustOrder(topology.DrainNode{Node: 1})
	f.step() // Node 4 gets learners.
	f.mustOrder(maintain(4))
	f.settle()
	if queue := Queue(f.state, f.observe()); topology.ReplicasAt(f.state, 4) > 0 || len(f.state.Groups[0].Members) != 3 || queue[0].Wait != WaitsForMaintenance {
		t.Errorf("got the groups %v and the queue %v; want all replicas to wait where they were", f.state.Groups, queue)
	}
	f.mustOrder(topology.MaintainNode{Node: 4, End: true})
	f.mustOrder(maintain(1))
	if f.settle(); topology.ReplicasAt(f.state, 1) > 0 {
		t.Error("a node in maintenance is not drained")
	}
}

// A config group of three would keep its size anyway, because of ConfigReplicasMin.
func TestAConfigGroupOfFiveWaitsForATargetInMaintenance(t *testing.T) {
	f := maintenanceFleet(t, 5, "a")
	if members := f.state.Groups[0].Members; len(members) != 5 {
		t.Fatalf("the config group begins with %v, want 5 members", members)
	}
	f.join(machines(1, "a", 2, 100*gb)...)
	f.mustOrder(maintain(6))
	f.mustOrder(topology.DrainNode{Node: 1})
	f.settle()
	if g := f.state.Groups[0]; len(g.Members) != 5 || !g.HasMember(1) {
		t.Errorf("the config group has %v, want its 5 members to wait where they were", g.Members)
	}
}

func TestMaintenanceSuspendsProbation(t *testing.T) {
	f := maintenanceFleet(t, 4, "a")
	f.mustOrder(maintain(1))
	report := topology.ReportFailures{Node: 1, Failures: []topology.Failure{{Number: 1, Severe: true}}}
	for _, c := range []topology.Command{report, topology.ReportAbsence{Node: 1}, topology.ReportAbsence{Node: 1},
		topology.ReportAbsence{Node: 1}, topology.MaintainNode{Node: 1, End: true}, report} {
		f.mustOrder(c)
		f.wantOnProbation()
	}
	f.crash(1, 10 /* times */, time.Minute)
	f.mustOrder(maintain(1))
	if f.settleAndCountCopies() > 0 {
		t.Error("a node in maintenance was replaced for its earlier failures")
	}
}

func TestMaintenanceAllowsARecovery(t *testing.T) {
	f := maintenanceFleet(t, 9, "a")
	g := f.state.Groups[1]
	last := g.Members[0]
	f.mustOrder(maintain(last.Node))
	f.silence(time.Hour, func(n topology.Node) bool { return g.HasMember(n.ID) && n.ID != last.Node })
	f.settle()
	f.mustOrder(topology.RecoverGroup{Group: g.ID, Node: last.Node, Replica: last.Replica})
	f.settle()
	if g, _ = f.state.Group(g.ID); len(g.Members) != 3 || f.leader(g.ID) == last.Node || f.leader(g.ID) == 0 {
		t.Errorf("the group has %v and the leader %d", g.Members, f.leader(g.ID))
	}
}

func TestMaintenanceInAnyHistory(t *testing.T) { maintenanceInHistories(t, 30) }

// maintenanceInHistories mixes maintenance with failures and other orders, which may overtake a plan. No group may ever
// need a node in maintenance, all decisions must replay, and planning must converge.
func maintenanceInHistories(t *testing.T, seeds uint64) {
	for seed := range seeds {
		random := rand.New(rand.NewPCG(seed, 0))
		f := maintenanceFleet(t, 3+random.IntN(6), "abc"[:1+random.IntN(3)])
		for range 40 {
			o := f.plannerInput()
			plan := topology.CommitPlan(f.state, o, Plan(f.state, o))
			commands := []topology.Command{plan, drawOrderBesideMaintenance(f, random)}
			if random.IntN(2) == 0 {
				slices.Reverse(commands)
			}
			_ = f.apply(commands...) // Many random orders are refused.
			if err := f.carryOut(); err != nil {
				t.Fatal(err)
			}
			checkMaintenanceIsMinority(f, seed)
		}
		f.silence(0, func(n topology.Node) bool { return n.State != shardmap.NodeRemoved })
		f.settle()
		checkMaintenanceIsMinority(f, seed)
		for _, d := range f.state.Decisions {
			if difference, err := Replay(&d); difference != "" || err != nil {
				t.Fatalf("seed %d: the replay of decision %d differs: %s, %v", seed, d.ID, difference, err)
			}
		}
	}
}

func drawOrderBesideMaintenance(f *fleet, random *rand.Rand) topology.Command {
	node := func() raft.NodeID { return 1 + raft.NodeID(random.IntN(len(f.state.Nodes))) }
	switch random.IntN(12) {
	case 0, 1:
		return topology.MaintainNode{Node: node(), End: true}
	case 2, 3:
		return topology.DrainNode{Node: node(), Back: random.IntN(2) == 0}
	case 4:
		return topology.Set{Name: topology.SettingReplicas, Number: 1 + random.Uint64N(5)}
	case 5:
		g := f.state.Groups[random.IntN(len(f.state.Groups))]
		return topology.MoveReplica{Group: g.ID, From: g.Members[0].Node, To: node()}
	case 6:
		return topology.RemoveNode{Node: node()}
	case 7:
		f.silence(time.Duration(random.IntN(2))*time.Hour, isNode(node()))
	case 8:
		f.join(machines(1, "a", 2, 100*gb)...)
	}
	return maintain(node())
}

func checkMaintenanceIsMinority(f *fleet, seed uint64) {
	for _, g := range f.state.Groups {
		voters := topology.Without(g.Members, func(m shardmap.Member) bool { return m.Learner })
		if 2*len(topology.Without(voters, f.state.Maintenances.HasMember)) <= len(voters) {
			f.t.Fatalf("seed %d: group %d has %s, and %v are in maintenance", seed, g.ID, topology.MembersText(g.Members), f.state.Maintenances)
		}
	}
}

func TestMaintenanceDelaysNoRepairOfAnUnfitNode(t *testing.T) {
	f := maintenanceFleet(t, 4, "a")
	f.mustOrder(maintain(1))
	f.crash(2, 10 /* times */, time.Minute)
	f.settle()
	if slices.ContainsFunc(f.state.DataGroups(), func(g topology.Group) bool { return g.HasMember(1) && g.HasMember(2) }) {
		t.Errorf("a group still relies on nodes 1 and 2: %v", f.state.Groups)
	}
}

func TestMaintenanceCostsAShrinkingGroupNoZone(t *testing.T) {
	f := maintenanceFleet(t, 5, "abc")
	f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 5})
	f.settle()
	f.mustOrder(maintain(3)) // the only node of its zone
	f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 3})
	f.settle()
	if slices.ContainsFunc(f.state.DataGroups(), func(g topology.Group) bool { return len(g.Members) != 3 || !g.HasMember(3) }) {
		t.Errorf("the groups are %v, want three replicas, with one on node 3", f.state.Groups)
	}
}

func TestMaintenanceNeedsCurrentReports(t *testing.T) {
	for _, isLearner := range []bool{false, true} {
		f := maintenanceFleet(t, 3, "a")
		f.join(machines(1, "a", 2, 100*gb)...)
		member := &f.state.Groups[1].Members[0]
		member.Learner = isLearner
		unreported, joint, ahead := f.observe(), f.observe(), f.observe()
		unreported.Groups = slices.Delete(unreported.Groups, 1, 2)
		joint.Groups[1].Joint = true
		ahead.Groups[1].Epoch++
		for _, o := range []topology.Observed{unreported, joint, ahead} {
			wantErrorWith(t, maintain(member.Node).Check(f.state, o), "try again")
			if err := maintain(4).Check(f.state, o); err != nil {
				t.Errorf("a node outside the group is refused: %v", err)
			}
		}
	}
}

func TestMaintenanceChoosesGoodStandInsWithSlots(t *testing.T) {
	initCmd := topology.Init{Shards: 64, Replicas: 3, Groups: 12, Hash: shardmap.Slots}
	for _, c := range []struct {
		then topology.Command
		want [3]int
	}{
		{maintain(1), [3]int{0, 6, 6}},
		{topology.Set{Name: topology.SettingLeaderZone, Text: "c"}, [3]int{0, 0, 12}},
		{topology.ReportFailures{Node: 2, Failures: []topology.Failure{{Number: 1, Severe: true}}}, [3]int{0, 0, 12}},
	} {
		f := newFleet(t, initCmd, gb, machines(3, "abc", 2 /* cores */, 100*gb))
		f.advance(24 * time.Hour)
		f.mustOrder(maintain(1))
		f.mustOrder(c.then)
		f.settle()
		var led, named [3]int
		for _, g := range f.state.DataGroups() {
			led[f.leader(g.ID)-1]++
			named[topology.FirstToAsk(f.state, g)-1]++
		}
		if led != c.want || named != c.want {
			t.Errorf("after %+v, the nodes lead %v groups and the map says %v, want %v", c.then, led, named, c.want)
		}
	}
}
