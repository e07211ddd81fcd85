package planner

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// drawCandidates draws nodes in zones, sorted by ID.
func drawCandidates(t *rapid.T, nodesMin int) []CandidateNode {
	zones := rapid.IntRange(1, 4).Draw(t, "zones")
	var candidates []CandidateNode
	for i := range rapid.IntRange(nodesMin, 12).Draw(t, "nodes") {
		candidates = append(candidates, CandidateNode{ID: raft.NodeID(i + 1), Zone: fmt.Sprint("z", rapid.IntRange(1, zones).Draw(t, "zone"))})
	}
	return candidates
}

// newTestPlanner returns the planner of a cluster without groups.
func newTestPlanner(candidates []CandidateNode, replicas int) *planner {
	s := &topology.State{Policy: topology.Policy{Replicas: uint64(replicas)}}
	for _, candidate := range candidates {
		s.Nodes = append(s.Nodes, topology.Node{ID: candidate.ID, Registration: topology.Registration{Zone: candidate.Zone}})
	}
	return newPlanner(s, topologytest.AllUp(s))
}

// balancedLeaders balances the leaders among equal nodes.
func balancedLeaders(groups [][]raft.NodeID, leaders []raft.NodeID) []raft.NodeID {
	balancer := newLeaderBalancer(func(raft.NodeID) float64 { return 1 })
	for i, nodes := range groups {
		balancer.add(nodes, leaders[i])
	}
	balancer.assignLeaderless()
	balancer.balance()
	return balancer.leaders
}

func TestGroupsArePlacedWell(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		replicas := rapid.IntRange(1, 5).Draw(t, "replicas")
		candidates := drawCandidates(t, replicas)
		n := rapid.IntRange(1, 40).Draw(t, "groups")
		groups := newTestPlanner(candidates, replicas).placeGroups(n)
		if again := newTestPlanner(candidates, replicas).placeGroups(n); !reflect.DeepEqual(groups, again) {
			t.Fatal("the same input gave two different results")
		}
		zone := make(map[raft.NodeID]string)
		perZone := make(map[string]int)
		for _, s := range candidates {
			zone[s.ID] = s.Zone
			perZone[s.Zone]++
		}
		replicaCounts := make(map[raft.NodeID]int)
		members := make([][]raft.NodeID, len(groups))
		leaders := make([]raft.NodeID, len(groups))
		for i, g := range groups {
			checkGroup(t, g, replicas, zone, perZone)
			for _, node := range g.Nodes {
				replicaCounts[node]++
			}
			members[i], leaders[i] = g.Nodes, g.Preferred
		}
		for z := range perZone {
			least, most := 1<<30, 0
			for _, s := range candidates {
				if s.Zone == z {
					least, most = min(least, replicaCounts[s.ID]), max(most, replicaCounts[s.ID])
				}
			}
			if most-least > 1 {
				t.Fatalf("in zone %s nodes have from %d to %d replicas", z, least, most)
			}
		}
		checkLeaders(t, members, leaders)
		if replicas == len(candidates) {
			led := make(map[raft.NodeID]int)
			for _, l := range leaders {
				led[l]++
			}
			for _, s := range candidates {
				if c := led[s.ID]; c != n/len(candidates) && c != n/len(candidates)+1 {
					t.Fatalf("node %d leads %d of %d groups on %d nodes", s.ID, c, n, len(candidates))
				}
			}
		}
	})
}

// checkGroup checks that a group is on distinct nodes, and that no zone has more of its replicas than necessary.
func checkGroup(t *rapid.T, g topology.NewGroup, replicas int, zone map[raft.NodeID]string, perZone map[string]int) {
	seen := make(map[raft.NodeID]bool)
	inZone := make(map[string]int)
	for _, n := range g.Nodes {
		if seen[n] || zone[n] == "" {
			t.Fatalf("a group is placed on the nodes %v, want known and distinct nodes", g.Nodes)
		}
		seen[n] = true
		inZone[zone[n]]++
	}
	if len(seen) != replicas || !seen[g.Preferred] {
		t.Fatalf("got the group %+v, want %d replicas, including the preferred leader", g, replicas)
	}
	for a := range perZone {
		for b := range perZone {
			if inZone[a] > inZone[b]+1 && inZone[b] < perZone[b] {
				t.Fatalf("%d replicas in zone %s, %d in %s, which has %d nodes", inZone[a], a, inZone[b], b, perZone[b])
			}
		}
	}
}

