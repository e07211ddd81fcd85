package verify

import (
	"cmp"
	"maps"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// This file decides which nodes and groups "flotilla verify" checks, from its options and the cluster's latest status.

// node returns a node of the latest status, or nil.
func (r *run) node(id uint64) *flotillav1.NodeStatus {
	if i := slices.IndexFunc(r.status.Nodes, func(n *flotillav1.NodeStatus) bool { return n.Node.GetId() == id }); i >= 0 {
		return r.status.Nodes[i]
	}
	return nil
}

// group returns a group of the latest status, or nil.
func (r *run) group(id uint64) *flotillav1.GroupStatus {
	i, found := slices.BinarySearchFunc(r.status.Groups, id, func(g *flotillav1.GroupStatus, id uint64) int { return cmp.Compare(g.Id, id) })
	if !found {
		return nil
	}
	return r.status.Groups[i]
}

func (r *run) hasReplica(node, group uint64) bool {
	return slices.ContainsFunc(r.group(group).GetReplicas(), func(s *flotillav1.ReplicaStatus) bool { return s.NodeId == node })
}

// covers reports whether a group exists and is to be checked.
func (r *run) covers(group uint64) bool {
	return r.group(group) != nil && (r.Group == 0 || r.Group == group) && (r.Node == 0 || r.hasReplica(r.Node, group))
}

// coversReplica reports whether a node has a replica of a group that is to be checked.
func (r *run) coversReplica(node, group uint64) bool {
	return r.covers(group) && r.hasReplica(node, group)
}

// plan adds checks for new nodes and groups, and drops the checks of removed ones. It skips a node that is down and has
// no replicas, unless the caller has named it.
func (r *run) plan() {
	bytesByTarget := make(map[target]int64)
	for _, n := range r.status.Nodes {
		isIncludedByDefault := r.Node == 0 && report.IsServing(n.Node)
		if r.Group == 0 && (r.Node == n.Node.GetId() || isIncludedByDefault) {
			bytesByTarget[target{node: n.Node.GetId()}] = 0
		}
	}
	for _, g := range r.status.Groups {
		if !r.covers(g.Id) {
			continue
		}
		bytesByTarget[target{group: g.Id}] = int64(g.Size.GetBytes())
		for _, replica := range g.Replicas {
			if r.Node == 0 || r.Node == replica.NodeId {
				bytesByTarget[target{replica.NodeId, r.Group}] += int64(g.Size.GetBytes())
			}
		}
	}
	maps.DeleteFunc(r.checks, func(t target, _ *check) bool {
		_, isStillWanted := bytesByTarget[t]
		return !isStillWanted && !r.coversReplica(t.node, t.group)
	})
	for t, bytes := range bytesByTarget {
		r.checkOf(t).estimatedBytes = bytes
	}
}

// checkOf returns the check of a target. If there is none yet, it creates one and marks it as due.
func (r *run) checkOf(t target) *check {
	if r.checks[t] == nil {
		r.checks[t] = &check{target: t, trustedNode: r.TrustedNode, isDue: true, err: errNotRun}
	}
	return r.checks[t]
}

func (r *run) subject(t target) Subject {
	return Subject{Group: t.group, Node: t.node, NodeName: r.node(t.node).GetNode().GetName()}
}
