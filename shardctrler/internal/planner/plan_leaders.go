package planner

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// planLeaderTransfers transfers each group's leadership to its preferred leader, the node that planPreferredLeaders or an
// operator has chosen. While that node is slow or restarting, a temporary stand-in leads. Leadership also moves away from
// nodes that are slow, in maintenance, or on probation (they have failed recently).
func (p *planner) planLeaderTransfers() {
	inFlight := 0
	for _, o := range p.state.Operations {
		if _, ok := o.Body.(topology.TransferLeader); ok {
			inFlight++
		}
	}
	for _, g := range p.state.Groups {
		if inFlight >= transfersMax {
			return
		}
		observed, known := p.observedGroup(g.ID)
		if !known || !g.Born || p.pending[g.ID] || p.newPreferred[g.ID] {
			continue
		}
		if p.shouldTransfer(g, observed, g.Preferred) {
			p.add(topology.TransferLeader{Group: g.ID, Epoch: g.Epoch, To: g.Preferred},
				"node %d leads, but node %d is preferred", observed.Leader, g.Preferred)
			inFlight++
		} else if to := p.standIns[g.ID]; p.shouldTransfer(g, observed, to) {
			p.add(topology.TransferLeader{Group: g.ID, Epoch: g.Epoch, To: to}, "node %d stands in while node %d is %s", to, g.Preferred, p.whyAway(g.Preferred))
			inFlight++
		} else if to, ok := maintenanceRelief(p.state.Maintenances, &p.clusterView, g, observed); ok {
			p.add(topology.TransferLeader{Group: g.ID, Epoch: g.Epoch, To: to}, "node %d leads, but is in maintenance", observed.Leader)
			inFlight++
		} else if to, ok := p.fasterLeader(g, observed); ok {
			p.add(topology.TransferLeader{Group: g.ID, Epoch: g.Epoch, To: to}, "node %d leads, but node %d reaches a majority much sooner", observed.Leader, to)
			inFlight++
		} else if to, ok := p.replacementLeader(g, observed); ok {
			p.add(topology.TransferLeader{Group: g.ID, Epoch: g.Epoch, To: to}, "node %d leads, but is on probation", observed.Leader)
			inFlight++
		}
	}
}

// shouldTransfer reports whether the leadership of a group can safely be transferred to the given node now.
func (view *clusterView) shouldTransfer(g topology.Group, observed topology.ObservedGroup, to raft.NodeID) bool {
	if to == 0 || observed.Leader == 0 || observed.Leader == to || observed.Joint || observed.Hold || observed.Epoch != g.Epoch {
		return false
	}
	if !view.isLive(to) || !view.observedNode(to).Ready {
		return false
	}
	isSlower := view.seemsSlow(to) || topology.SpeedInGroup(view.state, g, to) > topology.SpeedInGroup(view.state, g, observed.Leader)
	if (!view.isTrusted(to) || isSlower) && view.isTrusted(observed.Leader) {
		return false
	}
	if copyForbidsTransfer(view.state, observed, to) {
		return false
	}
	return slices.ContainsFunc(observed.Members, func(m topology.ObservedMember) bool {
		return m.Node == to && !m.Learner && !m.Damaged && m.Lag >= 0 && m.Lag <= transferLagMax
	})
}

// planPreferredLeaders chooses other preferred leaders if the present ones cannot lead, or to
// spread leaders more evenly.
func (p *planner) planPreferredLeaders() {
	balancer := p.newLeaderBalancer()
	var groups, withStandIns []topology.Group
	for _, g := range p.state.DataGroups() {
		candidates := p.leaderCandidates(g)
		leader, stays := g.Preferred, slices.Contains(candidates, g.Preferred)
		if observed, known := p.observedGroup(g.ID); known && !stays {
			leader = observed.Leader
		}
		switch {
		case len(candidates) == 0, g.Leaving && stays:
		case g.Born && !stays && p.needsStandIns(g.Preferred) && g.HasMember(g.Preferred):
			withStandIns = append(withStandIns, g)
		case !g.Born:
			balancer.ledCounts[g.Preferred]++
		default:
			groups = append(groups, g)
			balancer.add(candidates, leader)
		}
	}
	p.heedLoads(balancer, groups)
	balancer.assignLeaderless()
	if p.mayBalance() {
		balancer.balance()
	}
	p.chooseStandIns(withStandIns, balancer.ledCounts)
	for i, to := range balancer.leaders {
		if g := groups[i]; to != g.Preferred && len(p.newPreferred) < preferencesMax {
			p.newPreferred[g.ID] = true
			p.add(topology.SetPreferred{Group: g.ID, Node: to}, "%s; node %d was preferred before", p.preferenceReason(g), g.Preferred)
		}
	}
}

func (view *clusterView) preferenceReason(g topology.Group) string {
	if !view.isTrusted(g.Preferred) {
		return "avoid leaders that are on probation"
	}
	if topology.SpeedInGroup(view.state, g, g.Preferred) != topology.Fast {
		return "choose leaders that reach a majority sooner"
	}
	if zone := view.state.Policy.LeaderZone; zone != "" {
		return fmt.Sprintf("spread leaders evenly over the nodes that are up, in zone %q if possible", zone)
	}
	return "spread leaders evenly over the nodes that are up"
}

func (view *clusterView) newLeaderBalancer() *leaderBalancer {
	return newLeaderBalancer(func(id raft.NodeID) float64 { return view.nodeUse(id).cores })
}

// leaderCandidates returns the nodes among which the preferred leader of a group is chosen.
func (view *clusterView) leaderCandidates(g topology.Group) (candidates []raft.NodeID) {
	for _, m := range g.Members {
		if n, ok := view.state.Node(m.Node); !m.Learner && ok && n.State == shardmap.NodeUp && !view.restarting[n.ID] {
			candidates = append(candidates, m.Node)
		}
	}
	return topology.BestLeaders(view.state, g, candidates)
}
