package report

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/zones"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/raft"
)

// StopVerdict is the result of CanStop.
type StopVerdict struct {
	OK bool `json:"ok"`
	// Obstacles are the reasons why the nodes must not stop.
	Obstacles []string `json:"obstacles"`
	// Warnings do not prevent the stop. They name stopping nodes that have a full disk, or that are drained and could
	// not start again.
	Warnings []string `json:"warnings"`
}

// CanStop says whether every group keeps a caught-up, healthy majority without the given nodes, and whether these
// could start again. Nodes in maintenance count as stopped. It assumes the worst about anything that is unknown.
func CanStop(s *flotillav1.ClusterStatus, nodes []uint64, now time.Time) StopVerdict {
	check := newStopCheck(s, nodes)
	result := StopVerdict{Obstacles: []string{}, Warnings: []string{}}
	for _, c := range Judge(s, now).ConcernsOfKind(concern.CannotRestart, concern.FileDamaged, concern.DiskFull) {
		check.unreliable[c.Node] = "has a problem that flotilla status shows"
		switch {
		case !slices.Contains(nodes, c.Node):
		case c.Kind == concern.DiskFull:
			// The node can start again, because its ballast file reserves space. And it must stop to get a larger disk.
			result.Warnings = append(result.Warnings, c.Text)
		case check.isDrained(c.Node):
			result.Warnings = append(result.Warnings, c.Text)
		default:
			result.Obstacles = append(result.Obstacles, c.Text+". It might not start again: fix this first, or drain it")
		}
	}
	var obstacles groupsByText
	for _, g := range s.GetGroups() {
		if why := check.obstacleFor(g); why != "" {
			obstacles.add(g.Id, why)
		}
	}
	for why, groups := range obstacles.all {
		result.Obstacles = append(result.Obstacles, groupsText(groups)+": "+why)
	}
	result.OK = len(result.Obstacles) == 0
	return result
}

// LastingObstacles returns those reasons why a node must not stop that no wait removes: the node could not start again and
// is not drained, or a majority would depend on nodes that could not.
func LastingObstacles(s *flotillav1.ClusterStatus, node uint64, now time.Time) (obstacles []string) {
	if CanStop(s, []uint64{node}, now).OK {
		return nil
	}
	concerns := Judge(s, now).ConcernsOfKind(concern.CannotRestart)
	isLost := map[uint64]bool{node: true}
	for _, c := range concerns {
		isLost[c.Node] = true
	}
	isNeeded := map[uint64]bool{node: !newStopCheck(s, nil).isDrained(node)}
	for _, g := range s.GetGroups() {
		voters := slices.DeleteFunc(slices.Clone(g.Replicas), func(r *flotillav1.ReplicaStatus) bool { return r.Role == "learner" })
		remaining := slices.DeleteFunc(slices.Clone(voters), func(r *flotillav1.ReplicaStatus) bool { return isLost[r.NodeId] })
		if len(remaining) > len(voters)/2 {
			continue
		}
		for _, r := range voters {
			isNeeded[r.NodeId] = true
		}
	}
	for _, c := range concerns {
		if isNeeded[c.Node] {
			obstacles = append(obstacles, c.Text)
		}
	}
	return obstacles
}

// stopCheck holds the state of one call of CanStop.
type stopCheck struct {
	*statusIndex
	isStopping map[uint64]bool
	// unreliable has a reason for each node that is ready, but that no group should depend on.
	unreliable map[uint64]string
}

func newStopCheck(s *flotillav1.ClusterStatus, nodes []uint64) stopCheck {
	check := stopCheck{statusIndex: newStatusIndex(s), isStopping: make(map[uint64]bool), unreliable: make(map[uint64]string)}
	maps.Copy(check.isStopping, check.inMaintenance)
	for _, id := range nodes {
		check.isStopping[id] = true
	}
	for _, n := range s.GetNodes() {
		if isBelowReserve(n) {
			check.unreliable[n.Node.GetId()] = "has no disk space"
		}
	}
	return check
}

// isDrained reports whether a node is leaving, and no group depends on it any more.
func (p stopCheck) isDrained(node uint64) bool {
	return p.nodes[node].GetState() == "draining" && !p.hasVoter[node]
}

