package shardctrler

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// forecastWaitMax limits how long a call waits for a forecast. It is shorter than forwardTimeout.
const forecastWaitMax = time.Second

// CopiesServer implements the Copies service, which shows operators the cluster's data transfers. A copy is the move of a
// shard or the creation of a replica. It is running, waiting in the planner's queue, or forecast by a dry run.
type CopiesServer struct {
	flotillav1.UnimplementedCopiesServer
	c *Controller
}

// NewCopiesServer returns the Copies service of a controller.
func NewCopiesServer(c *Controller) *CopiesServer { return &CopiesServer{c: c} }

// publishedTurn is what the reconciler, the cluster's control loop, knew in its last iteration (turn). It is never modified.
type publishedTurn struct {
	term      raft.Term
	state     *topology.State
	observed  topology.Observed
	reports   []*flotillav1.NodeReport
	forecasts *forecaster
	setbacks  planner.Setbacks
	// workedAt is the time of the last turn with a copy or an operation, or of the first turn of the term.
	workedAt time.Time
	// outlook returns the work that is left in that state, and what blocks it. It is computed once, and only on demand.
	outlook func() planner.Outlook
}

func (l *reconcilerLoop) publishTurn(in TurnInput) {
	observed := l.reconciler.observed
	setbacks := planner.Setbacks{Refused: l.reconciler.refusals.groups(), Stalled: l.reconciler.stalls.isStalled}
	workedAt := in.Now
	if last := l.c.lastTurn.Load(); last != nil && last.term == l.term && !hasWork(in.State) {
		workedAt = last.workedAt
	}
	l.c.lastTurn.Store(&publishedTurn{term: l.term, state: in.State, observed: observed, reports: in.Reports, forecasts: l.forecasts,
		setbacks: setbacks, workedAt: workedAt, outlook: sync.OnceValue(func() planner.Outlook { return setbacks.LookAhead(in.State, observed) })})
}

// hasWork reports whether a copy or an operation is under way.
func hasWork(s *topology.State) bool {
	return len(s.Operations) > 0 || len(s.MovesUnderWay()) > 0 || s.MembershipsChanging()
}

// ListCopies lists the copies that run or wait, and tells whether the planner has anything left to do.
func (server *CopiesServer) ListCopies(ctx context.Context, r *flotillav1.ListCopiesRequest) (*flotillav1.ListCopiesResponse, error) {
	local := func(ctx context.Context) (*flotillav1.ListCopiesResponse, error) { return server.list(ctx, r) }
	return forwardTo(ctx, server.c, local, func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.ListCopiesResponse, error) {
		return flotillav1.NewCopiesClient(conn).ListCopies(ctx, r)
	})
}

// list runs on the leader of the config group.
func (server *CopiesServer) list(ctx context.Context, r *flotillav1.ListCopiesRequest) (*flotillav1.ListCopiesResponse, error) {
	lead, leads := server.c.currentLeadership()
	turn := server.c.lastTurn.Load()
	if !leads || turn == nil || turn.term != lead.term {
		return nil, errElsewhere
	}
	// The latest state includes all orders that were acknowledged before the call, even if no turn has seen them yet.
	s, err := server.c.latestState(ctx)
	if err != nil {
		return nil, err
	}
	var outlook planner.Outlook
	if s == turn.state {
		outlook = turn.outlook()
	} else {
		outlook = turn.setbacks.LookAhead(s, turn.observed)
	}
	if outlook.IsBalanced() && r.Confirm {
		if outlook, s, err = server.confirm(ctx, s, turn); err != nil {
			return nil, err
		}
	}
	outlook = outlook.AfterWork(time.Since(turn.workedAt))
	list := newCopyList(s, int(r.Limit))
	list.addOutlook(outlook, reportedCopies(turn.reports))
	list.addWaitsOfMoves(turn.reports)
	list.addSlowed("slowed for clients", " (the setting copy-min-rate speeds them up)", nodesWhere(turn.reports, (*flotillav1.NodeReport).GetBackgroundSlowed))
	list.addSlowed("limited by copy-rate", "", nodesWhere(turn.reports, (*flotillav1.NodeReport).GetRateLimited))
	if r.Forecast && !outlook.IsBalanced() && len(s.Doubts) == 0 {
		ctx, cancel := forecastContext(ctx)
		defer cancel()
		forecast, isPending := turn.forecasts.get(ctx, s, turn.observed)
		list.addForecast(forecast)
		list.response.ForecastPending = isPending
	}
	return list.response, nil
}

