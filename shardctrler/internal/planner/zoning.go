package planner

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/zones"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// zoning says how a plan treats nodes without a zone, if other nodes have one. Such a node may be in any zone, so a
// replica on it adds no safety. The zero value treats "" like any other zone.
type zoning struct {
	// mixed is true if some nodes have a zone and some have none.
	mixed bool
	// avoided is true if the planner avoids the nodes without a zone. It avoids them if most nodes have a zone, and the
	// nodes with a zone are enough to place a group so that it survives the loss of any zone.
	avoided bool
	// incomplete is true if a node without a zone holds data. An operator may then be introducing zones by a rolling
	// restart.
	incomplete bool
	// repairsWait is true if the planner postpones moving replicas for the sake of zones, even for a group that the
	// loss of a zone would stop. Otherwise the first node of a new zone would get a replica of each such group. It is
	// true if the field incomplete is true, and either nodes are still getting their zones, or the field avoided is
	// false.
	repairsWait bool
	// leaderZone is the zone in which each group should have a replica. It is empty if there is none.
	leaderZone string
}

func (view *clusterView) findZoning() zoning {
	nodesByZone := make(map[string]int)
	withZone, withoutZone, unzonedReplicas := 0, 0, 0
	for _, n := range view.state.Nodes {
		switch {
		case !view.keepsReplicas(n.ID):
		case n.Zone == "":
			withoutZone++
			unzonedReplicas += view.nodeUse(n.ID).replicaCount
		default:
			withZone++
			nodesByZone[n.Zone]++
		}
	}
	if withZone == 0 || withoutZone == 0 {
		return zoning{}
	}
	z := zoning{mixed: true, avoided: withZone > withoutZone && zones.CanSurviveZoneLoss(int(view.state.Policy.Replicas), nodesByZone), incomplete: unzonedReplicas > 0}
	z.repairsWait = z.incomplete && (view.observed.ZonesArriving || !z.avoided)
	return z
}

// isUnknown reports whether a node with this zone may be in any zone.
func (z zoning) isUnknown(zone string) bool { return z.mixed && zone == "" }

// crowding ranks a zone as the location of a replica: the lower, the safer. It is the number of the group's other
// replicas in that zone. An unknown zone normally ranks like the zone with the most of them. But if nodes without a
// zone are avoided, it ranks after the zones that can take another replica safely, and before the rest. The
// leader-zone ranks first if it has none of the other replicas.
func (z zoning) crowding(zone string, others []CandidateNode) float64 {
	if zone != "" && zone == z.leaderZone && countIn(others, zone) == 0 {
		return -leaderZoneBonus
	}
	if !z.isUnknown(zone) {
		return float64(countIn(others, zone))
	}
	fullest := 0
	for _, s := range others {
		if s.Zone != "" {
			fullest = max(fullest, countIn(others, s.Zone))
		}
	}
	if z.avoided {
		return float64(max(1, fullest, (len(others)+1)/2)) - 0.5
	}
	return float64(fullest)
}

func countIn(candidates []CandidateNode, zone string) (n int) {
	for _, s := range candidates {
		if s.Zone == zone {
			n++
		}
	}
	return n
}

// crowdingOf is the crowding of one of the voters of a group.
func (view *clusterView) crowdingOf(m topology.ObservedMember, voters []topology.ObservedMember) float64 {
	return view.zoning.crowding(view.zoneOf(m), view.candidatesExcept(voters, m.Node))
}

// zoneGain returns by how much the crowding of a voter decreases if it moves from its node into a zone.
func (view *clusterView) zoneGain(voters []topology.ObservedMember, from raft.NodeID, zone string) float64 {
	if view.nodeUse(from).zone == zone {
		return 0
	}
	others := view.candidatesExcept(voters, from)
	return view.zoning.crowding(view.nodeUse(from).zone, others) - view.zoning.crowding(zone, others)
}

// candidatesExcept returns the nodes of the members, except the given node.
func (view *clusterView) candidatesExcept(members []topology.ObservedMember, node raft.NodeID) []CandidateNode {
	return slices.DeleteFunc(view.candidatesOf(members), func(s CandidateNode) bool { return s.ID == node })
}

// survivesAnyZone reports whether the voters can be placed so that the loss of any one zone leaves a majority. A voter
// on a node without a zone counts as lost together with whichever zone fails.
func (z zoning) survivesAnyZone(voters int, nodesByZone map[string]int) bool {
	if !z.mixed {
		return zones.CanSurviveZoneLoss(voters, nodesByZone)
	}
	return zones.CanSurviveWithUnzoned(voters, nodesByZone)
}
