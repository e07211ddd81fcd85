package planner

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The sizes of groups are tuned to their preferred leaders, so changing the preferences would make shards move. A
// node therefore stays preferred while it restarts, and other nodes, the stand-ins, lead its groups in the meantime.

// restartMax is the longest silence that counts as a restart, unless replace-after is shorter.
const restartMax = 30 * time.Minute

// findRestarting returns the nodes with data that are in maintenance, or silent but expected to return soon.
func (view *clusterView) findRestarting() map[raft.NodeID]bool {
	restarting := make(map[raft.NodeID]bool)
	for _, n := range view.state.Nodes {
		observed := view.observedNode(n.ID)
		isAway := !observed.Alive || n.State == shardmap.NodeDown
		returnsSoon := isAway && observed.Silent < restartMax && view.isTrusted(n.ID)
		if (returnsSoon || view.state.Maintenances.Has(n.ID)) && view.keepsReplicas(n.ID) && view.nodeUse(n.ID).replicaCount > 0 {
			restarting[n.ID] = true
		}
	}
	return restarting
}

// needsStandIns reports whether a node stays a preferred leader although it should not lead now.
func (view *clusterView) needsStandIns(id raft.NodeID) bool {
	return view.restarting[id] || (view.state.IsSlow(id) && view.isLive(id) && view.isTrusted(id))
}

// whyAway says why a node needs stand-ins.
func (view *clusterView) whyAway(id raft.NodeID) string {
	if view.state.Maintenances.Has(id) {
		return "in maintenance"
	}
	if view.restarting[id] {
		return "down"
	}
	return "slow"
}

// chooseStandIns spreads the groups whose preferred leaders need stand-ins over the other nodes. The argument led
// says how many groups each node already leads.
func (p *planner) chooseStandIns(groups []topology.Group, led map[raft.NodeID]float64) {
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
		case p.observedNode(g.Preferred).Silent < topology.DownAfter && !topology.MustHandOver(p.state, g.Preferred):
		case p.state.Policy.Hash == shardmap.Slots:
			// Redis Cluster clients are sent to the node that the map names, so that node must lead.
			p.standIns[g.ID] = topology.FirstToAsk(p.state, g)
		default:
			p.standIns[g.ID] = balancer.leaders[i]
		}
	}
}
