package shardctrler

import (
	"context"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ChangeCluster changes groups and nodes on an operator's order. If the request sets DryRun, it only
// says what would happen.
func (c *Controller) ChangeCluster(ctx context.Context, r *flotillav1.ChangeClusterRequest) (*flotillav1.ChangeClusterResponse, error) {
	local := func(ctx context.Context) (*flotillav1.ChangeClusterResponse, error) {
		if r.GetRemoveNode() != 0 {
			c.awaitRecoveries(ctx)
		}
		switch _, isRecover := r.Change.(*flotillav1.ChangeClusterRequest_RecoverGroup); {
		case isRecover:
			// A recovery does not call recordSilent, because it has its own rules for nodes that have just failed.
			return c.recoverGroup(ctx, r.GetRecoverGroup(), r.DryRun)
		case r.DryRun:
			return c.dryRunChange(ctx, r)
		}
		return c.changeCluster(ctx, r)
	}
	if raft.NodeID(r.GetRemoveNode()) == c.self() {
		// A node stops as soon as its map shows its removal, so it must respond before that.
		return forwardOrderWithoutWait(ctx, c, flotillav1.ClusterClient.ChangeCluster, r, local)
	}
	return forwardOrder(ctx, c, flotillav1.ClusterClient.ChangeCluster, r, local)
}

// dryRunChange predicts the effect of a change. It runs on the leader of the config group.
func (c *Controller) dryRunChange(ctx context.Context, r *flotillav1.ChangeClusterRequest) (
	*flotillav1.ChangeClusterResponse, error) {
	s, err := c.servingState(ctx)
	if err == nil {
		s, err = c.recordSilent(ctx, s)
	}
	if err != nil {
		return nil, err
	}
	if selection := r.GetRemakeShards(); selection != nil {
		return dryRunRemake(s, selection)
	}
	observed := c.observeCluster(ctx, s)
	if err := c.checkRemoval(ctx, s, observed, r); err != nil {
		return nil, err
	}
	return dryRunResponse(ctx, s, observed, r)
}

// changeCluster applies a change. It runs on the leader of the config group.
func (c *Controller) changeCluster(ctx context.Context, r *flotillav1.ChangeClusterRequest) (
	*flotillav1.ChangeClusterResponse, error) {
	buildCommand := func(s *topology.State) (topology.Command, error) {
		s, err := c.recordSilent(ctx, s)
		if err != nil {
			return nil, err
		}
		observed := c.observeCluster(ctx, s)
		command, err := changeFromWire(s, observed, r)
		if err != nil {
			return nil, err
		}
		if command == nil {
			return nil, topology.Invalidf("the request names no change")
		}
		if err := c.checkRemoval(ctx, s, observed, r); err != nil {
			return nil, err
		}
		return command, planner.CheckRoom(s, observed, command)
	}
	outcome, _, err := c.decideOrder(ctx, order{subject: subjectLayout, command: buildCommand})
	if err != nil {
		return nil, err
	}
	w := &flotillav1.ChangeClusterResponse{ConfigNum: uint64(outcome.Config), GroupsFixed: outcome.GroupsFixed, MoveId: uint64(outcome.Move)}
	for _, g := range outcome.Groups {
		w.Groups = append(w.Groups, uint64(g))
	}
	if removed := r.GetRemoveGroup(); removed != 0 {
		w.Groups = []uint64{removed}
	}
	return w, nil
}

// observeLiveness returns an observation that only says which nodes respond. It calls no other node, and includes
// no groups.
func (c *Controller) observeLiveness(s *topology.State) topology.Observed {
	var o topology.Observed
	for _, n := range s.Nodes {
		observed := topology.ObservedNode{ID: n.ID, Alive: n.ID == c.self() || c.options.Alive(n.ID)}
		observed.Ready = observed.Alive
		if !observed.Alive {
			observed.Silent = topology.DownAfter
			if n.State == shardmap.NodeDown {
				observed.Silent += max(0, time.Since(time.UnixMilli(n.Since)))
			}
		}
		o.Nodes = append(o.Nodes, observed)
	}
	return o
}

// changeFromWire converts a request to a command. It returns nil if the request names no change.
func changeFromWire(s *topology.State, observed topology.Observed, r *flotillav1.ChangeClusterRequest) (topology.Command, error) {
	switch change := r.Change.(type) {
	case *flotillav1.ChangeClusterRequest_AddGroups:
		return planner.AddGroupsCommand(s, observed, int(change.AddGroups), shardmap.ConfigNum(r.Config))
	case *flotillav1.ChangeClusterRequest_RemoveGroup:
		return topology.RemoveGroup{Group: raft.GroupID(change.RemoveGroup)}, nil
	case *flotillav1.ChangeClusterRequest_DrainNode:
		return topology.DrainNode{Node: raft.NodeID(change.DrainNode)}, nil
	case *flotillav1.ChangeClusterRequest_UndrainNode:
		return topology.DrainNode{Node: raft.NodeID(change.UndrainNode), Back: true}, nil
	case *flotillav1.ChangeClusterRequest_MaintainNode:
		return maintenanceFromWire(s, observed, change.MaintainNode)
	case *flotillav1.ChangeClusterRequest_RemoveNode:
		return topology.RemoveNode{Node: raft.NodeID(change.RemoveNode)}, nil
	case *flotillav1.ChangeClusterRequest_RemakeShard:
		return topology.RemakeShard{Shard: shardmap.ShardID(change.RemakeShard)}, nil
	case *flotillav1.ChangeClusterRequest_RemakeShards:
		return remakeCommand(s, change.RemakeShards)
	case *flotillav1.ChangeClusterRequest_FinishMove:
		return topology.FinishMove{Move: topology.OperationID(change.FinishMove)}, nil
	case *flotillav1.ChangeClusterRequest_MoveShard:
		return orderFromWire(change.MoveShard), nil
	}
	return goalFromWire(s, r)
}

// addedNodesMax limits the nodes that one dry run can add.
const addedNodesMax = 64

func dryRunResponse(ctx context.Context, s *topology.State, observed topology.Observed, r *flotillav1.ChangeClusterRequest) (*flotillav1.ChangeClusterResponse, error) {
	if len(r.AddNodes) > addedNodesMax {
		return nil, topology.Invalidf("%d added nodes: want at most %d", len(r.AddNodes), addedNodesMax)
	}
	whatIf := planner.WhatIf{Add: r.AddNodes}
	var err error
	if groups, addsGroups := r.Change.(*flotillav1.ChangeClusterRequest_AddGroups); addsGroups {
		whatIf.Groups = int(groups.AddGroups)
	} else if whatIf.Command, err = changeFromWire(s, observed, r); err != nil {
		return nil, err
	}
	for _, id := range r.LoseNodes {
		whatIf.Lose = append(whatIf.Lose, raft.NodeID(id))
	}
	forecast, err := planner.Predict(ctx.Err, s, observed, whatIf)
	if err != nil {
		return nil, err
	}
	return &flotillav1.ChangeClusterResponse{Foresight: forecastToWire(forecast, s.Names())}, nil
}

func forecastToWire(f planner.Forecast, namer phrase.Names) *flotillav1.Foresight {
	w := &flotillav1.Foresight{WaitingFor: f.Waits, CopiedBytes: f.Copied, CutShort: new(f.IsCutShort)}
	for _, n := range f.Nodes {
		w.Nodes = append(w.Nodes, &flotillav1.NodeChange{NodeId: uint64(n.Node), Name: n.Name, BytesBefore: n.Before, BytesAfter: n.After, DiskTotal: n.Disk})
	}
	for _, s := range f.Shards {
		w.Shards = append(w.Shards, &flotillav1.ShardChange{Shard: uint64(s.Shard), From: uint64(s.From), To: uint64(s.To), Bytes: s.Bytes})
	}
	for _, r := range f.Replicas {
		w.Replicas = append(w.Replicas, &flotillav1.ReplicaChange{Group: uint64(r.Group), Before: convertIDs[uint64](r.Before), After: convertIDs[uint64](r.After), Bytes: r.Bytes})
	}
	for _, l := range f.Leaders {
		w.Leaders = append(w.Leaders, &flotillav1.LeaderChange{Group: uint64(l.Group), From: uint64(l.From), To: uint64(l.To)})
	}
	for _, o := range f.Steps {
		w.Steps = append(w.Steps, namer.Sprintf("%s: %s", planner.OperationText(o), storedtext.Reason(o.Reason)))
	}
	return w
}

// Explain says why a shard, a group or a node is placed as it is, or why the planner made a decision.
func (c *Controller) Explain(ctx context.Context, r *flotillav1.ExplainRequest) (*flotillav1.Explanation, error) {
	return forward(ctx, c, flotillav1.ClusterClient.Explain, r, func(ctx context.Context) (*flotillav1.Explanation, error) {
		s, err := c.servingState(ctx)
		if err != nil {
			return nil, err
		}
		x, err := c.explain(ctx, s, r)
		if err != nil {
			return nil, err
		}
		return explanationToWire(x, s.Names()), nil
	})
}

func (c *Controller) explain(ctx context.Context, s *topology.State, r *flotillav1.ExplainRequest) (*planner.Explanation, error) {
	// As in the status, a node without a report does not respond. Unlike an order, a question does not mark it as down.
	var reports []nodeResponse
	observe := func() topology.Observed {
		reports = c.collect(ctx, s.Map(), new(flotillav1.GetNodeReportRequest))
		o := c.observeReports(s, receivedReports(reports))
		for i := range o.Nodes {
			n := &o.Nodes[i]
			n.Alive = n.Alive && slices.ContainsFunc(reports, func(r nodeResponse) bool { return r.node == n.ID && r.report != nil })
			n.Ready = n.Ready && n.Alive
		}
		return o
	}
	switch subject := r.What.(type) {
	case *flotillav1.ExplainRequest_Shard:
		return planner.ExplainShard(s, observe(), shardmap.ShardID(subject.Shard))
	case *flotillav1.ExplainRequest_Group:
		observed := observe()
		if turn := c.lastTurn.Load(); turn != nil {
			planner.CopyLeaderHolds(&observed, turn.observed)
		}
		return planner.ExplainGroup(s, observed, raft.GroupID(subject.Group))
	case *flotillav1.ExplainRequest_Node:
		x, err := planner.ExplainNode(s, observe(), raft.NodeID(subject.Node))
		for _, r := range receivedReports(reports) {
			if err == nil && r.NodeId == subject.Node {
				// A quick restart does not change the state of a node.
				started := time.Now().UnixMilli() - r.UptimeMs
				x.Facts = slices.Insert(x.Facts, 1, "its process started at "+topology.TimeText(started/1000*1000))
			}
		}
		return x, err
	case *flotillav1.ExplainRequest_Decision:
		return planner.ExplainDecision(s, topology.DecisionID(subject.Decision))
	}
	return nil, topology.Invalidf("the request must name a shard, a group, a node or a decision")
}

// observeCluster asks all nodes for their reports, and returns the resulting observation.
func (c *Controller) observeCluster(ctx context.Context, s *topology.State) topology.Observed {
	return c.observeReports(s, receivedReports(c.collect(ctx, s.Map(), new(flotillav1.GetNodeReportRequest))))
}

// observeReports builds an observation from the given reports.
func (c *Controller) observeReports(s *topology.State, reports []*flotillav1.NodeReport) topology.Observed {
	o := c.observeLiveness(s)
	o.Groups = observedGroups(reports)
	new(planner.SpeedWatch).Review(time.Now(), s, observedLinks(reports), &o)
	o.ZonesArriving = s.ZonesArriving(time.Now())
	o.Ending = endingMoves(s, reports, nil)
	o.Imports = observedImports(s, reports)
	new(capacities).addTo(s, reports, &o)
	var earlier topology.Observed
	if turn := c.lastTurn.Load(); turn != nil {
		earlier = turn.observed
	}
	topology.TrackLoads(s, &o, earlier, 0 /* elapsed */)
	return o
}

func explanationToWire(x *planner.Explanation, namer phrase.Names) *flotillav1.Explanation {
	w := &flotillav1.Explanation{Subject: x.Subject, Facts: x.Facts}
	for _, c := range x.Candidates {
		w.Candidates = append(w.Candidates, &flotillav1.Candidate{Id: c.ID, Name: c.Name, Chosen: c.Chosen, For: c.For, Against: c.Against})
	}
	for _, e := range x.Events {
		w.Events = append(w.Events, eventToWire(e, namer))
	}
	for _, part := range x.Parts {
		w.Parts = append(w.Parts, explanationToWire(part, namer))
	}
	return w
}