// checkLeaders checks that no chain of leader transfers can pass a leadership to a node that leads two groups fewer.
// It computes reachability by a fixed-point iteration, which is independent of the search under test.
func checkLeaders(t *rapid.T, groups [][]raft.NodeID, leaders []raft.NodeID) {
	led := make(map[raft.NodeID]int)
	for i, nodes := range groups {
		if !slices.Contains(nodes, leaders[i]) {
			t.Fatalf("group %d on the nodes %v is led by node %d, which is not among them", i, nodes, leaders[i])
		}
		led[leaders[i]]++
	}
	for from := range led {
		reachable := map[raft.NodeID]bool{from: true}
		for grown := true; grown; {
			grown = false
			for i, nodes := range groups {
				for _, n := range nodes {
					if reachable[leaders[i]] && !reachable[n] {
						reachable[n], grown = true, true
					}
				}
			}
		}
		for to := range reachable {
			if led[to]+2 <= led[from] {
				t.Fatalf("node %d leads %d, and %d could lead more than %d: %v of %v", from, led[from], to, led[to], leaders, groups)
			}
		}
	}
}

func TestLeadersStayIfTheyCan(t *testing.T) {
	groups := [][]raft.NodeID{{1, 2, 3}, {1, 2, 3}, {1, 2, 3}}
	even := []raft.NodeID{3, 1, 2}
	if got := balancedLeaders(groups, even); !slices.Equal(got, even) {
		t.Errorf("the balanced leaders %v became %v, want no change", even, got)
	}
	if got := balancedLeaders(groups, []raft.NodeID{3, 1, 9}); got[0] != 3 || got[1] != 1 || got[2] != 2 {
		t.Errorf("after the leader of the third group has left, the leaders are %v, want [3 1 2]", got)
	}
}

// A new membership needs a majority of members that have caught up. A node that has just died, or that a new leader
// of the config group has not heard from yet, does not count.
func TestANewMembershipNeedsACaughtUpMajority(t *testing.T) {
	state := &topology.State{Nodes: []topology.Node{{ID: 1}, {ID: 2}, {ID: 3}}}
	plansChange := func(g raft.GroupID, lags ...int64) bool {
		p := newPlanner(state, topology.Observed{})
		var voters []topology.ObservedMember
		for i, lag := range lags {
			node := raft.NodeID(i + 1)
			p.observed.Nodes = append(p.observed.Nodes, topology.ObservedNode{ID: node, Alive: true})
			voters = append(voters, topology.ObservedMember{Lag: lag, Member: shardmap.Member{Replica: raft.ReplicaID(i + 1), Node: node}})
		}
		p.replaceVoters(topology.Group{ID: g}, topology.ObservedGroup{ID: g, Hold: true}, voters, nil, "why")
		return p.pendingChanges == 1
	}
	for _, x := range []struct {
		group raft.GroupID
		// lags holds the lag of each new voter in entries, or -1 if it is unknown.
		lags []int64
		// changes is true if the membership change is planned.
		changes bool
	}{
		{raft.ConfigGroup, []int64{0, 0}, true},
		// The member lacks the entry that led to this change.
		{raft.ConfigGroup, []int64{0, 1}, false},
		{raft.ConfigGroup, []int64{0, -1}, false},
		{raft.ConfigGroup, []int64{0, 0, 7}, true},
		{raft.ConfigGroup, []int64{0, 5, 7}, false},
		// A data group is being written to, so a small lag is normal.
		{2, []int64{0, 1}, true},
		{2, []int64{0, LearnerLagMax + 1}, false},
		{2, []int64{0, 1, -1}, true},
	} {
		if got := plansChange(x.group, x.lags...); got != x.changes {
			t.Errorf("group %d with the lags %v: got changes = %t", x.group, x.lags, got)
		}
	}
}

