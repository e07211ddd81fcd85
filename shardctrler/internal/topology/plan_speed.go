package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file has the planner's rules for slow and distant nodes. Both keep their replicas. A distant node stops being a
// preferred leader. A slow one stays preferred and gets stand-ins, like a node that restarts, so that no shard moves
// because of it.

func (s *State) isSlow(id raft.NodeID) bool { return s.speedOf(id) == Slow }

// speedAsLeader is like speedOf, but ignores the distance of the leader-zone, because an operator wants leaders there.
func speedAsLeader(s *State, id raft.NodeID) Speed {
	speed := s.speedOf(id)
	if speed == Distant && s.Policy.LeaderZone != "" {
		if n, _ := s.node(id); n.Zone == s.Policy.LeaderZone {
			return Fast
		}
	}
	return speed
}

// speedInGroup is like speedAsLeader, but also ignores the distance of a node that an operator has chosen for the group.
func speedInGroup(s *State, g Group, id raft.NodeID) Speed {
	if r, _ := find(s.speeds, id); id == g.Preferred && r.verdict.Speed == Distant && slices.Contains(r.chosenFor, g.ID) {
		return Fast
	}
	return speedAsLeader(s, id)
}

// copyForbidsTransfer reports whether a group keeps its leader for the copy of a replica. A transfer makes the copy begin
// again, because only the current leader keeps the log entries that it will need.
//
// A slow leader delays every request, so it hands over anyway, but not to a node that was found slow during the same
// copy. The copy itself may make each leader slow in turn, and would then never end.
func copyForbidsTransfer(s *State, observed ObservedGroup, to raft.NodeID) bool {
	target, _ := find(s.speeds, to)
	return slices.ContainsFunc(observed.Members, func(m ObservedMember) bool {
		isBeingCopied := m.Learner && !m.caughtUp() && !m.Stalled
		return isBeingCopied && (!s.isSlow(observed.Leader) || slices.Contains(target.slowDuring, learnerID{observed.ID, m.Replica}))
	})
}

// MustHandOver reports whether a node should give up its leaderships without delay.
func MustHandOver(s *State, id raft.NodeID) bool { return s.isSlow(id) || s.maintenances.has(id) }

// fastestLeaders narrows nodes down to those with the best speed among them. The group may be zero.
func fastestLeaders(s *State, g Group, nodes []raft.NodeID) []raft.NodeID {
	best := Slow
	for _, id := range nodes {
		best = min(best, speedInGroup(s, g, id))
	}
	return goodNodesOrAll(nodes, func(id raft.NodeID) bool { return speedInGroup(s, g, id) == best })
}

// CampaignsLast reports whether a node should let other nodes win elections.
func CampaignsLast(s *State, id raft.NodeID) bool {
	return speedAsLeader(s, id) != Fast || s.maintenances.has(id)
}

// seemsSlow reports whether a node is slow, or will be called so if its round trips stay as they are.
func (view *clusterView) seemsSlow(id raft.NodeID) bool {
	return view.state.isSlow(id) || slices.Contains(view.observed.seemSlow, id)
}

// fasterLeader returns a faster node that can take over a group now. It serves the config group, for which the planner
// chooses no preferred leader, and the groups of a slow node whose stand-ins cannot lead yet.
func (view *clusterView) fasterLeader(g Group, observed ObservedGroup) (raft.NodeID, bool) {
	speed := speedInGroup(view.state, g, observed.Leader)
	if speed == Fast || (speed == Distant && g.ID != raft.ConfigGroup) {
		return 0, false
	}
	isUnfit := func(m ObservedMember) bool { return !view.shouldTransfer(g, observed, m.Node) }
	to, ok := view.successor(slices.DeleteFunc(slices.Clone(observed.Members), isUnfit))
	return to, ok && speedAsLeader(view.state, to) < speed
}

// warnOfSlowNodes lists the slow nodes for the status.
func (p *planner) warnOfSlowNodes() {
	for _, r := range p.state.speeds {
		if n, _ := p.state.node(r.verdict.Node); r.verdict.Speed == Slow && n.State != shardmap.NodeDown {
			p.notes.SlowNodes = append(p.notes.SlowNodes, NodeWarning{n.ID, fmt.Sprintf("node %d (%s) is slow: %s; other nodes lead its groups until it has been well for %v",
				n.ID, n.Name, r.verdict.figures(), r.calmTime())})
		}
	}
}

// addSpeed adds the verdict on a node, and its present figures.
func (x *Explanation) addSpeed(p *planner, id raft.NodeID) {
	r, _ := find(p.state.speeds, id)
	since := TimeText(r.since / 1000 * 1000)
	switch {
	case r.verdict.Speed == Slow:
		x.addFact("it was found slow at %s: %s", since, r.verdict.figures())
		x.addFact("until it has been well for %v, it leads groups only if no other node can", r.calmTime())
	case p.seemsSlow(id):
		x.addFact("it seems slow; if that lasts for %v, other nodes take over its groups", verdictAfter)
	case r.verdict.Speed == Distant:
		x.addFact("it was found distant at %s: %s", since, r.verdict.figures())
		x.addFact("a distant node leads groups only if it is in the leader-zone, if an operator chooses it, or if no nearer node can")
	}
	st := p.observed.standings[id]
	if st == nil || len(st.rivals) == 0 {
		return
	}
	best := slices.MinFunc(st.rivals, compareReaches)
	x.addFact("it now reaches a majority in %v to %v, and usually in %v; the fastest other voter is node %d, with %v to %v",
		roundTime(st.own.Base), roundTime(st.own.Peak), roundTime(st.own.Usual), best.node, roundTime(best.Base), roundTime(best.Peak))
}
