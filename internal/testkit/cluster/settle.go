package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/protocol/waits"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// callTimeout limits one call to a node, which may be paused or cut off.
const callTimeout = 10 * time.Second

// Settle waits until the cluster has nothing left to do by itself:
//
//   - Each running node is ready, counts as up, and has the newest shard map. The other nodes count as down.
//   - Each group has a leader and knows its shards. With WaitForPreferredLeaders, no group whose members all run is
//     about to change its leader.
//   - Each replica on a running node is a voter that has caught up.
//   - No shard moves.
//   - If all nodes run, the status lists no work in progress, and all groups have all their replicas.
//
// Clients may be busy meanwhile. All links must work, and each group needs a majority.
func (c *Cluster) Settle() {
	c.t.Helper()
	wait.NoError(c.t, c.CheckSettled)
}

// CheckSettled returns why the cluster has not settled, or nil.
func (c *Cluster) CheckSettled() error {
	running := c.RunningNodes()
	if len(running) == 0 {
		return wait.Permanent(errors.New("no node runs"))
	}
	for _, i := range running {
		if err := c.Nodes[i].latestRun.CheckReady(); err != nil {
			return err
		}
	}
	m, err := c.mapAt(running[0], true /* linearizable */)
	if err != nil {
		return err
	}
	s, err := c.StatusAt(running[0])
	if err != nil {
		return err
	}
	if err := errors.Join(c.unsettledNodes(m), c.unsettledGroups(m, s)); err != nil {
		return err
	}
	if len(s.Moves) > 0 {
		return fmt.Errorf("shard %d is moving", s.Moves[0].Shard)
	}
	allRun := !slices.ContainsFunc(m.Nodes, func(n *flotillav1.Node) bool { return n.State != "removed" && !c.isNodeRunning(m, n.Id) })
	if problems := unfinishedWork(s); allRun && len(problems) > 0 {
		return fmt.Errorf("the status has problems: %q", problems)
	}
	// This comes last, so that the map has not changed during the other checks.
	for _, i := range running {
		nodeMap, err := c.mapAt(i, false /* linearizable */)
		if err != nil {
			return err
		}
		if nodeMap.Revision != m.Revision {
			return fmt.Errorf("%s has revision %d of the map, not %d", c.Nodes[i].Name, nodeMap.Revision, m.Revision)
		}
	}
	return nil
}

// unfinishedWork lists the work in progress and the problems of groups. It omits problems with disks and TLS files,
// which need an operator.
func unfinishedWork(s *flotillav1.ClusterStatus) []string {
	descriptions := waits.Texts(slices.DeleteFunc(slices.Clone(waits.OfCluster(s)), func(w *flotillav1.Wait) bool { return report.IsWaitForMoreNodes(s, w) }))
	operatorKinds := []concern.Kind{concern.CannotRestart, concern.FileDamaged, concern.DiskFull, concern.WritesRefused}
	for _, c := range report.Judge(s, time.Now()).Concerns {
		if c.Level == report.Problem && !slices.Contains(operatorKinds, c.Kind) {
			descriptions = append(descriptions, c.Text)
		}
	}
	return descriptions
}

func (c *Cluster) unsettledNodes(m *flotillav1.ShardMap) error {
	for _, n := range m.Nodes {
		isRunning := c.isNodeRunning(m, n.Id)
		isWronglyUp := n.State == "up" && !isRunning
		isWronglyDown := n.State == "down" && isRunning
		if isWronglyUp || isWronglyDown {
			return fmt.Errorf("%s counts as %s", n.Name, n.State)
		}
	}
	return nil
}

func (c *Cluster) unsettledGroups(m *flotillav1.ShardMap, s *flotillav1.ClusterStatus) error {
	for _, plannedGroup := range m.Groups {
		position := slices.IndexFunc(s.Groups, func(g *flotillav1.GroupStatus) bool { return g.Id == plannedGroup.Id })
		if position < 0 {
			return fmt.Errorf("the status lacks group %d", plannedGroup.Id)
		}
		g := s.Groups[position]
		// While a member is down, another node may lead instead of the preferred one.
		allRun := !slices.ContainsFunc(g.Replicas, func(r *flotillav1.ReplicaStatus) bool { return !c.isNodeRunning(m, r.NodeId) })
		switch {
		case !c.isNodeRunning(m, g.LeaderNode):
			return fmt.Errorf("group %d has no leader", g.Id)
		case c.WaitForPreferredLeaders && allRun && g.LeaderNode != plannedGroup.PreferredNode && c.isNodeRunning(m, plannedGroup.PreferredNode):
			return fmt.Errorf("node %d leads group %d, but node %d is preferred", g.LeaderNode, g.Id, plannedGroup.PreferredNode)
		case g.Level != 0 && g.Level < s.Level:
			return fmt.Errorf("group %d has feature level %d of %d", g.Id, g.Level, s.Level)
		case g.Joint || len(g.Replicas) != len(plannedGroup.Members):
			return fmt.Errorf("the membership of group %d is changing", g.Id)
		}
		for _, r := range g.Replicas {
			if c.isNodeRunning(m, r.NodeId) && (r.Role == "learner" || r.Suspect || r.Damaged || r.MatchLag < 0) {
				return fmt.Errorf("the replica of group %d on node %d is catching up", g.Id, r.NodeId)
			}
		}
		for _, member := range plannedGroup.Members {
			if member.Learner && c.isNodeRunning(m, member.NodeId) {
				return fmt.Errorf("the replica of group %d on node %d is a learner in the map", g.Id, member.NodeId)
			}
		}
	}
	return nil
}

func (c *Cluster) isNodeRunning(m *flotillav1.ShardMap, id uint64) bool {
	i := c.nodeIndex(m, id)
	return i >= 0 && c.IsRunning(i)
}

// nodeIndex returns the index in c.Nodes of the node with the given ID, or -1 if it is unknown or removed.
func (c *Cluster) nodeIndex(m *flotillav1.ShardMap, id uint64) int {
	for _, n := range m.Nodes {
		if n.Id == id && n.State != "removed" {
			return slices.IndexFunc(c.Nodes, func(node *Node) bool { return node.Name == n.Name })
		}
	}
	return -1
}

// StatusAt asks a node for the cluster's status. Any goroutine may call it.
func (c *Cluster) StatusAt(i int) (*flotillav1.ClusterStatus, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	s, err := c.ClusterClient(i).GetStatus(ctx, new(flotillav1.GetStatusRequest))
	if err != nil {
		return nil, fmt.Errorf("the status at %s: %w", c.Nodes[i].Name, err)
	}
	return s, nil
}

// mapAt returns a node's own shard map, or the cluster's latest one if linearizable is true.
func (c *Cluster) mapAt(i int, linearizable bool) (*flotillav1.ShardMap, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	m, err := c.ClusterClient(i).GetMap(ctx, &flotillav1.GetMapRequest{Linearizable: linearizable, AnyHash: true})
	if err != nil {
		return nil, fmt.Errorf("the map at %s: %w", c.Nodes[i].Name, err)
	}
	return m, nil
}
