package planner

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// In an outage, more than a third of the nodes are down; see State.TooManyDown. Repairs then begin late. This file has
// that rule, and tells operators when they begin.
//
// So many nodes probably share a cause, and often return together. A repair would copy much of the data while the
// others carry all the load. But a zone can also be lost for good, so the wait has an end.

// allowedSilence returns how long a node that is down may be silent before its replicas are replaced.
func allowedSilence(view *clusterView, n topology.Node) time.Duration {
	if view.tooManyDown {
		return view.state.Policy.OutageWait()
	}
	return topology.AllowedSilence(view.state, n)
}

// outageText says when the first of these nodes is replaced.
func outageText(s *topology.State, nodes ...raft.NodeID) string {
	var times []int64
	for _, a := range s.Absences() {
		if a.ReplacedAt != 0 && slices.Contains(nodes, a.Node) {
			times = append(times, a.ReplacedAt)
		}
	}
	if len(times) == 0 {
		return "more than a third of the nodes are down, and no repair is possible with the others"
	}
	return fmt.Sprintf("more than a third of the nodes are down, so the repair waits for %v, and begins at %s",
		s.Policy.OutageWait(), topology.TimeText(slices.Min(times)/1000*1000))
}

// awaitedNodes returns the nodes whose replicas would be replaced by now, or soon, if there were no outage.
func (f *dryRun) awaitedNodes() (nodes []raft.NodeID) {
	if !f.state.TooManyDown() {
		return nil
	}
	for _, n := range f.state.Nodes {
		isAwaited := observedNodeOf(&f.observed, n.ID).Silent < f.state.Policy.OutageWait()
		if n.State == shardmap.NodeDown && !n.Drain && isAwaited && !f.state.Maintenances.Has(n.ID) {
			nodes = append(nodes, n.ID)
		}
	}
	return nodes
}

// outlastOutage lets the wait for these nodes pass, and returns a note that says so.
func (f *dryRun) outlastOutage(nodes []raft.NodeID) string {
	wait := f.state.Policy.OutageWait()
	for i := range f.observed.Nodes {
		if n := &f.observed.Nodes[i]; slices.Contains(nodes, n.ID) {
			n.Silent = wait
		}
	}
	return fmt.Sprintf("more than a third of the nodes would be down, so repairs would begin only after %v, unless the nodes are removed", wait)
}
