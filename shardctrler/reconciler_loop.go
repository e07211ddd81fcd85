package shardctrler

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Times of the loop around the reconciler.
const (
	observeEvery   = 2 * time.Second        // reports of all nodes
	observeOften   = 100 * time.Millisecond // likewise, while a membership changes
	lookEvery      = time.Second            // time between turns if nothing happens
	turnRestMax    = 200 * time.Millisecond // the longest rest after a turn, however long that took
	calmAfter      = 10 * time.Second       // after so long without events, turns are rarer
	perGroup       = 6 * time.Millisecond   // added then for each group, because a turn over thousands takes long
	catchUpCheck   = 20 * time.Millisecond  // while the config group's own membership is being changed
	firstNodesMax  = time.Second            // for which a new cluster waits for known nodes to register
	proposeTimeout = 5 * time.Second
)

// reconcile runs a new reconciler in each term in which this node leads the config group.
func (c *Controller) reconcile(ctx context.Context) {
	for ctx.Err() == nil {
		viewChanged := c.News()
		at, leads := c.leads()
		if !leads || c.stopping.Load() {
			c.setWaits(nil, topology.Notes{}, nil)
			sleep(ctx, lookEvery, viewChanged)
			continue
		}
		l := &reconcilerLoop{leading: at, c: c, reconciler: NewReconciler()}
		l.run(ctx)
	}
}

// reconcilerLoop connects a Reconciler to the cluster: it collects what a turn decides from, does what the turn wants,
// and waits for a reason for the next turn.
type reconcilerLoop struct {
	leading
	c          *Controller
	reconciler *Reconciler
	state      *topology.State // at the last turn; nil: a turn is due
	next       time.Time       // when the next turn is due if nothing happens
	busyAt     time.Time       // when something last happened
	asked      time.Time       // when reports were last asked for
	awaited    time.Time       // since when the first report of a node is missing; zero: none is
	founded    time.Time       // when this loop has first seen a cluster without groups of data
	raised     time.Time       // when it was last tried to complete an upgrade
	calls      sync.WaitGroup  // to other nodes
	progress   progressWatch

	answered signal
	mu       sync.Mutex // guards all below
	results  []SendResult
	reports  []report
	asking   bool // for newer reports
	reported bool // reports have come since the last turn
}

// run does turns until the leadership or ctx ends. It waits for the goroutines that it started.
func (l *reconcilerLoop) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer l.c.setSeen(nil, nil)
	defer l.c.setAwaited(nil)
	defer l.calls.Wait()
	defer cancel()
	if err := l.catchUp(ctx); err != nil {
		sleep(ctx, sendBackoffQuick, l.c.News())
		return
	}
	l.c.logger.Info("leading the config group", "term", l.term)
	for ctx.Err() == nil {
		changed, viewChanged, answered := l.machine.Changed(), l.c.News(), l.answered.wait()
		config, hosted := l.host.Status(raft.ConfigGroup)
		if at, leads := l.c.leads(); !leads || at != l.leading || !hosted || l.c.stopping.Load() {
			return
		}
		wait := lookEvery
		if state := l.machine.State(); state.Initialised() {
			wait = l.reconcile(ctx, state, config)
		}
		if since := time.Since(l.awaited); since < observeEvery {
			wait = min(wait, time.Millisecond+since/4)
		}
		sleep(ctx, wait, changed, viewChanged, answered)
	}
}

// catchUp waits until this node has applied all that earlier leaders committed. If the config group was recovered here, it
// then gives the state the ID of this node's cluster.
func (l *reconcilerLoop) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	if err := l.host.Barrier(ctx); err != nil {
		return err
	}
	s, now := l.machine.State(), l.c.identity().ClusterID
	if !s.Initialised() || s.ClusterID == now {
		return nil
	}
	err := fmt.Errorf("%w: the config group belongs to %s, this node to %s", topology.ErrOtherCluster, s.ClusterID, now)
	if slices.Contains(l.c.options.Before, s.ClusterID) {
		_, err = l.c.propose(ctx, topology.TakeOver{ClusterID: now, From: s.ClusterID, Floor: l.c.options.Floor})
	}
	if err != nil {
		l.c.logger.Warn("cannot continue the recovered config group yet", "error", err)
	}
	return err
}

