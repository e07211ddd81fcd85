package shardctrler

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/waits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// observeEvery is the interval at which the reports of all nodes are collected.
	observeEvery = 2 * time.Second
	// observeEveryChanging replaces observeEvery while a membership is changing.
	observeEveryChanging = 100 * time.Millisecond
	// turnEvery is the interval between turns if nothing happens.
	turnEvery = time.Second
	// turnPauseMax limits the pause after a turn, however long the turn took.
	turnPauseMax = 200 * time.Millisecond
	// responsesPause is the shortest pause after a turn that has sent many requests.
	responsesPause = 10 * time.Millisecond
	// After calmAfter without events, turns become less frequent.
	calmAfter = 10 * time.Second
	// calmDelayPerGroup is then added to the interval once for each group, because a turn over thousands of groups is
	// slow.
	calmDelayPerGroup = 6 * time.Millisecond
	// configPollEvery is the polling interval while the config group's own membership is changing.
	configPollEvery = 20 * time.Millisecond
	// firstNodesWaitMax limits how long a new cluster waits for known nodes to register.
	firstNodesWaitMax = time.Second
	proposeTimeout    = 5 * time.Second
)

// reconcile runs a new reconciler in each term in which this node leads the config group.
func (c *Controller) reconcile(ctx context.Context) {
	for ctx.Err() == nil {
		viewChanged := c.viewChanged()
		lead, leads := c.currentLeadership()
		if !leads || c.stopping.Load() {
			c.setWaits(nil, planner.Notes{}, nil)
			sleep(ctx, turnEvery, viewChanged)
			continue
		}
		l := &reconcilerLoop{configLeadership: lead, c: c, reconciler: NewReconciler(), forecasts: newForecaster()}
		l.run(ctx)
	}
}

// reconcilerLoop connects a Reconciler to the cluster. It collects the input of a turn, executes the output, and
// waits until another turn is needed.
type reconcilerLoop struct {
	configLeadership
	c          *Controller
	reconciler *Reconciler
	// state is the state at the last turn. Setting it to nil forces a turn.
	state *topology.State
	// nextTurnAt is when the next turn is due if nothing happens.
	nextTurnAt time.Time
	// busyAt is when the loop last saw a change or work under way.
	busyAt time.Time
	// askedAt is when reports were last requested.
	askedAt time.Time
	// awaitingSince is when the loop began to wait for a node's first report, or zero if it is not waiting.
	awaitingSince time.Time
	// foundedAt is when the loop first saw a cluster without data groups.
	foundedAt time.Time
	// upgradeTriedAt is when the loop last tried to complete an upgrade.
	upgradeTriedAt time.Time
	// calls tracks the goroutines that call other nodes.
	calls     sync.WaitGroup
	progress  progressWatch
	forecasts *forecaster

	responded wakeup.Broadcast
	// mu guards the fields below.
	mu      sync.Mutex
	results []SendResult
	reports []nodeResponse
	// isCollecting is true while reports are being collected.
	isCollecting bool
	// hasNewReports is true if reports have arrived since the last turn.
	hasNewReports bool
}

// run does turns until the leadership or ctx ends. It waits for the goroutines that it started.
func (l *reconcilerLoop) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer l.c.setLastSeen(nil, nil)
	defer l.c.setAwaited(nil)
	defer l.c.lastTurn.Store(nil)
	defer l.calls.Wait()
	defer cancel()
	if err := l.catchUp(ctx); err != nil {
		sleep(ctx, sendBackoffQuick, l.c.viewChanged())
		return
	}
	l.c.logger.Info("leading the config group", "term", l.term)
	l.reconciler.stalls.resume(time.Now(), l.c.idleGoals.Load())
	l.calls.Go(func() { l.forecasts.run(ctx) })
	for ctx.Err() == nil {
		changed, viewChanged, answered := l.machine.Changed(), l.c.viewChanged(), l.responded.Wait()
		configStatus, hasReplica := l.host.Status(raft.ConfigGroup)
		if lead, leads := l.c.currentLeadership(); !leads || lead != l.configLeadership || !hasReplica || l.c.stopping.Load() {
			return
		}
		wait := turnEvery
		if state := l.machine.State(); state.Initialised() {
			wait = l.reconcile(ctx, state, configStatus)
		}
		if waited := time.Since(l.awaitingSince); waited < observeEvery {
			wait = min(wait, time.Millisecond+waited/4)
		}
		sleep(ctx, wait, changed, viewChanged, answered)
	}
}

// catchUp waits until this node has applied all that earlier leaders committed. If the config group was recovered on
// this node, its state still has the old cluster ID. catchUp then commits the new one.
func (l *reconcilerLoop) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	if err := l.host.Barrier(ctx); err != nil {
		return err
	}
	s, clusterID := l.machine.State(), l.c.identity().ClusterID
	if !s.Initialised() || s.ClusterID == clusterID {
		return nil
	}
	err := fmt.Errorf("%w: the config group belongs to %s, this node to %s", topology.ErrOtherCluster, s.ClusterID, clusterID)
	if slices.Contains(l.c.options.Before, s.ClusterID) {
		_, err = l.c.propose(ctx, topology.TakeOver{ClusterID: clusterID, From: s.ClusterID, Floor: l.c.options.Floor})
	}
	if err != nil {
		l.c.logger.Warn("cannot continue the recovered config group yet", "error", err)
	}
	return err
}