// confirm recomputes the remaining work from fresh node reports, and also returns the state that it used. The reconciler's
// reports can be several seconds old, so they may miss the end of an import, or a node that has just stopped.
func (server *CopiesServer) confirm(ctx context.Context, s *topology.State, turn *publishedTurn) (planner.Outlook, *topology.State, error) {
	reports := receivedReports(server.c.collect(ctx, s.Map(), new(flotillav1.GetNodeReportRequest)))
	s, err := server.c.latestState(ctx)
	if err != nil {
		return planner.Outlook{}, nil, err
	}
	observed := server.c.observeReports(s, reports)
	observed.Quiet, observed.Steady = turn.observed.Quiet, turn.observed.Steady
	return planner.LookAhead(s, observed), s, nil
}

// forecastContext limits the wait for a forecast, so that the call still responds in time without it.
func forecastContext(ctx context.Context) (context.Context, context.CancelFunc) {
	limit := forecastWaitMax
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	return context.WithTimeout(ctx, limit)
}

// copyList builds the response of ListCopies. Copies must be added stage by stage.
type copyList struct {
	state    *topology.State
	names    phrase.Names
	response *flotillav1.ListCopiesResponse
	// limit is the most copies that are listed for each stage, or 0. perStage counts those that were added.
	limit    int
	perStage map[flotillav1.QueuedCopy_Stage]int
	// isQueued has the copies in the queue. The key of a shard has no group, because a shard has one move at a time.
	isQueued map[copyKey]bool
	// unplaced counts for each group the waiting replicas that have no node yet.
	unplaced map[raft.GroupID]int
	// stalledMoves has the listed moves that have begun, but make no progress.
	stalledMoves map[uint64]*flotillav1.QueuedCopy
}

func newCopyList(s *topology.State, limit int) *copyList {
	return &copyList{state: s, names: s.Names(), limit: limit, stalledMoves: make(map[uint64]*flotillav1.QueuedCopy),
		perStage: make(map[flotillav1.QueuedCopy_Stage]int), isQueued: make(map[copyKey]bool), unplaced: make(map[raft.GroupID]int),
		response: &flotillav1.ListCopiesResponse{Shards: new(flotillav1.CopyCounts), Replicas: new(flotillav1.CopyCounts),
			ExpectedReplicas: make(map[uint64]uint64)}}
}

var obstacleKinds = [...]flotillav1.BalanceObstacle_Kind{
	planner.ObstacleBusy:    flotillav1.BalanceObstacle_KIND_BUSY,
	planner.ObstacleBlocked: flotillav1.BalanceObstacle_KIND_BLOCKED,
	planner.ObstacleHeld:    flotillav1.BalanceObstacle_KIND_HELD,
}

// addOutlook adds the obstacles, the running copies and the waiting ones.
func (l *copyList) addOutlook(outlook planner.Outlook, snapshots map[raft.ReplicaKey]snapshotReport) {
	l.response.Balanced = outlook.IsBalanced()
	for _, o := range outlook.Obstacles {
		l.response.Obstacles = append(l.response.Obstacles,
			&flotillav1.BalanceObstacle{Kind: obstacleKinds[o.Kind], Cause: o.Cause, Text: o.Text})
	}
	for _, isRunning := range [...]bool{true, false} {
		for _, c := range outlook.Copies {
			if (c.Wait == planner.Runs) == isRunning {
				l.addQueued(c, snapshots[raft.ReplicaKey{Group: c.Group, Replica: c.Replica}].received)
			}
		}
	}
}

// addWaitsOfMoves says what the stalled moves wait for, as far as their groups know that.
func (l *copyList) addWaitsOfMoves(reports []*flotillav1.NodeReport) {
	for _, report := range reports {
		for _, m := range report.GetMoves() {
			if w := l.stalledMoves[m.GetId()]; w != nil && m.GetWaitingFor() != "" {
				w.WaitingFor = m.GetWaitingFor()
			}
		}
	}
}