// reconcile does a turn, unless nothing has happened since the last one. It returns how long to wait for a change; 0:
// the new state may need more.
func (l *reconcilerLoop) reconcile(ctx context.Context, state *topology.State, config GroupStatus) time.Duration {
	now := time.Now()
	if l.awaitsFirstNodes(now, state) {
		return catchUpCheck
	}
	l.askReports(ctx, now, state)
	l.completeUpgrade(ctx, now, state)
	in, reported, asking := l.input(now, state, config)
	allRespond := l.reconciler.hear(in)
	if !allRespond || state != l.state || len(in.Results) > 0 || len(state.Operations) > 0 || len(state.MovesUnderWay()) > 0 || checkDelay(in) != lookEvery {
		l.busyAt = now
	} else if !reported && (asking || now.Before(l.next)) {
		return lookEvery // a turn would only repeat the last one
	}
	out := l.reconciler.Turn(in)
	l.state, l.next = state, earliest(out.Next, now.Add(lookEvery+l.calmDelay(now, state)))
	l.c.setWaits(l.reconciler.Waits(state, now), l.reconciler.notes, l.reconciler.oversee(state, now))
	for _, s := range out.Sends {
		l.send(ctx, s)
	}
	// Rest as long as the turn took, so that many groups answer meanwhile.
	sleep(ctx, min(time.Since(now), turnRestMax))
	if len(out.Commands) > 0 {
		if l.propose(ctx, out.Commands) {
			return 0
		}
		l.state = nil
	}
	if out.Next.IsZero() {
		return checkDelay(in)
	}
	return min(checkDelay(in), max(time.Millisecond, out.Next.Sub(now)))
}

// awaitsFirstNodes reports whether a new cluster should wait for nodes that gossip knows, and that are about to
// register. Otherwise its first groups would crowd on the quickest nodes, and move at once.
func (l *reconcilerLoop) awaitsFirstNodes(now time.Time, state *topology.State) bool {
	if len(state.Configs) > 0 {
		return false
	}
	if l.founded.IsZero() {
		l.founded = now
	}
	comes := func(p Peer) bool {
		registered := slices.ContainsFunc(state.Nodes, func(n topology.Node) bool { return n.Addr == p.Addr })
		return !registered && (p.ClusterID == "" || p.ClusterID == state.ClusterID)
	}
	return now.Sub(l.founded) < firstNodesMax && slices.ContainsFunc(l.c.options.Peers.Peers(), comes)
}

// input collects what a turn decides from. reported: there are new reports. asking: there will be soon.
func (l *reconcilerLoop) input(now time.Time, state *topology.State, config GroupStatus) (in TurnInput, reported, asking bool) {
	in = TurnInput{Now: now, State: state, Self: l.c.self(), Config: config, Alive: l.c.options.Alive, Hints: l.c.takeHints(state)}
	l.mu.Lock()
	defer l.mu.Unlock()
	in.Reports, in.Results = answered(l.reports), l.results
	reported, asking = l.reported, l.asking
	l.reported, l.results = false, nil
	return in, reported, asking
}

// checkDelay returns how long to wait for a change: less while a membership changes.
func checkDelay(in TurnInput) time.Duration {
	if _, pending := in.State.PendingFor(raft.ConfigGroup); pending || len(in.Config.Membership.Learners) > 0 {
		return catchUpCheck
	}
	if in.State.MembershipsChanging() {
		return observeOften
	}
	return lookEvery
}

// calmDelay is the additional time between two turns if nothing happens.
func (l *reconcilerLoop) calmDelay(now time.Time, state *topology.State) time.Duration {
	if now.Sub(l.busyAt) < calmAfter {
		return 0
	}
	return time.Duration(len(state.Groups)) * perGroup
}

