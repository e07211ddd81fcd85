package planner

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The rule in topology/order_zones.go is a frozen copy of the planner's. Delete this test once the planner's rule changes.
func TestTheZoneRuleOfOrdersIsThePlanners(t *testing.T) {
	outcomes := make(map[string]int)
	for seed := range uint64(20_000) {
		s := drawZonedState(rand.New(rand.NewPCG(seed, 0)))
		p, g := newPlanner(s, topology.Observed{}), s.Groups[0]
		kept := topology.Without(s.Nodes, func(n topology.Node) bool { return !p.keepsReplicas(n.ID) })
		if got := topology.NodesForZoneRule(s); fmt.Sprint(got) != fmt.Sprint(kept) {
			t.Fatalf("seed %d: the rule counts the nodes %v, and the planner %v", seed, got, kept)
		}
		var voters []topology.ObservedMember
		for _, m := range g.Members {
			if !m.Learner {
				voters = append(voters, topology.ObservedMember{Member: m})
			}
		}
		for _, from := range voters {
			for _, to := range s.Nodes {
				want := "fewer zones"
				switch gain := p.zoneGain(voters, from.Node, to.Zone); {
				case gain >= 0:
					want = "<nil>"
				case gain == -leaderZoneBonus:
					want = "leader-zone"
				}
				outcomes[want]++
				c := topology.MoveReplica{Group: g.ID, From: from.Node, To: to.ID}
				if err := c.CheckZones(s, g); !strings.Contains(fmt.Sprint(err), want) {
					t.Fatalf("seed %d: %+v returns %v, want %q", seed, c, err, want)
				}
			}
		}
	}
	if len(outcomes) != 3 {
		t.Errorf("the outcomes are %v, want all three", outcomes)
	}
}

// drawZonedState returns a state with one data group. Its nodes may lack a zone, and be down, drained, removed, on
// probation or in maintenance. Its times are often at the limits of the rule.
func drawZonedState(random *rand.Rand) *topology.State {
	zone := func() string { return []string{"", "a", "b", "c", "d"}[random.IntN(5)] }
	timeNear := func(limits ...int64) int64 { return limits[random.IntN(len(limits))] + random.Int64N(3) - 1 }
	s := &topology.State{Level: protocol.Serving, Policy: topology.Policy{Replicas: 1 + random.Uint64N(5), LeaderZone: zone(), ReplaceAfter: random.Uint64N(2) * 70_000}}
	g, replaceAfter := topology.Group{ID: raft.ConfigGroup + 1, Born: true}, topology.ReplaceAfter(s.Policy).Milliseconds()
	last := raft.NodeID(2 + random.IntN(10))
	for id := raft.NodeID(1); id <= last; id++ {
		n := topology.Node{ID: id, Registration: topology.Registration{Zone: zone()}, State: shardmap.NodeUp, Drain: random.IntN(10) == 0}
		if random.IntN(3) == 0 {
			n.State = []shardmap.NodeState{shardmap.NodeDown, shardmap.NodeDown, shardmap.NodeDraining, shardmap.NodeRemoved}[random.IntN(4)]
		}
		if random.IntN(3) == 0 {
			const since = 1_000_000
			lastFailure := since + timeNear(1, replaceAfter-60_000, replaceAfter-500, replaceAfter)
			s.Failures = append(s.Failures, topology.FailureRecord{Node: id, Count: random.Uint64N(4), Since: since, Times: []int64{lastFailure}})
			n.Since = lastFailure + 5_000 + timeNear(0, 60_000)
		}
		if random.IntN(6) == 0 {
			s.Maintenances = append(s.Maintenances, topology.Maintenance{Node: id, Until: 1})
		}
		s.Nodes = append(s.Nodes, n)
	}
	// A member may be on a node that a recovered config group does not know.
	for id := raft.NodeID(1); id <= last+1; id++ {
		if random.IntN(2) == 0 {
			g.Members = append(g.Members, shardmap.Member{Replica: raft.ReplicaID(id), Node: id, Learner: random.IntN(6) == 0})
		}
	}
	s.Groups = []topology.Group{g}
	return s
}
