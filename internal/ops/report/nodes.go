package report

import (
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
)

// DrainTexts returns a line about the nodes that are being drained, and one about those that are empty by now.
func DrainTexts(s *flotillav1.ClusterStatus) (lines []string) {
	replicas := make(map[uint64]int)
	for _, g := range s.GetGroups() {
		for _, r := range g.Replicas {
			replicas[r.NodeId]++
		}
	}
	var draining, drained []string
	left := 0
	for _, n := range s.GetNodes() {
		switch id := n.Node.GetId(); {
		case n.Node.GetState() != "draining":
		case replicas[id] > 0 || n.Replicas > 0: // The node keeps a replica until its group has committed the change.
			draining, left = append(draining, nameOf(n.Node)), left+max(replicas[id], int(n.Replicas))
		default:
			drained = append(drained, nameOf(n.Node))
		}
	}
	if len(draining) > 0 {
		text := fmt.Sprintf("%s being drained, with %s left", namesAre(draining), phrase.Count(left, "replica"))
		switch {
		case s.GetHolds().GetPause() != nil:
			text += ": the drain waits until moves are resumed"
		case s.GetHolds().GetCancellation() != nil:
			text += ": drains ordered before the cancellation wait until it ends"
		}
		lines = append(lines, text)
	}
	if len(drained) > 0 {
		lines = append(lines, namesAre(drained)+" drained, and may be stopped and removed")
	}
	return lines
}

func namesAre(names []string) string {
	if len(names) == 1 {
		return names[0] + " is"
	}
	return joinNames(names) + " are"
}

// NodesOfUnknownSize returns the nodes whose StoredBytes is incomplete, because only its leader reports the size of a group.
func NodesOfUnknownSize(s *flotillav1.ClusterStatus) map[uint64]bool {
	nodes := make(map[uint64]bool)
	for _, g := range s.GetGroups() {
		if g.Shards == 0 || g.Size != nil {
			continue
		}
		for _, r := range g.Replicas {
			if r.Role != "learner" {
				nodes[r.NodeId] = true
			}
		}
	}
	return nodes
}
