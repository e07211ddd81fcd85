package report

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/zones"
)

// Order is a change that may lower what a cluster survives.
type Order struct {
	// Without has the nodes that are drained or removed.
	Without []uint64
	// Replicas is the new setting, or 0 if that stays.
	Replicas int
}

// Lowers says in a sentence what the cluster would no longer survive after an order, or returns "". It compares the
// best placements before and after, so it counts nodes that are down, and ignores full disks.
func (o Order) Lowers(s *flotillav1.ClusterStatus) string {
	failures, zone := Order{}.survives(s)
	failuresAfter, zoneAfter := o.survives(s)
	var losses []string
	if failuresAfter < failures {
		losses = append(losses, fmt.Sprintf("each group survives %s instead of %d", Counted(failuresAfter, "node failure"), failures))
	}
	if zone && !zoneAfter {
		losses = append(losses, "the cluster no longer survives the loss of any one zone")
	}
	if len(losses) == 0 {
		return ""
	}
	return "after this change, " + strings.Join(losses, ", and ")
}

// survives returns how many nodes of a group may fail after the order, and whether any one zone may.
func (o Order) survives(s *flotillav1.ClusterStatus) (failures int, zone bool) {
	nodes, byZone := 0, make(map[string]int)
	leaving := slices.Concat(o.Without, s.GetHealth().GetDrainedNodes())
	for _, n := range s.GetNodes() {
		if state := n.Node.GetState(); state == "draining" || state == "removed" || slices.Contains(leaving, n.Node.GetId()) {
			continue
		}
		nodes++
		if zone := n.Node.GetZone(); zone != "" {
			byZone[zone]++
		}
	}
	voters := max(1, min(nodes, cmp.Or(o.Replicas, int(s.GetReplicas()))))
	return (voters - 1) / 2, zones.Fit(voters, byZone)
}