func TestConfigGroupGrowsLearnersFirst(t *testing.T) {
	r := topologytest.NewServingCluster()
	r.Apply(topologytest.InitCommand(16 /* shards */, 3 /* replicas */, 2 /* groups */))
	for _, name := range []string{"b", "c"} {
		r.Apply(topology.Register{Registration: topologytest.RegistrationOf(name)})
	}
	plannedChange := func(o topology.Observed) (topology.ChangeMembership, bool) {
		for _, op := range Plan(r.State, o) {
			if c, ok := op.Body.(topology.ChangeMembership); ok {
				return c, true
			}
		}
		return topology.ChangeMembership{}, false
	}
	first, ok := plannedChange(topologytest.AllUp(r.State))
	if !ok || len(first.Members) != 3 || first.Members[0].Learner || !first.Members[1].Learner || !first.Members[2].Learner {
		t.Fatalf("the first change is %+v, want two new learners", first)
	}
	r.Apply(topology.Commit{Operations: []topology.Operation{{Body: first}}})
	pending := r.State.Operations[0].Body.(topology.ChangeMembership)
	r.Apply(topology.Observe{Group: 1, Epoch: 2, Members: pending.Members})

	withConfigGroup := func(modify func(*topology.ObservedGroup)) topology.Observed {
		o := topologytest.AllUp(r.State)
		modify(&o.Groups[0])
		return o
	}
	for name, o := range map[string]topology.Observed{
		"a learner lags":         withConfigGroup(func(g *topology.ObservedGroup) { g.Members[2].Lag = LearnerLagMax + 1 }),
		"a learner is not heard": withConfigGroup(func(g *topology.ObservedGroup) { g.Members[1].Lag = -1 }),
		"a change is half done":  withConfigGroup(func(g *topology.ObservedGroup) { g.Joint = true }),
		"the epoch differs":      withConfigGroup(func(g *topology.ObservedGroup) { g.Epoch++ }),
	} {
		if c, ok := plannedChange(o); ok {
			t.Errorf("%s: got %+v, want no operation", name, c)
		}
	}
	second, ok := plannedChange(topologytest.AllUp(r.State))
	if !ok || second.Epoch != 2 || len(second.Members) != 3 || slices.ContainsFunc(second.Members, func(m shardmap.Member) bool { return m.Learner }) {
		t.Fatalf("the second change is %+v, want three voters, planned for epoch 2", second)
	}
	// A learner whose node goes down is replaced by another.
	r.Apply(topology.Register{Registration: topologytest.RegistrationOf("d")})
	o := topologytest.AllUp(r.State)
	o.Nodes[2] = topology.ObservedNode{ID: 3, Silent: 2 * topology.DownAfter}
	third, ok := plannedChange(o)
	if !ok || slices.ContainsFunc(third.Members, func(m shardmap.Member) bool { return m.Node == 3 }) ||
		!slices.ContainsFunc(third.Members, func(m shardmap.Member) bool { return m.Node == 4 && m.Learner && m.Replica == 0 }) {
		t.Fatalf("the third change is %+v, want the learner on node 3 replaced by a new one on node 4", third)
	}
}