// obstacleFor returns the reason why a group might not serve after the stop, or "".
func (p stopCheck) obstacleFor(g *flotillav1.GroupStatus) string {
	switch {
	case g.LeaderNode == 0:
		return "there is no leader"
	case g.Joint:
		return "the membership is changing"
	}
	var lostVoters, lostZones, joiningNodes []string
	voters := 0
	for _, r := range g.Replicas {
		if r.Role == "learner" {
			if p.isStopping[r.NodeId] && IsServing(p.nodes[r.NodeId]) {
				joiningNodes = append(joiningNodes, p.name(r.NodeId))
			}
			continue
		}
		voters++
		if why := p.whyLost(g, r); why != "" {
			lostVoters = append(lostVoters, p.name(r.NodeId)+" "+why)
			lostZones = append(lostZones, p.nodes[r.NodeId].GetZone())
		}
	}
	slices.Sort(lostVoters)
	wantedReplicas := int(p.status.GetReplicas())
	switch remainingVoters := voters - len(lostVoters); {
	case remainingVoters <= voters/2:
		return fmt.Sprintf("%d of %d replicas would be left, which is no majority: %s", remainingVoters, voters, strings.Join(lostVoters, ", "))
	case remainingVoters-len(joiningNodes) <= voters/2:
		// The learner could be promoted between this check and the stop.
		return fmt.Sprintf("the new replica on %s may replace one that the majority needs", joinNames(joiningNodes))
	case g.Id != uint64(raft.ConfigGroup) && wantedReplicas > 0 && voters > wantedReplicas && len(lostVoters) > (wantedReplicas-1)/2:
		return fmt.Sprintf("it is shrinking to %s, and may keep the wrong ones: %s", phrase.Count(wantedReplicas, "replica"), strings.Join(lostVoters, ", "))
	case len(lostVoters) > 1 && !isOneZone(lostZones) && p.shrinksForZones(g):
		return fmt.Sprintf("it is about to shrink to %d replicas in different zones, and may keep the wrong ones: %s", configReplicas, strings.Join(lostVoters, ", "))
	}
	if shrunk := p.shrunkConfigGroup(g); shrunk != nil {
		if why := p.obstacleFor(shrunk); why != "" {
			return "it is about to lose its replicas on draining nodes, and then " + why
		}
	}
	return ""
}

// isOneZone reports whether all elements name the same zone.
func isOneZone(names []string) bool {
	return !slices.ContainsFunc(names, func(zone string) bool { return zone == "" || zone != names[0] })
}

// shrinksForZones mirrors a rule of the planner. It reports whether a group is the config group, and may keep only one voter in
// each of three zones at any moment, because only then it survives the loss of any zone.
func (p stopCheck) shrinksForZones(g *flotillav1.GroupStatus) bool {
	if g.Id != uint64(raft.ConfigGroup) || p.plannerWaitsForZones() {
		return false
	}
	voters, votersByZone := 0, make(map[string]int)
	for _, r := range g.Replicas {
		switch node := p.nodes[r.NodeId]; {
		case r.Role == "learner":
		case !IsServing(node):
			// The planner waits for this node. Once that is back, the group lacks one voter less.
			return false
		default:
			voters++
			votersByZone[node.GetZone()]++
		}
	}
	nodesByZone := make(map[string]int)
	for _, node := range p.nodes {
		if isDependable(node) {
			nodesByZone[node.GetZone()]++
		}
	}
	return int(p.status.Replicas) < voters && zones.CanSurviveWithUnzoned(configReplicas, votersByZone) && !zones.CanSurviveWithUnzoned(voters, nodesByZone)
}

// whyLost returns the reason why a voter would not count toward the majority, or "".
func (p stopCheck) whyLost(g *flotillav1.GroupStatus, r *flotillav1.ReplicaStatus) string {
	switch {
	case !IsServing(p.nodes[r.NodeId]):
		return "is down"
	case p.inMaintenance[r.NodeId]:
		return "is in maintenance"
	case p.isStopping[r.NodeId]:
		return "would stop"
	case r.Damaged:
		return "has damaged data"
	case !p.isHealthy(g, r) || !isCaughtUp(r):
		// isHealthy ignores the lag in a group without shards, but such a group may be about to serve one.
		return "has not caught up"
	case p.notReady[r.NodeId] != "":
		return "is not ready"
	}
	return p.unreliable[r.NodeId]
}

// NodesIn returns the nodes of a zone. For the zone "", it returns the nodes that have no zone.
func NodesIn(s *flotillav1.ClusterStatus, zone string) (ids []uint64) {
	for _, n := range s.GetNodes() {
		if n.Node.GetZone() == zone && n.Node.GetState() != "removed" {
			ids = append(ids, n.Node.GetId())
		}
	}
	return ids
}