// addSlowed adds an obstacle if copies run, and some nodes slow them down. The argument how follows "copies are",
// and advice ends the text.
func (l *copyList) addSlowed(how, advice string, nodes []uint64) {
	const namedMax = 8
	if len(nodes) == 0 || l.response.Shards.Running+l.response.Replicas.Running == 0 {
		return
	}
	var names []string
	for _, id := range nodes[:min(len(nodes), namedMax)] {
		names = append(names, l.names.Sprintf("node %d", phrase.Node(id)))
	}
	text := fmt.Sprintf("copies are %s on %s", how, strings.Join(names, ", "))
	if len(nodes) > namedMax {
		text += fmt.Sprintf(" and %d more", len(nodes)-namedMax)
	}
	text += advice
	l.response.Obstacles = append(l.response.Obstacles,
		&flotillav1.BalanceObstacle{Kind: flotillav1.BalanceObstacle_KIND_BUSY, Cause: "pace", Text: text})
}

func (l *copyList) addQueued(c planner.Copy, receivedBytes int64) {
	w := &flotillav1.QueuedCopy{Stage: flotillav1.QueuedCopy_STAGE_RUNNING, Group: uint64(c.Group), BytesTotal: uint64(c.Bytes),
		Urgency: c.Urgency.String(), WaitingFor: planner.WaitOf(c).Show(l.names)}
	if c.Wait != planner.Runs {
		w.Stage = flotillav1.QueuedCopy_STAGE_WAITING
	}
	switch {
	case c.Kind == planner.ShardCopy:
		w.Shard, w.FromGroup, w.Move = new(uint64(c.Shard)), uint64(c.From), uint64(c.Move)
		l.isQueued[copyKey{shard: c.Shard}] = true
		if c.Wait == planner.WaitsForProgress {
			l.stalledMoves[w.Move] = w
		}
	case c.Node == 0:
		l.unplaced[c.Group]++
	default:
		w.NodeId, w.BytesDone = uint64(c.Node), uint64(max(0, receivedBytes))
		l.isQueued[copyKey{group: c.Group, node: c.Node}] = true
		if c.Replica == 0 {
			l.response.ExpectedReplicas[w.NodeId]++
		}
	}
	l.add(w)
}

// addForecast adds the copies of a forecast that are not in the queue. The forecast may be older than the state, so it
// also skips those that are complete.
func (l *copyList) addForecast(f planner.Forecast) {
	for _, change := range f.Replicas {
		if g, exists := l.state.Group(change.Group); exists && !change.Created && g.ID != raft.ConfigGroup {
			l.addForecastReplicas(g, change)
		}
	}
	for _, change := range f.Shards {
		if !l.isQueued[copyKey{shard: change.Shard}] && l.state.Shards[change.Shard].Group == change.From {
			l.add(&flotillav1.QueuedCopy{Stage: flotillav1.QueuedCopy_STAGE_FORECAST, Shard: new(uint64(change.Shard)),
				FromGroup: uint64(change.From), Group: uint64(change.To), BytesTotal: change.Bytes})
		}
	}
}

func (l *copyList) addForecastReplicas(g topology.Group, change planner.ReplicaChange) {
	for _, node := range change.After {
		isMember := slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == node })
		if isMember || slices.Contains(change.Before, node) || l.isQueued[copyKey{group: g.ID, node: node}] {
			continue
		}
		l.response.ExpectedReplicas[uint64(node)]++
		if l.unplaced[g.ID] > 0 {
			// The queue has this copy already, and the forecast only adds its node.
			l.unplaced[g.ID]--
			continue
		}
		l.add(&flotillav1.QueuedCopy{Stage: flotillav1.QueuedCopy_STAGE_FORECAST, Group: uint64(g.ID), NodeId: uint64(node), BytesTotal: change.Bytes})
	}
}

// add counts a copy, and lists it unless its stage has reached the limit.
func (l *copyList) add(w *flotillav1.QueuedCopy) {
	counts := l.response.Replicas
	if w.Shard != nil {
		counts = l.response.Shards
	}
	switch w.Stage {
	case flotillav1.QueuedCopy_STAGE_RUNNING:
		counts.Running++
	case flotillav1.QueuedCopy_STAGE_WAITING:
		counts.Waiting++
	default:
		counts.Forecast++
	}
	l.perStage[w.Stage]++
	if l.limit > 0 && l.perStage[w.Stage] > l.limit {
		return
	}
	if w.NodeId != 0 {
		w.NodeName = l.names(w.NodeId)
	}
	l.response.Copies = append(l.response.Copies, w)
}
