package planner

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file keeps leaders off nodes that take much longer than other voters to reach a majority. Such a node is distant if
// its zone explains the delay, and slow otherwise. Both keep their replicas. A distant node stops being a preferred leader.
// A slow one stays preferred, so that no shard moves because of it, and other voters (stand-ins) lead meanwhile.

// copyForbidsTransfer reports whether a group must keep its leader because a new replica is being copied. A transfer of the
// leadership restarts the copy, because only the current leader keeps the log entries that it will need.
//
// A slow leader delays every request, so it hands over anyway, but not to a node that was found slow during the same
// copy. The copy itself may make each leader slow in turn, and would then never end.
func copyForbidsTransfer(s *topology.State, observed topology.ObservedGroup, to raft.NodeID) bool {
	target, _ := topology.Find(s.Speeds, to)
	return slices.ContainsFunc(observed.Members, func(m topology.ObservedMember) bool {
		isBeingCopied := m.Learner && !isCaughtUp(m) && !m.Stalled
		return isBeingCopied && (!s.IsSlow(observed.Leader) || slices.Contains(target.SlowDuring, topology.LearnerID{Group: observed.ID, Replica: m.Replica}))
	})
}

// CampaignsLast reports whether a node should let other nodes win elections.
func CampaignsLast(s *topology.State, id raft.NodeID) bool {
	return topology.SpeedAsLeader(s, id) != topology.Fast || s.Maintenances.Has(id)
}

// seemsSlow reports whether a node is slow, or will be called so if its round trips stay as they are.
func (view *clusterView) seemsSlow(id raft.NodeID) bool {
	return view.state.IsSlow(id) || slices.Contains(view.observed.SeemSlow, id)
}

// fasterLeader returns a faster node that can take over a group now. It serves the config group, for which the planner
// chooses no preferred leader, and the groups of a slow node whose stand-ins cannot lead yet.
func (view *clusterView) fasterLeader(g topology.Group, observed topology.ObservedGroup) (raft.NodeID, bool) {
	speed := topology.SpeedInGroup(view.state, g, observed.Leader)
	if speed == topology.Fast || (speed == topology.Distant && g.ID != raft.ConfigGroup) {
		return 0, false
	}
	isUnfit := func(m topology.ObservedMember) bool { return !view.shouldTransfer(g, observed, m.Node) }
	to, ok := view.successor(slices.DeleteFunc(slices.Clone(observed.Members), isUnfit))
	return to, ok && topology.SpeedAsLeader(view.state, to) < speed
}

// warnOfSlowNodes lists the slow nodes for the status.
func (p *planner) warnOfSlowNodes() {
	for _, r := range p.state.Speeds {
		if n, _ := p.state.Node(r.Verdict.Node); r.Verdict.Speed == topology.Slow && n.State != shardmap.NodeDown {
			p.notes.SlowNodes = append(p.notes.SlowNodes, NodeWarning{n.ID, fmt.Sprintf("node %d (%s) is slow: %s; other nodes lead its groups until it has been well for %v",
				n.ID, n.Name, topology.SpeedFigures(r.Verdict), calmTimeOf(r))})
		}
	}
}

// addSpeed explains whether a node is recorded as slow or distant, and adds its present round-trip times.
func (x *Explanation) addSpeed(p *planner, id raft.NodeID) {
	r, _ := topology.Find(p.state.Speeds, id)
	since := topology.TimeText(r.Since / 1000 * 1000)
	switch {
	case r.Verdict.Speed == topology.Slow:
		x.addFact("it was found slow at %s: %s", since, topology.SpeedFigures(r.Verdict))
		x.addFact("until it has been well for %v, it leads groups only if no other node can", calmTimeOf(r))
	case p.seemsSlow(id):
		x.addFact("it seems slow; if that lasts for %v, other nodes take over its groups", verdictAfter)
	case r.Verdict.Speed == topology.Distant:
		x.addFact("it was found distant at %s: %s", since, topology.SpeedFigures(r.Verdict))
		x.addFact("a distant node leads groups only if it is in the leader-zone, if an operator chooses it, or if no nearer node can")
	}
	st := p.observed.Standings[id]
	if st == nil || len(st.Rivals) == 0 || !p.observedNode(id).Alive {
		return
	}
	best := slices.MinFunc(st.Rivals, compareReaches)
	x.addFact("it now reaches a majority in %v to %v, and usually in %v; the fastest other voter is node %d, with %v to %v",
		topology.RoundTime(st.Own.Base), topology.RoundTime(st.Own.Peak), topology.RoundTime(st.Own.Usual), phrase.Node(best.Node), topology.RoundTime(best.Base), topology.RoundTime(best.Peak))
}
