package report

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/waits"
)

// This file judges what a cluster or a node is waiting for.

// IsWaitForMoreNodes reports whether the config group waits for more nodes than the cluster has. That is not a problem,
// because a cluster of one or two nodes may be intended.
func IsWaitForMoreNodes(s *flotillav1.ClusterStatus, w *flotillav1.Wait) bool {
	if w.Kind != flotillav1.Wait_CONFIG_REPLICAS {
		return false
	}
	nodes := 0
	for _, n := range s.Nodes {
		if n.Node.GetState() != "removed" {
			nodes++
		}
	}
	return nodes < int(w.Replicas)
}

// notReadyReason returns the first reason why a node is not ready, or "". It skips waits whose cause lies
// outside the node; see isExternal.
func (c *statusIndex) notReadyReason(n *flotillav1.NodeStatus) string {
	for _, w := range waits.Read(n.Waits, n.NotReady) {
		if w.Kind != flotillav1.Wait_OMITTED && !c.isExternal(n.Node.GetId(), w) {
			return w.Text
		}
	}
	return ""
}

// isExternal reports whether the cause of a wait lies outside the node. That is so if the group has no leader at all,
// or if the node's replica was removed. A node keeps waiting for a removed replica until it gets the new shard map.
func (c *statusIndex) isExternal(node uint64, w *flotillav1.Wait) bool {
	group := w.Group
	if group == 0 {
		return false
	}
	isOwnVoter := func(r *flotillav1.ReplicaStatus) bool { return r.NodeId == node && r.Role != "learner" }
	needsNode := func(g *flotillav1.GroupStatus) bool {
		return g.Id == group && slices.ContainsFunc(g.Replicas, isOwnVoter)
	}
	if w.Kind == flotillav1.Wait_LEADER && !c.hasLeader[group] {
		return true
	}
	return !slices.ContainsFunc(c.status.Groups, needsNode)
}