// reconcile runs a turn, unless nothing has happened since the last one. It returns how long to wait for a change, or 0
// if the turn has changed the state and another turn may be needed.
func (l *reconcilerLoop) reconcile(ctx context.Context, state *topology.State, configStatus GroupStatus) time.Duration {
	now := time.Now()
	if l.awaitsFirstNodes(now, state) {
		return configPollEvery
	}
	if !state.Has(protocol.Serving) {
		in, _, _ := l.input(now, state, configStatus)
		if l.propose(ctx, l.reconciler.Turn(in).Commands) {
			return 0
		}
		return turnEvery
	}
	l.askReports(ctx, now, state)
	l.completeUpgrade(ctx, now, state)
	in, hasNewReports, isCollecting := l.input(now, state, configStatus)
	allRespond := l.reconciler.recordLiveness(in)
	if !allRespond || state != l.state || len(in.Results) > 0 || len(state.Operations) > 0 || len(state.MovesUnderWay()) > 0 || pollInterval(in) != turnEvery {
		l.busyAt = now
	} else if !hasNewReports && (isCollecting || now.Before(l.nextTurnAt)) {
		// A turn would only repeat the last one.
		return turnEvery
	}
	out := l.reconciler.Turn(in)
	l.state = state
	l.reconciler.stalls.update(in, l.reconciler.observed, l.reconciler.refusals.groups())
	l.publishTurn(in)
	l.nextTurnAt = earliest(out.Next, now.Add(turnEvery+l.calmDelay(now, state)))
	l.c.setWaits(l.reconciler.listWaits(state, now), l.reconciler.notes, l.reconciler.oversee(state, now))
	for _, s := range out.Sends {
		l.send(ctx, s)
	}
	// Pause for as long as the turn took. Responses of many groups can then accumulate, and a single turn handles them
	// all.
	pause := min(time.Since(now), turnPauseMax)
	if len(out.Sends) > fewMovesMax {
		pause = max(pause, responsesPause)
	}
	sleep(ctx, pause)
	if len(out.Commands) > 0 {
		if l.propose(ctx, out.Commands) {
			return 0
		}
		l.state = nil
	}
	if out.Next.IsZero() {
		return pollInterval(in)
	}
	return min(pollInterval(in), max(time.Millisecond, out.Next.Sub(now)))
}

// awaitsFirstNodes reports whether a new cluster should wait for nodes that gossip knows, and that are about to
// register. Otherwise its first groups would all be placed on the quickest nodes, and would have to move right
// away.
func (l *reconcilerLoop) awaitsFirstNodes(now time.Time, state *topology.State) bool {
	if len(state.Configs) > 0 {
		return false
	}
	if l.foundedAt.IsZero() {
		l.foundedAt = now
	}
	isJoining := func(p Peer) bool {
		registered := slices.ContainsFunc(state.Nodes, func(n topology.Node) bool { return n.Addr == p.Addr })
		return !registered && (p.ClusterID == "" || p.ClusterID == state.ClusterID)
	}
	return now.Sub(l.foundedAt) < firstNodesWaitMax && slices.ContainsFunc(l.c.options.Peers.Peers(), isJoining)
}

// input collects the input of a turn. It also reports whether new reports have arrived, and whether more are being
// collected.
func (l *reconcilerLoop) input(now time.Time, state *topology.State, configStatus GroupStatus) (in TurnInput, hasNewReports, isCollecting bool) {
	in = TurnInput{Now: now, State: state, Self: l.c.self(), Config: configStatus, Alive: l.c.options.Alive, Hints: l.c.takeHints(state)}
	l.mu.Lock()
	defer l.mu.Unlock()
	in.Reports, in.Results = receivedReports(l.reports), l.results
	hasNewReports, isCollecting = l.hasNewReports, l.isCollecting
	l.hasNewReports, l.results = false, nil
	return in, hasNewReports, isCollecting
}

// pollInterval returns how long to wait for a change. The wait is shorter while a membership is changing.
func pollInterval(in TurnInput) time.Duration {
	if _, pending := in.State.PendingFor(raft.ConfigGroup); pending || len(in.Config.Membership.Learners) > 0 {
		return configPollEvery
	}
	if needsQuickReports(in.State) {
		return observeEveryChanging
	}
	return turnEvery
}

// calmDelay is the additional time between two turns if nothing happens.
func (l *reconcilerLoop) calmDelay(now time.Time, state *topology.State) time.Duration {
	if now.Sub(l.busyAt) < calmAfter || l.reconciler.speeds.IsSuspicious() {
		return 0
	}
	return time.Duration(len(state.Groups)) * calmDelayPerGroup
}

