package planner

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// This file moves leaderships away from nodes that are hot, which means near their CPU limit for some time. That copies no
// data, so it is tried before any shard moves, and does not wait for running copies. The load model predicts the effect.
// The aim is the utilization called comfortable. A node may use more CPU than the model explains. The part of that excess
// that may move with a leadership is called hidden time.

const (
	// leaderGainMin is the utilization that a hot node must shed for its leaders to move.
	leaderGainMin = 0.05
	// negligible is the utilization below which it does not matter where a group is led.
	negligible = 0.002
	// chainsMax limits the pairs of leader changes that one search tries. With many groups per node, single changes suffice.
	chainsMax = 1_000
)

// handOver is a change of a group's preferred leader.
type handOver struct {
	group    *groupLoad
	from, to raft.NodeID
}

// relieveByLeaders moves leaders away from the hot nodes.
func (p *planner) relieveByLeaders() {
	if !p.mayBalance() || len(p.newPreferred) > 0 {
		return
	}
	for _, n := range p.hotNodes() {
		if n.isSettling {
			continue
		}
		before := n.Utilization()
		for _, h := range p.shedLeaders(n) {
			p.newPreferred[h.group.ID] = true
			p.add(topology.SetPreferred{Group: h.group.ID, Node: h.to}, "node %d is near its limit: other leaders take it from %s to %s, and node %d to %s",
				n.ID, percentText(before), percentText(n.Utilization()), h.to, percentText(p.loads.node(h.to).Utilization()))
		}
	}
}

// shedLeaders returns the changes of leaders that relieve a node, and applies them to the model. It returns none if they
// would gain too little.
//
// Requests may take far more than their modelled cost. So one plan sheds only about the fraction of the leaders' work by
// which the node is too busy. New figures then show whether more must follow.
func (p *planner) shedLeaders(n *nodeLoad) (changes []handOver) {
	if n.leadingWork() < int64(leaderGainMin*float64(n.Limit)) {
		return nil
	}
	before := n.Utilization()
	enough := float64(n.Used) - float64(n.leadingWork())*(1-comfortable/max(before, comfortable))
	kept := 0
	for n.Utilization() > comfortable && len(p.newPreferred)+len(changes) < preferencesMax {
		step := p.bestLeaderStep(n)
		if step == nil {
			break
		}
		if float64(n.Used) > enough {
			kept += len(step)
		}
		p.loads.handOver(step...)
		changes = append(changes, step...)
	}
	if before-n.With(min(0, n.hiddenGain)) < leaderGainMin {
		kept = 0
	}
	p.loads.takeBack(changes[kept:]...)
	return changes[:kept]
}

// leadingWork returns the processor time that would leave the node with all its leaderships.
func (n *nodeLoad) leadingWork() (micros int64) {
	for _, g := range n.replicas {
		if g.Leader == n.ID {
			micros += g.Work.OfLeading()
		}
	}
	return micros
}

// bestLeaderStep returns the change of one leader that relieves a node best. If no other node has room, it returns two
// changes, of which the second makes room for the first. It returns nil if that fails too.
func (p *planner) bestLeaderStep(n *nodeLoad) (best []handOver) {
	lowest := n.Utilization() - negligible
	try := func(step ...handOver) {
		if peak, fits := p.loads.peakAfter(step); fits && peak < lowest {
			best, lowest = step, peak
		}
	}
	firsts := p.handOvers(n)
	for _, first := range firsts {
		try(first)
	}
	if best != nil {
		return best
	}
	chains := 0
	for _, first := range firsts {
		taker := p.loads.node(first.to)
		if chains += len(taker.replicas); chains > chainsMax {
			break
		}
		for _, second := range p.handOvers(taker) {
			try(first, second)
		}
	}
	return best
}

// handOvers returns the ways in which a node can give up a leadership now, those to the idlest nodes first.
func (p *planner) handOvers(n *nodeLoad) (all []handOver) {
	for _, g := range n.replicas {
		if g.Leader != n.ID || p.pending[g.ID] || g.Work.OfLeading() == 0 {
			continue
		}
		group, _ := p.state.Group(g.ID)
		observed, _ := p.observedGroup(g.ID)
		for _, to := range p.leaderCandidates(group) {
			if group.Preferred == n.ID && observed.Leader == n.ID && p.shouldTransfer(group, observed, to) {
				all = append(all, handOver{g, n.ID, to})
			}
		}
	}
	slices.SortStableFunc(all, func(a, b handOver) int {
		return compareUtilization(p.loads.node(a.to).Budget, p.loads.node(b.to).Budget)
	})
	return all
}

// peakAfter returns the highest utilization that the nodes of a step would have after it, and whether those that gain a
// leadership have room. A recently hot node has none: otherwise a group that saturates any leader would circulate forever.
func (m *loadModel) peakAfter(step []handOver) (peak float64, fits bool) {
	m.handOver(step...)
	defer m.takeBack(step...)
	peak = m.node(step[0].from).Utilization()
	for _, h := range step {
		taker := m.node(h.to)
		// The hidden time may be other work of the hot node, which must not prevent its relief. So it counts only as far as
		// the taker has unexplained time too.
		hidden := min(max(0, taker.hiddenGain), taker.unexplained)
		if h.to != step[0].from && (taker.Rest > 0 || taker.With(hidden) > topology.StillNearLimit) {
			return 0, false
		}
		peak = max(peak, taker.Utilization())
	}
	return peak, true
}

func (m *loadModel) handOver(changes ...handOver) {
	for _, h := range changes {
		m.moveLeader(h.group, h.to)
	}
}

func (m *loadModel) takeBack(changes ...handOver) {
	for _, h := range changes {
		m.moveLeader(h.group, h.from)
	}
}

// heedLoads keeps lb from overloading a node, or giving work back to one that was hot. The groups must be those of lb.
func (p *planner) heedLoads(lb *leaderBalancer, groups []topology.Group) {
	lb.mayPass = func(i int, to raft.NodeID) bool { return p.loads.mayLead(p.loads.group(groups[i].ID), to) }
	lb.onPass = func(i int, to raft.NodeID) { p.loads.moveLeader(p.loads.group(groups[i].ID), to) }
}

// mayLead reports whether a node has the CPU to lead a group, including the group's hidden time. If the old and the new
// leader both stay hot, it returns true, so that only their counts of led groups matter.
func (m *loadModel) mayLead(g *groupLoad, to raft.NodeID) bool {
	giver, taker := m.node(g.Leader), m.node(to)
	work := topology.Budget{Used: g.Work.OfLeading() + g.hidden, Limit: taker.Limit}
	after := taker.With(max(0, taker.hiddenGain) + work.Used)
	switch {
	case work.Utilization() < negligible, giver.staysHot() && taker.staysHot():
		return true
	case taker.Rest > 0 && giver.Rest == 0:
		return false
	}
	return after <= comfortable || (after < giver.With(min(0, giver.hiddenGain)) && !giver.isSettling)
}

// staysHot reports whether the node is hot, and no recent change of leaders may have ended that.
func (n *nodeLoad) staysHot() bool { return n.IsHot() && !n.isSettling }