func TestLeadersAreTransferredWhenSafe(t *testing.T) {
	r := topologytest.NewServingCluster()
	for _, c := range topologytest.BringUpCommands(t, Plan) {
		r.Apply(c)
	}
	g := r.State.Groups[1]
	other := g.Members[0].Node
	if other == g.Preferred {
		other = g.Members[1].Node
	}
	observe := func(change func(*topology.Observed, *topology.ObservedGroup)) topology.Observed {
		o := topologytest.AllUp(r.State)
		o.Groups[1].Leader = other
		change(&o, &o.Groups[1])
		return o
	}
	planned := Plan(r.State, observe(func(*topology.Observed, *topology.ObservedGroup) {}))
	if len(planned) != 1 || planned[0].Body != (topology.TransferLeader{Group: g.ID, Epoch: g.Epoch, To: g.Preferred}) {
		t.Fatalf("the plan is %+v, want one transfer to the preferred leader", planned)
	}
	for name, o := range map[string]topology.Observed{
		"it leads already": observe(func(_ *topology.Observed, s *topology.ObservedGroup) { s.Leader = g.Preferred }),
		"no leader":        observe(func(_ *topology.Observed, s *topology.ObservedGroup) { s.Leader = 0 }),
		"held":             observe(func(_ *topology.Observed, s *topology.ObservedGroup) { s.Hold = true }),
		"joint":            observe(func(_ *topology.Observed, s *topology.ObservedGroup) { s.Joint = true }),
		"lagging": observe(func(_ *topology.Observed, s *topology.ObservedGroup) {
			for i := range s.Members {
				s.Members[i].Lag = transferLagMax + 1
			}
		}),
		"not ready": observe(func(o *topology.Observed, _ *topology.ObservedGroup) {
			for i := range o.Nodes {
				o.Nodes[i].Ready = false
			}
		}),
		"not heard of": observe(func(o *topology.Observed, _ *topology.ObservedGroup) {
			for i := range o.Nodes {
				if o.Nodes[i].ID == g.Preferred {
					o.Nodes[i] = topology.ObservedNode{ID: g.Preferred, Silent: time.Second}
				}
			}
		}),
	} {
		if planned := Plan(r.State, o); len(planned) != 0 {
			t.Errorf("%s: got %+v, want no operation", name, planned)
		}
	}
}

func TestPlanIsBounded(t *testing.T) {
	r := topologytest.NewServingCluster()
	r.Apply(topologytest.InitCommand(1024 /* shards */, 1 /* replicas */, 1000 /* groups */))
	r.Apply(topology.Commit{Operations: Plan(r.State, topologytest.AllUp(r.State))})
	planned := Plan(r.State, topologytest.AllUp(r.State))
	if len(planned) != birthsMax {
		t.Fatalf("the plan has %d Birth operations, want birthsMax", len(planned))
	}
	r.Apply(topology.Commit{Operations: planned})
	if again := Plan(r.State, topologytest.AllUp(r.State)); len(again) != 0 {
		t.Fatalf("with birthsMax operations pending, the plan has %d more, want none", len(again))
	}
	r.Apply(topology.Finish{Operation: r.State.Operations[0].ID, Done: true})
	if again := Plan(r.State, topologytest.AllUp(r.State)); len(again) != 1 {
		t.Fatalf("after one Birth was done, the plan has %d operations, want 1", len(again))
	}
}

// A membership change takes effect after it was abandoned, so the learner's node may have deleted the replica
// permanently. The learner is dropped at once.
func TestAChangeThatGoesThroughAfterAll(t *testing.T) {
	r := afterBringUp(t)
	r.MustApply(t, topology.Register{Registration: topologytest.RegistrationOf("another")})
	g, _ := r.State.Group(2)
	node := r.State.LastNode
	members := append(slices.Clone(g.Members), shardmap.Member{Node: node, Learner: true})
	if refused := r.MustApply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.ChangeMembership{Group: 2,
		Epoch: g.Epoch, Members: members}}}}).(topology.Committed).Refused[0]; refused != nil {
		t.Fatalf("adding a learner was refused: %v", refused)
	}
	o, _ := r.State.PendingFor(2)
	lateObserve := topology.Observe{Group: 2, Epoch: g.Epoch + 1, Members: o.Body.(topology.ChangeMembership).Members}
	r.MustApply(t, topology.Finish{Operation: o.ID, Detail: "given up"})
	r.MustApply(t, lateObserve)
	learner := lateObserve.Members[len(lateObserve.Members)-1].Replica
	if g, _ = r.State.Group(2); !isGone(g, learner) || isGone(g, g.Members[0].Replica) {
		t.Fatalf("the group is %+v, want only the learner marked as Gone", g)
	}
	dropsLearner := func(o topology.Operation) bool {
		c, ok := o.Body.(topology.ChangeMembership)
		return ok && c.Group == 2 && !slices.ContainsFunc(c.Members, func(m shardmap.Member) bool { return m.Replica == learner })
	}
	if planned := Plan(r.State, topologytest.AllUp(r.State)); !slices.ContainsFunc(planned, dropsLearner) {
		t.Errorf("got the plan %+v, want it to remove the learner", planned)
	}
}
