package report

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/zones"
)

// Order is an operator's command that may reduce the cluster's fault tolerance.
type Order struct {
	// LeavingNodes lists the nodes to drain or remove.
	LeavingNodes []uint64
	// Replicas is the new number of replicas, or 0 if it does not change.
	Replicas int
}

// LostTolerance describes the fault tolerance that the cluster would lose through the order, or returns "". It compares the
// best possible placements before and after the order, so it treats nodes that are down as available.
func (o Order) LostTolerance(s *flotillav1.ClusterStatus) string {
	failures, survivesZone := Order{}.tolerance(s)
	failuresAfter, survivesZoneAfter := o.tolerance(s)
	var losses []string
	if failuresAfter < failures {
		losses = append(losses, fmt.Sprintf("each group survives %s instead of %d", phrase.Count(failuresAfter, "node failure"), failures))
	}
	if survivesZone && !survivesZoneAfter {
		losses = append(losses, "the cluster no longer survives the loss of any one zone")
	}
	if len(losses) == 0 {
		return ""
	}
	return "after this change, " + strings.Join(losses, ", and ")
}

// tolerance returns how many node failures each group tolerates after the order, and whether it tolerates the loss of
// any one zone.
func (o Order) tolerance(s *flotillav1.ClusterStatus) (failures int, survivesZone bool) {
	nodes, byZone, capacity := 0, make(map[string]int), make(map[string]float64)
	leaving := slices.Concat(o.LeavingNodes, s.GetHealth().GetDrainedNodes())
	for _, n := range s.GetNodes() {
		if state := n.Node.GetState(); state == "draining" || state == "removed" || slices.Contains(leaving, n.Node.GetId()) {
			continue
		}
		nodes++
		if zone := n.Node.GetZone(); zone != "" {
			byZone[zone]++
			capacity[zone] += capacityOf(n)
		}
	}
	voters := max(1, min(nodes, cmp.Or(o.Replicas, int(s.GetReplicas()))))
	return (voters - 1) / 2, zones.CanSurviveZoneLoss(voters, byZone) && disksFit(s, voters, byZone, capacity)
}

// diskFillMax is the fraction of a disk up to which the planner fills it.
const diskFillMax = 0.85

// capacityOf estimates how many bytes of replicas the planner would put on a node.
func capacityOf(n *flotillav1.NodeStatus) float64 {
	if n.DiskTotal == 0 {
		return math.Inf(1)
	}
	usable := float64(min(n.DiskTotal, 2*(n.StoredBytes+n.DiskFree))) // Other programs may use most of the disk.
	keptFree := max((1-diskFillMax)*usable, float64(n.DiskReserve))
	return float64(n.StoredBytes) + max(0, float64(n.DiskFree)-keptFree)
}

// disksFit reports whether all replicas fit on the disks, provided that no zone holds more replicas of a group than
// the group can lose.
func disksFit(s *flotillav1.ClusterStatus, voters int, nodes map[string]int, capacity map[string]float64) bool {
	var dataBytes, placedBytes float64
	for _, g := range s.GetGroups() {
		dataBytes += float64(g.Size.GetBytes())
	}
	for zone, n := range nodes {
		placedBytes += min(capacity[zone], dataBytes*float64(min(n, (voters-1)/2)))
	}
	return placedBytes >= dataBytes*float64(voters)
}
