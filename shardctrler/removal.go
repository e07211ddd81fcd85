package shardctrler

import (
	"context"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// recoveryWaitMax is how long the removal of a node waits for groups that are being recovered.
	recoveryWaitMax    = 1500 * time.Millisecond
	recoveryCheckEvery = 20 * time.Millisecond
)

// awaitRecoveries waits briefly until no group is being recovered. Until then, such a group's lost nodes still count as
// its voters, so their removal would be refused.
func (c *Controller) awaitRecoveries(ctx context.Context) {
	isRecovery := func(o topology.Operation) bool {
		_, ok := o.Body.(topology.Recover)
		return ok
	}
	for began := time.Now(); time.Since(began) < recoveryWaitMax; sleep(ctx, recoveryCheckEvery) {
		// The caller reads the state again, and reports an error then.
		if s, err := c.leaderState(ctx); err != nil || ctx.Err() != nil || !slices.ContainsFunc(s.Operations, isRecovery) {
			return
		}
	}
}

// checkRemoval refuses to remove a node that a group needs to elect a leader, and accepts all other requests.
// The state machine's own check merely counts the nodes that are up. It does not know that some replicas have lost log
// entries and cannot vote. The node that is to be removed may then have the only copy of those entries, and a removed
// node can never return.
func (c *Controller) checkRemoval(ctx context.Context, s *topology.State, observed topology.Observed, r *flotillav1.ChangeClusterRequest) error {
	node := raft.NodeID(r.GetRemoveNode())
	if s.IsUp(node) {
		return nil // The state machine checks running nodes: it refuses unless the node is drained.
	}
	if err := planner.CheckLastIntactCopy(s, observed, node); err != nil && !r.GetAcceptLoss() {
		return err
	}
	for _, g := range s.Groups {
		isVoter := slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == node && !m.Learner })
		if !isVoter || !g.Born || slices.ContainsFunc(observed.Groups, func(group topology.ObservedGroup) bool { return group.ID == g.ID }) {
			continue
		}
		liveMembersMap := *s.Map()
		liveMembersMap.Nodes = slices.DeleteFunc(slices.Clone(liveMembersMap.Nodes), func(n shardmap.Node) bool {
			return !s.IsUp(n.ID) || !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == n.ID })
		})
		reports := receivedReports(c.collect(ctx, &liveMembersMap, &flotillav1.GetNodeReportRequest{ReplicaOf: uint64(g.ID)}))
		if blockingNodes := blockingVoters(g, reports); len(blockingNodes) > 0 {
			return topology.Stalef("group %d cannot elect a leader without node %d, because nodes %v have lost log entries: "+
				"bring the node back. If it is permanently lost, run `flotilla group recover %d` first", g.ID, phrase.Node(node), blockingNodes, g.ID)
		}
	}
	return nil
}

// blockingVoters returns the nodes whose voters have lost log entries, and so cannot vote. It returns nil if the intact
// voters that have reported are a majority without them.
func blockingVoters(g topology.Group, reports []*flotillav1.NodeReport) (blockingNodes []raft.NodeID) {
	voters, intact := 0, 0
	for _, m := range g.Members {
		if m.Learner {
			continue
		}
		voters++
		i := slices.IndexFunc(reports, func(r *flotillav1.NodeReport) bool { return raft.NodeID(r.GetNodeId()) == m.Node })
		if i < 0 {
			continue
		}
		if replica := reports[i].GetReplica(); replica.GetReplicaId() == uint64(m.Replica) && !replica.GetSuspect() {
			intact++
		} else {
			blockingNodes = append(blockingNodes, m.Node)
		}
	}
	if intact > voters/2 {
		return nil
	}
	return blockingNodes
}
