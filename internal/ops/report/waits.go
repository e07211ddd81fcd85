package report

import (
	"fmt"
	"slices"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/concern"
)

// The lines of what a cluster or a node waits for begin alike in all releases.

// IsForMoreNodes reports whether the config group only waits for a third node. That is no
// problem: a cluster of one or two nodes may be meant to stay as it is.
func IsForMoreNodes(s *flotillav1.ClusterStatus, what string) bool {
	replicas := 0
	if _, err := fmt.Sscanf(what, "the config group to have %d replicas", &replicas); err != nil {
		return false
	}
	nodes := 0
	for _, n := range s.Nodes {
		if n.Node.GetState() != "removed" {
			nodes++
		}
	}
	return nodes < replicas
}

// isForLeader reports whether a line waits for a leader of a group.
func isForLeader(what string) bool { return strings.HasPrefix(what, "a leader of group ") }

// ownWait returns the first thing that keeps a node from being ready, or "".
func (c *counting) ownWait(n *flotillav1.NodeStatus) string {
	for _, what := range n.NotReady {
		if what != "more of the same kind" && !c.excuses(n.Node.GetId(), what) {
			return what
		}
	}
	if c.status.Health != nil {
		return ""
	}
	for _, line := range c.status.WaitingFor {
		if what, own := strings.CutPrefix(line, nameOf(n.Node)+": "); own {
			return what
		}
	}
	return ""
}

// excuses reports whether a wait is not the node's fault: its group has no leader at all, or no longer needs the node.
// A node waits for a replica that was removed until its map says so.
func (c *counting) excuses(node uint64, what string) bool {
	var group uint64
	_, rest, _ := strings.Cut(what, " of group ")
	if _, err := fmt.Sscanf(rest, "%d", &group); err != nil {
		return false
	}
	votes := func(r *flotillav1.ReplicaStatus) bool { return r.NodeId == node && r.Role != "learner" }
	needs := func(g *flotillav1.GroupStatus) bool { return g.Id == group && slices.ContainsFunc(g.Replicas, votes) }
	return isForLeader(what) && !c.led[group] || !slices.ContainsFunc(c.status.Groups, needs)
}

const readinessHidden = "an earlier release does not say whether nodes are ready while a move or an operation runs"

// hidesReadiness reports whether a status of release 0.4.0 or earlier may leave out nodes that are not ready. Those
// releases list them only if the cluster waits for nothing else.
func hidesReadiness(s *flotillav1.ClusterStatus) bool {
	return s.GetHealth() == nil && slices.ContainsFunc(s.GetWaitingFor(), func(what string) bool {
		return strings.HasPrefix(what, "move ") || strings.HasPrefix(what, "operation ")
	})
}

// reportedByOldRelease judges the lines in a status of release 0.4.0 or earlier. They do not tell whether a move makes
// progress.
func (j *judge) reportedByOldRelease() {
	if hidesReadiness(j.status) {
		j.add(Problem, concern.NotReady, readinessHidden)
	}
	for _, what := range j.status.GetWaitingFor() {
		switch first, _, _ := strings.Cut(what, " "); {
		case first == "move" || first == "operation" || IsForMoreNodes(j.status, what):
		case first == "node" || first == "more" || isForLeader(what): // Other rules report these.
		default:
			j.add(Problem, concern.NotReady, "waiting for: %s", what)
		}
	}
	for _, what := range j.status.GetWarnings() {
		j.add(Warning, concern.Other, "%s", what)
	}
}
