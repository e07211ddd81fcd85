package planner

import (
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// A new replica joins before the old one leaves, and a group has at most topology.MembersMax members. So a group that
// replaces many replicas does that in rounds. Below feature level 8, a group of nine voters cannot replace any.

// learnersThatFit returns how many more learners a group with so many members can get.
func learnersThatFit(s *topology.State, members int) int {
	return max(0, topology.MembersMax(s)-members)
}

// limitOfMembers returns what keeps a group with so many voters and learners from getting another learner.
func limitOfMembers(s *topology.State, g topology.Group, voters, learners int) blocker {
	switch {
	case learnersThatFit(s, voters+learners) > 0:
		return blocker{}
	case learners > 0 || voters > int(s.Policy.Replicas):
		return blocker{wait: WaitsForChange, group: g.ID}
	}
	return blocker{wait: WaitsForUpgrade, group: g.ID}
}

// warnOfFullGroups names the groups that should replace a replica, but have no room for a learner.
func (p *planner) warnOfFullGroups() {
	if len(p.fullGroups) > 0 {
		p.warn("no replica of %s can be replaced, because a group has at most %d members below feature level 8: "+
			"upgrade all nodes and run `flotilla upgrade finish`, or run `flotilla settings set replicas 7`",
			idsSubject("group", p.fullGroups), topology.MembersMax(p.state))
	}
}

// isKeptFromChange reports whether a group that has no room for a learner needs one, for more than balancing.
func (r replicaSet) isKeptFromChange(view *clusterView) bool {
	if limitOfMembers(view.state, r.group, len(r.voters), 0).wait != WaitsForUpgrade {
		return false
	}
	_, isOrdered := view.state.Placement(r.group.ID).Pending()
	return len(r.kept) < r.size || isOrdered || (view.hasWeakZone(r.voters) && view.hasUnevenZones(r.voters, countByZone(view.liveCandidates)))
}
