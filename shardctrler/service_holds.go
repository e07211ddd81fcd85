package shardctrler

import (
	"context"
	"fmt"
	"math"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// holdsServer implements the Holds service.
type holdsServer struct {
	flotillav1.UnimplementedHoldsServer
	controller *Controller
}

// NewHoldsServer returns the service that pauses, resumes and cancels the copies of a cluster.
func NewHoldsServer(c *Controller) flotillav1.HoldsServer { return holdsServer{controller: c} }

func (s holdsServer) PauseMoves(ctx context.Context, r *flotillav1.PauseMovesRequest) (*flotillav1.HoldsResponse, error) {
	return s.order(ctx, topology.PauseMoves{For: holdTime(r.ForMs)}, remoteHolds(flotillav1.HoldsClient.PauseMoves, r))
}

func (s holdsServer) ResumeMoves(ctx context.Context, r *flotillav1.ResumeMovesRequest) (*flotillav1.HoldsResponse, error) {
	return s.order(ctx, topology.ResumeMoves{}, remoteHolds(flotillav1.HoldsClient.ResumeMoves, r))
}

func (s holdsServer) CancelAllMoves(ctx context.Context, r *flotillav1.CancelAllMovesRequest) (*flotillav1.HoldsResponse, error) {
	return s.order(ctx, topology.CancelAllMoves{For: holdTime(r.ForMs)}, remoteHolds(flotillav1.HoldsClient.CancelAllMoves, r))
}

func (s holdsServer) GetHolds(ctx context.Context, r *flotillav1.GetHoldsRequest) (*flotillav1.HoldsResponse, error) {
	c := s.controller
	local := func(ctx context.Context) (*flotillav1.HoldsResponse, error) {
		state, err := c.servingState(ctx)
		if err != nil {
			return nil, err
		}
		reports := receivedReports(c.collect(ctx, c.liveNodes(state), new(flotillav1.GetNodeReportRequest)))
		return describeHolds(state, planner.Queue(state, c.observeReports(state, reports)), reports), nil
	}
	return forwardTo(ctx, c, local, remoteHolds(flotillav1.HoldsClient.GetHolds, r))
}

// holdsCall makes a call of the Holds service at another node.
type holdsCall = func(context.Context, grpc.ClientConnInterface) (*flotillav1.HoldsResponse, error)

func remoteHolds[Q any](method func(flotillav1.HoldsClient, context.Context, Q, ...grpc.CallOption) (*flotillav1.HoldsResponse, error), r Q) holdsCall {
	return func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.HoldsResponse, error) {
		return method(flotillav1.NewHoldsClient(conn), ctx, r)
	}
}

// order has the leader of the config group decide an order.
func (s holdsServer) order(ctx context.Context, command topology.Command, remote holdsCall) (*flotillav1.HoldsResponse, error) {
	local := func(ctx context.Context) (*flotillav1.HoldsResponse, error) {
		_, state, err := s.controller.decideOrder(ctx, plainOrder(subjectLayout, command))
		if err != nil {
			return nil, err
		}
		return describeHolds(state, nil /* queue */, nil /* reports */), nil
	}
	return forwardOrderTo(ctx, s.controller, local, remote)
}

// holdTime converts milliseconds without overflow. The state machine checks the range.
func holdTime(ms int64) time.Duration {
	const limit = math.MaxInt64 / int64(time.Millisecond)
	return time.Duration(min(max(ms, -limit), limit)) * time.Millisecond
}

// describeHolds returns the holds of a state, and the copies and nodes that have not obeyed them yet.
func describeHolds(s *topology.State, queue []planner.Copy, reports []*flotillav1.NodeReport) *flotillav1.HoldsResponse {
	r := &flotillav1.HoldsResponse{Holds: mapcodec.EncodeHolds(s.Map().Holds)}
	// isCopying has the moves whose targets have reported, and says whether they still ask for data.
	isCopying := make(map[topology.OperationID]bool)
	for _, report := range reports {
		if report.MapRevision < uint64(s.Revision) {
			r.Running = append(r.Running, fmt.Sprintf("node %d has an outdated shard map", report.NodeId))
		}
		for _, m := range report.Moves {
			isCopying[topology.OperationID(m.Id)] = !m.Held
		}
	}
	for _, c := range queue {
		if !c.Started || c.Urgency == planner.UrgencyRepair {
			continue
		}
		name := fmt.Sprintf("the copy of group %d to node %d", c.Group, c.Node)
		// The mark of a hold stops a snapshot, but not the entries that follow it.
		isMoving := !c.Held || c.CatchingUp
		runs, isCancelled := isMoving && !c.Ending, c.Wait == planner.WaitsForCancellation
		if c.Kind == planner.ShardCopy {
			m, _ := s.Move(c.Move)
			name = fmt.Sprintf("move %d of shard %d", m.ID, m.Shard)
			runs, isCancelled = !m.Stalled && (!c.Held || isCopying[m.ID]), m.Cancel && m.State == topology.MoveOrdered
		}
		if runs {
			r.Running = append(r.Running, name+" still runs")
		}
		if isCancelled {
			r.Cancelling = append(r.Cancelling, name+" has not ended")
		}
	}
	return r
}
