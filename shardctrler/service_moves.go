package shardctrler

import (
	"context"
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// MoveShard records an operator's order to move a shard.
func (c *Controller) MoveShard(ctx context.Context, r *flotillav1.MoveShardRequest) (*flotillav1.MoveShardResponse, error) {
	local := func(ctx context.Context) (*flotillav1.MoveShardResponse, error) {
		buildCommand := func(s *topology.State) (topology.Command, error) {
			command := orderFromWire(r)
			reports := receivedReports(c.collect(ctx, c.liveNodes(s), new(flotillav1.GetNodeReportRequest)))
			return command, planner.CheckRoom(s, c.observeReports(s, reports), command)
		}
		outcome, _, err := c.decideOrder(ctx, order{subject: subjectOf(subjectLayout, "shard", r.Shard), command: buildCommand})
		if err != nil {
			return nil, err
		}
		return &flotillav1.MoveShardResponse{MoveId: uint64(outcome.Move), ConfigNum: uint64(outcome.Config)}, nil
	}
	return forwardOrder(ctx, c, flotillav1.ClusterClient.MoveShard, r, local)
}

// liveNodes returns the map with only the nodes that respond, so that an order does not wait for the others.
func (c *Controller) liveNodes(s *topology.State) *shardmap.Map {
	m := s.Map()
	m.Nodes = slices.DeleteFunc(m.Nodes, func(n shardmap.Node) bool { return n.ID != c.self() && !c.options.Alive(n.ID) })
	return m
}

// CancelMove cancels a move before its hand-off. It returns once it is known whether the cancellation came in time.
func (c *Controller) CancelMove(ctx context.Context, r *flotillav1.CancelMoveRequest) (*flotillav1.CancelMoveResponse, error) {
	local := func(ctx context.Context) (*flotillav1.CancelMoveResponse, error) {
		move := topology.OperationID(r.MoveId)
		if _, _, err := c.decideOrder(ctx, plainOrder(subjectLayout, topology.CancelMove{Move: move})); err != nil {
			return nil, err
		}
		return c.awaitCancel(ctx, move)
	}
	return forwardOrder(ctx, c, flotillav1.ClusterClient.CancelMove, r, local)
}

// awaitCancel waits until a move is cancelled. It returns an error if the move fails or hands off the shard instead.
func (c *Controller) awaitCancel(ctx context.Context, id topology.OperationID) (*flotillav1.CancelMoveResponse, error) {
	_, _, machine := c.parts()
	for {
		changed := machine.Changed()
		m, known := machine.State().Move(id)
		switch {
		case !known || m.State == topology.MoveCancelled:
			return &flotillav1.CancelMoveResponse{}, nil
		case m.State == topology.MoveFailed:
			return nil, topology.Stalef("move %d has failed: shard %d stays in group %d", id, m.Shard, m.From)
		case m.State != topology.MoveOrdered:
			return nil, topology.Stalef("it was too late to cancel move %d: shard %d is already served by group %d. To move it back, run `flotilla shard move %d %d`", id, m.Shard, m.To, m.Shard, m.From)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, fmt.Errorf("move %d will be cancelled if it is not too late; see `flotilla move list`: %w", id, ctx.Err())
		case <-c.ctx.Done():
			return nil, errStopped
		}
	}
}

// ListMoves lists the latest moves, with the progress that the leaders of their targets
// report.
func (c *Controller) ListMoves(ctx context.Context, r *flotillav1.ListMovesRequest) (*flotillav1.ListMovesResponse, error) {
	return forward(ctx, c, flotillav1.ClusterClient.ListMoves, r, func(ctx context.Context) (*flotillav1.ListMovesResponse, error) {
		s, err := c.latestState(ctx)
		if err != nil {
			return nil, err
		}
		var reports []nodeResponse
		if m := s.Map(); !r.Brief && len(s.MovingShards()) > 0 {
			reports = c.collect(ctx, m, new(flotillav1.GetNodeReportRequest))
		}
		moves := movesToWire(s, reports, r.Active)
		if len(reports) > 0 {
			addWaitReasons(moves, planner.Queue(s, c.observeReports(s, receivedReports(reports))), s.Names())
		}
		return &flotillav1.ListMovesResponse{Moves: moves, Planned: uint64(s.MovesToPlan())}, nil
	})
}

// addWaitReasons gives the moves that have not begun the reason for which they wait in the queue.
func addWaitReasons(moves []*flotillav1.Move, queue []planner.Copy, names phrase.Names) {
	waiting := make(map[uint64]planner.Copy)
	for _, c := range queue {
		if c.Wait != planner.Runs && !c.Started {
			waiting[uint64(c.Move)] = c
		}
	}
	for _, m := range moves {
		if c, isWaiting := waiting[m.Id]; isWaiting {
			m.WaitingFor = planner.WaitOf(c).Show(names)
		}
	}
}
