package topology

import (
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/base/zones"
	"github.com/flotilla-kv/flotilla/raft"
)

// zoning says how a plan treats nodes without a zone, if other nodes have one. Such a node may be in any zone, so a
// replica on it adds no safety. The zero value treats "" like any other zone, as feature levels below 5 do.
type zoning struct {
	// mixed is true if some nodes have a zone and some have none.
	mixed bool
	// avoided is true if the planner avoids the nodes without a zone. It does if most nodes have a zone, and a
	// group on these alone can survive the loss of any zone.
	avoided bool
	// incomplete is true if a node without a zone holds data. The zones may then be arriving by a rolling restart.
	incomplete bool
	// waits is true if the zones are incomplete, and either nodes are still getting their zones, or too few have
	// one for the planner to avoid the others. Even a group that the loss of a zone would stop is then not
	// repaired, because the first node of a zone would get a replica of each such group.
	waits bool
}

// zonePauseMax is the longest pause between two nodes of a rolling restart that introduces zones.
const zonePauseMax = time.Hour

// ZonesArriving reports whether a node that had no zone has restarted with one within zonePauseMax.
func (s *State) ZonesArriving(now time.Time) bool {
	const noZone = ` zone "" addr ` // See Registration.String.
	for _, e := range slices.Backward(s.Events) {
		if now.Sub(time.UnixMilli(e.Time)) >= zonePauseMax {
			return false
		}
		if e.Kind != "register" {
			continue
		}
		if after, before, _ := strings.Cut(e.Reason, ", before name "); strings.Contains(before, noZone) && !strings.Contains(after, noZone) {
			return true
		}
	}
	return false
}

func (p *planner) findZoning() zoning {
	named := make(map[string]int)
	withZone, withoutZone, replicas := 0, 0, 0
	for _, n := range p.state.Nodes {
		switch {
		case !p.keeps(n.ID):
		case n.Zone == "":
			withoutZone++
			replicas += p.nodeUse(n.ID).count
		default:
			withZone++
			named[n.Zone]++
		}
	}
	if !p.state.Has(protocol.Level5) || withZone == 0 || withoutZone == 0 {
		return zoning{}
	}
	z := zoning{mixed: true, avoided: withZone > withoutZone && zones.Fit(int(p.state.Policy.Replicas), named), incomplete: replicas > 0}
	z.waits = z.incomplete && (p.observed.ZonesArriving || !z.avoided)
	return z
}

// unknown reports whether a node with this zone may be in any zone.
func (z zoning) unknown(zone string) bool { return z.mixed && zone == "" }

// crowding ranks a zone as the location of a replica: the lower, the safer. It is the number of the group's other
// replicas in that zone. An unknown zone ranks like the fullest one. If nodes without a zone are avoided, it ranks
// after the zones that can take another replica safely, and before the rest.
func (z zoning) crowding(zone string, others []Site) float64 {
	if !z.unknown(zone) {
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

func countIn(sites []Site, zone string) (n int) {
	for _, s := range sites {
		if s.Zone == zone {
			n++
		}
	}
	return n
}

// crowdingOf is the crowding of one of the voters of a group.
func (p *planner) crowdingOf(m ObservedMember, voters []ObservedMember) float64 {
	return p.zoning.crowding(p.zoneOf(m), p.sitesBeside(voters, m.Node))
}

// zoneGain returns by how much the crowding of a voter decreases if it moves from its node into a zone.
func (p *planner) zoneGain(voters []ObservedMember, from raft.NodeID, zone string) float64 {
	if p.nodeUse(from).zone == zone {
		return 0
	}
	others := p.sitesBeside(voters, from)
	return p.zoning.crowding(p.nodeUse(from).zone, others) - p.zoning.crowding(zone, others)
}

// sitesBeside returns the sites of the members, except the given node.
func (p *planner) sitesBeside(members []ObservedMember, node raft.NodeID) []Site {
	return slices.DeleteFunc(p.sitesOf(members), func(s Site) bool { return s.ID == node })
}

// fit is like zones.Fit, but counts each voter in an unknown zone as lost with any zone.
func (z zoning) fit(voters int, nodes map[string]int) bool {
	if !z.mixed {
		return zones.Fit(voters, nodes)
	}
	mayFail := (voters - 1) / 2
	for unknown := range min(nodes[""], mayFail) + 1 {
		slots := unknown
		for zone, n := range nodes {
			if zone != "" {
				slots += min(n, mayFail-unknown)
			}
		}
		if slots >= voters {
			return true
		}
	}
	return false
}