// propose commits the commands at the same time, and reports whether all were accepted.
func (l *reconcilerLoop) propose(ctx context.Context, commands []topology.Command) bool {
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	errs := make([]error, len(commands))
	var deciding sync.WaitGroup
	for i, command := range commands {
		deciding.Go(func() {
			var answer any
			answer, errs[i] = l.c.propose(ctx, command)
			if committed, ok := answer.(topology.Committed); ok && errs[i] == nil {
				errs[i] = errors.Join(committed.Refused...)
			}
		})
	}
	deciding.Wait()
	err := errors.Join(errs...)
	if err != nil {
		l.c.logger.Info("config group refused commands; planning again", "error", err)
	}
	return err == nil
}

// send makes one attempt in a goroutine. The reconciler has at most sendsMax at once.
func (l *reconcilerLoop) send(ctx context.Context, s Send) {
	l.calls.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, s.Timeout)
		defer cancel()
		result := s.Result(l.c.executeAt(ctx, s.To, s.Request))
		l.mu.Lock()
		l.results = append(l.results, result)
		l.mu.Unlock()
		l.answered.fire()
	})
}

// askReports asks all nodes for reports in the background, if it is time.
func (l *reconcilerLoop) askReports(ctx context.Context, now time.Time, state *topology.State) {
	every := observeEvery + l.calmDelay(now, state)
	if state.MembershipsChanging() {
		every = observeOften + time.Duration(len(state.Groups))*perGroup/40
	}
	if l.awaitsReport(now, state) {
		every = min(every, time.Millisecond+now.Sub(l.awaited)/2)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.asking || now.Sub(l.asked) < every {
		return
	}
	l.asking, l.asked = true, now
	l.calls.Go(func() {
		m := l.machine.Map()
		reports := l.c.collect(ctx, m, new(flotillav1.GetNodeReportRequest))
		l.c.setSeen(m, reports)
		l.mu.Lock()
		l.reports, l.asking, l.reported = reports, false, true
		l.mu.Unlock()
		l.answered.fire()
		l.measureProgress(ctx, answered(reports))
	})
}

// awaitsReport reports whether a node has just come up, and has not told its disk and cores yet. The planner
// balances nothing until it has, so it is asked at once, and again with growing pauses.
func (l *reconcilerLoop) awaitsReport(now time.Time, state *topology.State) bool {
	var unknown []raft.NodeID
	for _, n := range state.Nodes {
		if n.State == shardmap.NodeUp && !l.reconciler.capacities.knows(n.ID) {
			unknown = append(unknown, n.ID)
		}
	}
	switch {
	case len(unknown) == 0:
		l.awaited = time.Time{}
	case l.awaited.IsZero():
		l.awaited = now
	}
	if now.Sub(l.awaited) >= observeEvery {
		unknown = nil
	}
	l.c.setAwaited(unknown)
	return len(unknown) > 0
}

// setAwaited records the nodes whose first reports the planner waits for.
func (c *Controller) setAwaited(nodes []raft.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.awaited = nodes
}

// awaitedReports says whose first reports the planner waits for, so that a status does not show a cluster at rest
// just before a new node gets its replicas. It leaves out nodes with replicas that do not respond: they are a
// problem of their own.
func (c *Controller) awaitedReports() (waits []string) {
	c.mu.Lock()
	nodes := c.awaited
	c.mu.Unlock()
	for _, id := range nodes {
		if c.options.Alive(id) || !hasReplicas(c.maps.Current(), id) {
			waits = append(waits, fmt.Sprintf("the first report of node %d", id))
		}
	}
	return waits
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
	last := error(&NotLeaderError{Group: raft.GroupID(request.Group)})
	for _, conn := range c.Conns(node) {
		answer, err := flotillav1.NewClusterClient(conn).Execute(ctx, request)
		if err == nil {
			return answer, nil
		}
		last = err
	}
	return nil, last
}