// propose proposes the commands concurrently, and reports whether all were accepted.
func (l *reconcilerLoop) propose(ctx context.Context, commands []topology.Command) bool {
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	answers, errs := make([]any, len(commands)), make([]error, len(commands))
	var proposals sync.WaitGroup
	for i, command := range commands {
		proposals.Go(func() { answers[i], errs[i] = l.c.propose(ctx, command) })
	}
	proposals.Wait()
	for i, command := range commands {
		plan, isPlan := command.(topology.Commit)
		if committed, ok := answers[i].(topology.Committed); ok && isPlan && errs[i] == nil {
			l.reconciler.refusals.record(time.Now(), plan.Operations, committed.Refused)
			errs[i] = errors.Join(committed.Refused...)
		}
	}
	err := errors.Join(errs...)
	if err != nil {
		l.c.logger.Info("config group refused commands; planning again", "error", err)
	}
	return err == nil
}

// send makes one attempt in a goroutine. The reconciler has at most sendsMax attempts running at once.
func (l *reconcilerLoop) send(ctx context.Context, s Send) {
	l.calls.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, s.Timeout)
		defer cancel()
		result := s.Result(l.c.executeAt(ctx, s.To, s.Request))
		l.mu.Lock()
		l.results = append(l.results, result)
		l.mu.Unlock()
		l.responded.Fire()
	})
}

// askReports asks all nodes for reports in the background, if it is time.
func (l *reconcilerLoop) askReports(ctx context.Context, now time.Time, state *topology.State) {
	interval := observeEvery + l.calmDelay(now, state)
	if needsQuickReports(state) {
		interval = observeEveryChanging + time.Duration(len(state.Groups))*calmDelayPerGroup/40
	}
	if l.awaitsReport(now, state) {
		interval = min(interval, time.Millisecond+now.Sub(l.awaitingSince)/2)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isCollecting || now.Sub(l.askedAt) < interval {
		return
	}
	l.isCollecting, l.askedAt = true, now
	idleGoals := l.reconciler.stalls.toShare()
	configGroup, _ := state.Group(raft.ConfigGroup)
	l.calls.Go(func() {
		m := l.machine.Map()
		reports := l.c.collectEach(ctx, m, func(node raft.NodeID) *flotillav1.GetNodeReportRequest {
			request := &flotillav1.GetNodeReportRequest{CampaignsLast: new(planner.CampaignsLast(state, node))}
			if configGroup.HasMember(node) {
				request.IdleGoals = idleGoals
			}
			return request
		})
		l.c.setLastSeen(m, reports)
		l.mu.Lock()
		l.reports, l.isCollecting, l.hasNewReports = reports, false, true
		l.mu.Unlock()
		l.responded.Fire()
		l.measureProgress(ctx, receivedReports(reports))
	})
}

// awaitsReport reports whether a node has just come up and has not reported its disk and cores yet. The planner
// balances nothing without that report, so the node is asked at once, and then again with a backoff.
func (l *reconcilerLoop) awaitsReport(now time.Time, state *topology.State) bool {
	var unreported []raft.NodeID
	for _, n := range state.Nodes {
		if n.State == shardmap.NodeUp && !l.reconciler.capacities.knows(n.ID) {
			unreported = append(unreported, n.ID)
		}
	}
	switch {
	case len(unreported) == 0:
		l.awaitingSince = time.Time{}
	case l.awaitingSince.IsZero():
		l.awaitingSince = now
	}
	if now.Sub(l.awaitingSince) >= observeEvery {
		unreported = nil
	}
	l.c.setAwaited(unreported)
	return len(unreported) > 0
}

// setAwaited records the nodes whose first reports the planner waits for.
func (c *Controller) setAwaited(nodes []raft.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.awaitedNodes = nodes
}

// awaitedReports describes the first reports that the planner is waiting for, so that the status does not show an
// idle cluster just before a new node gets its replicas. It omits unresponsive nodes that have replicas, because
// those are reported as a separate problem.
func (c *Controller) awaitedReports() (all []*flotillav1.Wait) {
	c.mu.Lock()
	nodes := c.awaitedNodes
	c.mu.Unlock()
	for _, id := range nodes {
		if c.options.Alive(id) || !hasReplicas(c.maps.Current(), id) {
			all = append(all, waits.New(namesInMap(c.maps.Current()).Sprintf("the first report of node %d", phrase.Node(id))))
		}
	}
	return all
}

func hasReplicas(m *shardmap.Map, node raft.NodeID) bool {
	if m != nil {
		for range m.Replicas(node) {
			return true
		}
	}
	return false
}

// executeAt sends an operation to a node.
func (c *Controller) executeAt(ctx context.Context, node raft.NodeID, request *flotillav1.ExecuteRequest) (*flotillav1.ExecuteResponse, error) {
	if node == c.self() {
		return c.Execute(ctx, request)
	}
	lastErr := error(&notLeaderError{Group: raft.GroupID(request.Group)})
	for _, conn := range c.Conns(node) {
		answer, err := flotillav1.NewClusterClient(conn).Execute(ctx, request)
		if err == nil {
			return answer, nil
		}
		lastErr = err
	}
	return nil, lastErr
}
