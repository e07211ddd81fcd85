package report

import (
	"fmt"
	"slices"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/concern"
)

// This file parses the lines that say what a cluster or a node is waiting for. Their prefixes are the same in all
// releases.

// IsWaitForMoreNodes reports whether a line says that the config group waits for more nodes than the cluster has. That is
// not a problem, because a cluster of one or two nodes may be intended.
func IsWaitForMoreNodes(s *flotillav1.ClusterStatus, line string) bool {
	replicas := 0
	if _, err := fmt.Sscanf(line, "the config group to have %d replicas", &replicas); err != nil {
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

// isWaitForLeader reports whether a line is about a missing leader.
func isWaitForLeader(line string) bool { return strings.HasPrefix(line, "a leader of group ") }

// notReadyReason returns the first reason why a node is not ready, or "". It skips waits whose cause lies
// outside the node; see isExternal.
func (c *statusIndex) notReadyReason(n *flotillav1.NodeStatus) string {
	for _, reason := range n.NotReady {
		if reason != "more of the same kind" && !c.isExternal(n.Node.GetId(), reason) {
			return reason
		}
	}
	if c.status.Health != nil {
		return ""
	}
	for _, line := range c.status.WaitingFor {
		if reason, ok := strings.CutPrefix(line, nameOf(n.Node)+": "); ok {
			return reason
		}
	}
	return ""
}

// isExternal reports whether the cause of a wait lies outside the node. That is so if the group has no leader at all,
// or if the node's replica was removed. A node keeps waiting for a removed replica until it gets the new shard map.
func (c *statusIndex) isExternal(node uint64, line string) bool {
	var group uint64
	_, rest, _ := strings.Cut(line, " of group ")
	if _, err := fmt.Sscanf(rest, "%d", &group); err != nil {
		return false
	}
	isOwnVoter := func(r *flotillav1.ReplicaStatus) bool { return r.NodeId == node && r.Role != "learner" }
	needsNode := func(g *flotillav1.GroupStatus) bool {
		return g.Id == group && slices.ContainsFunc(g.Replicas, isOwnVoter)
	}
	if isWaitForLeader(line) && !c.hasLeader[group] {
		return true
	}
	return !slices.ContainsFunc(c.status.Groups, needsNode)
}

const readinessHidden = "an earlier release does not say whether nodes are ready while a move or an operation runs"

// hidesReadiness reports whether a status of release 0.4.0 or earlier may leave out nodes that are not ready. Those
// releases list them only if the cluster waits for nothing else.
func hidesReadiness(s *flotillav1.ClusterStatus) bool {
	return s.GetHealth() == nil && slices.ContainsFunc(s.GetWaitingFor(), func(line string) bool {
		return strings.HasPrefix(line, "move ") || strings.HasPrefix(line, "operation ")
	})
}

// addReportedByOldRelease derives concerns from the text lines in a status of release 0.4.0 or earlier. Those lines
// do not tell whether a move makes progress.
func (j *judge) addReportedByOldRelease() {
	if hidesReadiness(j.status) {
		j.add(Problem, concern.NotReady, readinessHidden)
	}
	for _, line := range j.status.GetWaitingFor() {
		switch firstWord, _, _ := strings.Cut(line, " "); {
		case firstWord == "move" || firstWord == "operation" || IsWaitForMoreNodes(j.status, line):
		case firstWord == "node" || firstWord == "more" || isWaitForLeader(line): // Other rules report these.
		default:
			j.add(Problem, concern.NotReady, "waiting for: %s", line)
		}
	}
	for _, warning := range j.status.GetWarnings() {
		j.add(Warning, concern.Other, "%s", warning)
	}
}
