package topology

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The sizes of groups are tuned to their preferred leaders, so changing the preferences would make shards move. A
// node therefore stays preferred while it restarts, and other nodes, the stand-ins, lead its groups in the meantime.

// restartMax is the longest silence that counts as a restart, unless replace-after is shorter.
const restartMax = 30 * time.Minute

// findRestarting returns the nodes with data that are in maintenance, or silent but expected to return soon.
func (view *clusterView) findRestarting() map[raft.NodeID]bool {
	// Stand-ins need a shard map that sends clients past a preferred leader that is down; see firstToAsk.
	if !view.state.Has(protocol.Level5) {
		return nil
	}
	restarting := make(map[raft.NodeID]bool)
	for _, n := range view.state.Nodes {
		observed := view.observedNode(n.ID)
		isAway := !observed.Alive || n.State == shardmap.NodeDown
		returnsSoon := isAway && observed.Silent < restartMax && view.isTrusted(n.ID)
		if (returnsSoon || view.state.maintenances.has(n.ID)) && view.keepsReplicas(n.ID) && view.nodeUse(n.ID).replicaCount > 0 {
			restarting[n.ID] = true
		}
	}
	return restarting
}

// needsStandIns reports whether a node stays a preferred leader although it should not lead now.
func (view *clusterView) needsStandIns(id raft.NodeID) bool {
	return view.restarting[id] || (view.state.isSlow(id) && view.isLive(id) && view.isTrusted(id))
}

// whyAway says why a node needs stand-ins.
func (view *clusterView) whyAway(id raft.NodeID) string {
	if view.state.maintenances.has(id) {
		return "in maintenance"
	}
	if view.restarting[id] {
		return "down"
	}
	return "slow"
}

// chooseStandIns spreads the groups whose preferred leaders need stand-ins over the other nodes. The argument led
// says how many groups each node already leads.
func (p *planner) chooseStandIns(groups []Group, led map[raft.NodeID]float64) {
	balancer := p.newLeaderBalancer()
	balancer.ledCounts = led
	for _, g := range groups {
		observed, _ := p.observedGroup(g.ID)
		balancer.add(p.leaderCandidates(g), observed.Leader)
	}
	p.heedLoads(balancer, groups)
	balancer.assignLeaderless()
	if p.mayBalance() {
		balancer.balance()
	}
	p.standIns = make(map[raft.GroupID]raft.NodeID, len(groups))
	for i, g := range groups {
		switch {
		case p.observedNode(g.Preferred).Silent < DownAfter && !MustHandOver(p.state, g.Preferred):
		case p.state.Policy.Hash == shardmap.Slots:
			// Redis Cluster clients are sent to the node that the map names, so that node must lead.
			p.standIns[g.ID] = p.state.firstToAsk(g)
		default:
			p.standIns[g.ID] = balancer.leaders[i]
		}
	}
}

// firstToAsk returns the preferred leader of a group for the shard map. Clients try that node first, so while it
// is down, slow or in maintenance, the map names another voter that is up instead. All releases must report the same map
// for the same state, so each rule waits for its feature level.
func (s *State) firstToAsk(g Group) raft.NodeID {
	if n, _ := s.node(g.Preferred); (n.State != shardmap.NodeDown && !MustHandOver(s, n.ID)) || !s.Has(protocol.Level5) {
		return g.Preferred
	}
	var voters []raft.NodeID
	for _, m := range g.Members {
		if n, known := s.node(m.Node); known && n.State == shardmap.NodeUp && !m.Learner && !s.maintenances.has(n.ID) {
			voters = append(voters, m.Node)
		}
	}
	if s.Policy.Hash == shardmap.Slots && s.Has(protocol.Level7) {
		return standInForSlots(s, g, voters)
	}
	if voters = fastestLeaders(s, g, voters); len(voters) == 0 || slices.Contains(voters, g.Preferred) {
		return g.Preferred
	}
	return voters[0]
}

// standInForSlots chooses a stand-in from the state alone, so that the map and the planner agree. The groups of one
// preferred leader take turns among their best voters.
func standInForSlots(s *State, g Group, voters []raft.NodeID) raft.NodeID {
	if voters = bestLeaders(s, g, voters); len(voters) == 0 || slices.Contains(voters, g.Preferred) {
		return g.Preferred
	}
	turn := 0
	for i := 0; i < len(s.Groups) && s.Groups[i].ID < g.ID; i++ {
		if s.Groups[i].Preferred == g.Preferred {
			turn++
		}
	}
	slices.Sort(voters)
	return voters[turn%len(voters)]
}
