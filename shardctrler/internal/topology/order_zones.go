package topology

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file decides whether the zones allow a MoveReplica. All replicas must decide alike, so a change needs a new
// feature level. That is why it repeats the planner's rules and numbers, which may change in any release.

// zoneRule ranks zones as the location of a replica.
type zoneRule struct {
	leaderZone string
	// mixed is true if some nodes have a zone and some have none.
	mixed bool
	// avoided is true if most nodes have a zone, and a group on those can survive the loss of any zone.
	avoided bool
}

// leaderZoneRank is the rank of the leader-zone if it has no other replica of the group.
const leaderZoneRank = -0.25

func zoneRuleOf(s *State) zoneRule {
	nodesByZone, withZone, placeable := make(map[string]int), 0, 0
	for _, n := range NodesForZoneRule(s) {
		nodesByZone[n.Zone]++
	}
	replicas, withoutZone := int(s.Policy.Replicas), nodesByZone[""]
	for zone, n := range nodesByZone {
		if zone != "" {
			withZone += n
			placeable += min(n, (replicas-1)/2)
		}
	}
	return zoneRule{leaderZone: s.Policy.LeaderZone, mixed: withZone > 0 && withoutZone > 0, avoided: withZone > withoutZone && placeable >= replicas}
}

// rank is lower for a safer zone. The map has the number of the group's other voters in each zone.
func (r zoneRule) rank(zone string, others map[string]int) float64 {
	if zone != "" && zone == r.leaderZone && others[zone] == 0 {
		return leaderZoneRank
	}
	if zone != "" || !r.mixed {
		return float64(others[zone])
	}
	// A node without a zone may be in any.
	fullest, all := 0, 0
	for other, n := range others {
		all += n
		if other != "" {
			fullest = max(fullest, n)
		}
	}
	if r.avoided {
		return float64(max(1, fullest, (all+1)/2)) - 0.5
	}
	return float64(fullest)
}

// NodesForZoneRule returns the nodes that keep their replicas. A node that is removed or drained does not. Nor does one
// that has kept failing for the time replace-after, unless too few others remain.
func NodesForZoneRule(s *State) []Node {
	down, others := 0, 0
	for _, n := range s.Nodes {
		switch {
		case n.State == shardmap.NodeRemoved:
		case n.State != shardmap.NodeDown || s.Maintenances.Has(n.ID):
			others++
		case HoldsData(s, n.ID):
			down++
		}
	}
	tooManyDown := down > max(1, (down+others)/3)
	nodes := Without(s.Nodes, func(n Node) bool {
		isReplaced := n.State == shardmap.NodeDown && !s.Maintenances.Has(n.ID) && !tooManyDown && hasNoTimeLeft(s, n)
		return n.State == shardmap.NodeRemoved || n.Drain || isReplaced
	})
	reliable := Without(nodes, func(n Node) bool {
		_, onProbation := s.Probation(n.ID)
		return onProbation
	})
	if tooManyDown || uint64(len(reliable)) < s.Policy.Replicas {
		return nodes
	}
	return Without(nodes, func(n Node) bool {
		r, onProbation := s.Probation(n.ID)
		return onProbation && !s.Maintenances.Has(n.ID) && r.LastFailureAt()-r.Since >= ReplaceAfter(s.Policy).Milliseconds()
	})
}

// hasNoTimeLeft reports whether a node that is down had used up the time replace-after when it fell silent. The time
// since its first failure counts, if it is on probation and fell silent soon after its last one.
func hasNoTimeLeft(s *State, n Node) bool {
	const (
		silenceUntilDownMs = 5_000
		soonMs             = 60_000
	)
	r, onProbation := s.Probation(n.ID)
	silentSince := n.Since - silenceUntilDownMs
	if !onProbation || silentSince-r.LastFailureAt() >= soonMs {
		return ReplaceAfter(s.Policy) <= 0
	}
	failingFor := time.Duration(max(0, silentSince-r.Since)) * time.Millisecond
	return (ReplaceAfter(s.Policy) - failingFor).Round(time.Second) <= 0
}

// CheckZones refuses a move that the planner would have to undo for the sake of the zones.
func (c MoveReplica) CheckZones(s *State, g Group) error {
	zoneOf := func(id raft.NodeID) string {
		n, _ := s.Node(id)
		return n.Zone
	}
	others := make(map[string]int)
	for _, m := range g.Members {
		if !m.Learner && m.Node != c.From {
			others[zoneOf(m.Node)]++
		}
	}
	rule, from, to := zoneRuleOf(s), zoneOf(c.From), zoneOf(c.To)
	switch gain := rule.rank(from, others) - rule.rank(to, others); {
	case gain >= 0:
		return nil
	case gain == leaderZoneRank:
		return Stalef("node %d has the only replica of group %d in the leader-zone %q: choose a target in that zone", phrase.Node(c.From), g.ID, from)
	case to == "":
		return Stalef("group %d might be spread over fewer zones, because node %d has no zone: choose a target in a zone "+
			"without another replica of the group", g.ID, phrase.Node(c.To))
	case from == "":
		return Stalef("group %d would be spread over fewer zones, because node %d is in zone %q: choose a target in a zone "+
			"without a replica of the group", g.ID, phrase.Node(c.To), to)
	}
	return Stalef("group %d would be spread over fewer zones, because node %d is in zone %q: choose a target in zone %q, "+
		"or in one without a replica of the group", g.ID, phrase.Node(c.To), to, from)
}
