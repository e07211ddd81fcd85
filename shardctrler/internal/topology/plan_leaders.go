package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// leaders transfers leadership to the preferred nodes, and away from nodes on probation.
func (p *planner) leaders() {
	inFlight := 0
	for _, o := range p.state.Operations {
		if _, ok := o.Body.(TransferLeader); ok {
			inFlight++
		}
	}
	for _, g := range p.state.Groups {
		if inFlight >= transfersMax {
			return
		}
		observed, known := p.group(g.ID)
		if !known || !g.Born || p.pending[g.ID] || p.newPreferred[g.ID] {
			continue
		}
		if p.shouldTransfer(g, observed, g.Preferred) {
			p.add(TransferLeader{Group: g.ID, Epoch: g.Epoch, To: g.Preferred},
				"node %d leads, but node %d is preferred", observed.Leader, g.Preferred)
			inFlight++
		} else if to := p.standIns[g.ID]; p.shouldTransfer(g, observed, to) {
			p.add(TransferLeader{Group: g.ID, Epoch: g.Epoch, To: to}, "node %d stands in while node %d is down", to, g.Preferred)
			inFlight++
		} else if to, ok := p.reliefFor(g, observed); ok {
			p.add(TransferLeader{Group: g.ID, Epoch: g.Epoch, To: to}, "node %d leads, but is on probation", observed.Leader)
			inFlight++
		}
	}
}

// shouldTransfer reports whether a node could take over now.
func (p *planner) shouldTransfer(g Group, observed ObservedGroup, to raft.NodeID) bool {
	if to == 0 || observed.Leader == 0 || observed.Leader == to || observed.Joint || observed.Hold || observed.Epoch != g.Epoch {
		return false
	}
	if !p.isLive(to) || !p.observedNode(to).Ready || !p.trusts(to) && p.trusts(observed.Leader) {
		return false
	}
	isBeingCopied := func(m ObservedMember) bool { return m.Learner && !m.caughtUp() && !m.Stalled }
	if slices.ContainsFunc(observed.Members, isBeingCopied) {
		// Only the current leader keeps the log entries that the copy will need.
		return false
	}
	return slices.ContainsFunc(observed.Members, func(m ObservedMember) bool {
		return m.Node == to && !m.Learner && !m.Damaged && m.Lag >= 0 && m.Lag <= transferLagMax
	})
}

// preferences chooses other preferred leaders if the present ones cannot lead, or to
// spread leaders more evenly.
func (p *planner) preferences() {
	balancer, hot := p.newLeaderBalancer(), p.hotGroups()
	var groups, awaitingRestart []Group
	for _, g := range p.state.replicaGroups() {
		candidates := p.couldLead(g)
		leader, stays := g.Preferred, slices.Contains(candidates, g.Preferred)
		if observed, known := p.group(g.ID); known && !stays {
			leader = observed.Leader
		}
		switch {
		case len(candidates) == 0 || g.Leaving && stays:
		case g.Born && p.restarting[g.Preferred] && hasMember(g, g.Preferred):
			awaitingRestart = append(awaitingRestart, g)
		case !g.Born || hot[g.ID] > 0 && stays:
			balancer.led[g.Preferred] += max(1, hot[g.ID])
		default:
			groups = append(groups, g)
			balancer.add(candidates, leader)
		}
	}
	balancer.fill()
	if p.balances() {
		balancer.balance()
	}
	p.chooseStandIns(awaitingRestart, balancer.led)
	for i, to := range balancer.leaders {
		if g := groups[i]; to != g.Preferred && len(p.newPreferred) < preferencesMax {
			p.newPreferred[g.ID] = true
			p.add(SetPreferred{Group: g.ID, Node: to}, "%s; node %d was preferred before", p.leadersText(g), g.Preferred)
		}
	}
}

func (p *planner) leadersText(g Group) string {
	if !p.trusts(g.Preferred) {
		return "avoid leaders that are on probation"
	}
	if zone := p.state.Policy.LeaderZone; zone != "" {
		return fmt.Sprintf("spread leaders evenly over the nodes that are up, in zone %q if possible", zone)
	}
	return "spread leaders evenly over the nodes that are up"
}

func (p *planner) newLeaderBalancer() *leaderBalancer {
	return newLeaderBalancer(func(id raft.NodeID) float64 { return p.nodeUse(id).cores })
}

// couldLead returns the nodes among which the preferred leader of a group is chosen.
func (p *planner) couldLead(g Group) (candidates []raft.NodeID) {
	for _, m := range g.Members {
		if n, ok := p.state.node(m.Node); !m.Learner && ok && n.State == shardmap.NodeUp && !p.restarting[n.ID] {
			candidates = append(candidates, m.Node)
		}
	}
	return p.bestLeaders(candidates)
}

// bestLeaders narrows nodes down to those that are not on probation, and then to those in the zone for leaders.
func (p *planner) bestLeaders(nodes []raft.NodeID) []raft.NodeID {
	zone := p.state.Policy.LeaderZone
	return preferring(preferring(nodes, p.trusts), func(id raft.NodeID) bool { return zone == "" || p.nodeUse(id).zone == zone })
}

// preferring returns the nodes that are good, or all of them if none is.
func preferring(nodes []raft.NodeID, isGood func(raft.NodeID) bool) []raft.NodeID {
	isBad := func(id raft.NodeID) bool { return !isGood(id) }
	if !slices.ContainsFunc(nodes, isGood) || !slices.ContainsFunc(nodes, isBad) {
		return nodes
	}
	return slices.DeleteFunc(slices.Clone(nodes), isBad)
}

// hotGroups returns the hot groups, each with its load as a multiple of the mean load of the other groups. The
// leaders of hot groups get fewer other groups.
func (p *planner) hotGroups() map[raft.GroupID]float64 {
	if !p.state.Has(protocol.Level4) || !slices.ContainsFunc(p.observed.Groups, ObservedGroup.Hot) {
		return nil
	}
	hot, others, sum := make(map[raft.GroupID]float64), 0, 0.0
	for _, g := range p.observed.Groups {
		if load := float64(loadAt(p.state, g)); g.Hot() {
			hot[g.ID] = load
		} else if g.ID != raft.ConfigGroup {
			others++
			sum += load
		}
	}
	for id := range hot {
		hot[id] /= max(sum/float64(max(1, others)), overloadMin/overloadFactor)
	}
	return hot
}
