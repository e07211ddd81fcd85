package report

import (
	"fmt"
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/concern"
	"github.com/flotilla-kv/flotilla/raft"
)

// Stop says whether some nodes may stop together.
type Stop struct {
	OK bool `json:"ok"`
	// Obstacles say why they may not.
	Obstacles []string `json:"obstacles"`
	// Warnings name those of the nodes that could not start again.
	Warnings []string `json:"warnings"`
}

// CanStop says whether every group keeps a caught-up, healthy majority without some nodes. What is not known counts
// against the stop.
func CanStop(s *flotillav1.ClusterStatus, nodes []uint64, now time.Time) Stop {
	p := stopping{counting: newCounting(s), stops: make(map[uint64]bool), unfit: make(map[uint64]string)}
	for _, id := range nodes {
		p.stops[id] = true
	}
	for _, n := range s.GetNodes() {
		if isBelowReserve(n) {
			p.unfit[n.Node.GetId()] = "has no disk space"
		}
	}
	result := Stop{Obstacles: []string{}, Warnings: []string{}}
	for _, c := range Judge(s, now).Of(concern.CannotRestart, concern.FileDamaged, concern.DiskFull) {
		p.unfit[c.Node] = "has a problem that flotilla status shows"
		if p.stops[c.Node] {
			result.Warnings = append(result.Warnings, c.Text)
		}
	}
	var obstacles groupsByText
	for _, g := range s.GetGroups() {
		if why := p.obstacle(g); why != "" {
			obstacles.add(g.Id, why)
		}
	}
	for why, groups := range obstacles.all {
		result.Obstacles = append(result.Obstacles, groupsText(groups)+": "+why)
	}
	if hidesReadiness(s) {
		result.Obstacles = append(result.Obstacles, readinessHidden)
	}
	result.OK = len(result.Obstacles) == 0
	return result
}

// stopping is what CanStop knows about the nodes.
type stopping struct {
	*counting
	stops map[uint64]bool
	// unfit says why no group can rely on a node, although it is ready.
	unfit map[uint64]string
}

// obstacle says why a group might not serve after the stop, or returns "".
func (p stopping) obstacle(g *flotillav1.GroupStatus) string {
	switch {
	case g.LeaderNode == 0:
		return "there is no leader"
	case g.Joint:
		return "the membership is changing"
	}
	var lost, joining []string
	voters := 0
	for _, r := range g.Replicas {
		if r.Role == "learner" {
			if p.stops[r.NodeId] && Serves(p.nodes[r.NodeId]) {
				joining = append(joining, p.name(r.NodeId))
			}
			continue
		}
		voters++
		if why := p.whyLost(g, r); why != "" {
			lost = append(lost, p.name(r.NodeId)+" "+why)
		}
	}
	slices.Sort(lost)
	wanted := int(p.status.GetReplicas())
	switch left := voters - len(lost); {
	case left <= voters/2:
		return fmt.Sprintf("%d of %d replicas would be left, which is no majority: %s", left, voters, strings.Join(lost, ", "))
	case left-len(joining) <= voters/2:
		// That could happen between this answer and the stop.
		return fmt.Sprintf("the new replica on %s may replace one that the majority needs", listed(joining))
	case g.Id != uint64(raft.ConfigGroup) && wanted > 0 && voters > wanted && len(lost) > (wanted-1)/2:
		return fmt.Sprintf("it is shrinking to %s, and may keep the wrong ones: %s", Counted(wanted, "replica"), strings.Join(lost, ", "))
	}
	return ""
}

// whyLost says why a voter would not count, or returns "".
func (p stopping) whyLost(g *flotillav1.GroupStatus, r *flotillav1.ReplicaStatus) string {
	switch {
	case !Serves(p.nodes[r.NodeId]):
		return "is down"
	case p.stops[r.NodeId]:
		return "would stop"
	case r.Damaged:
		return "has damaged data"
	case !p.holds(g, r) || !isCaughtUp(r): // A group without shards may be about to serve one.
		return "has not caught up"
	case p.waits[r.NodeId] != "":
		return "is not ready"
	}
	return p.unfit[r.NodeId]
}

// NodesIn returns the nodes of a zone. The zone "" has those without one, which may be in any.
func NodesIn(s *flotillav1.ClusterStatus, zone string) (ids []uint64) {
	for _, n := range s.GetNodes() {
		if n.Node.GetZone() == zone && n.Node.GetState() != "removed" {
			ids = append(ids, n.Node.GetId())
		}
	}
	return ids
}
