package planner

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file tells operators whether the cluster is balanced, and if not, what the planner is waiting for. An empty plan does
// not prove balance: the planner may lack a report, or wait for one of its timers. A copy is the move of a shard or the
// creation of a replica. The result is only shown, and no decision depends on it.

// ObstacleKind says what it takes for an obstacle to end.
type ObstacleKind uint8

const (
	// ObstacleBusy ends by itself. Work is under way, or the planner waits for a report or a timer.
	ObstacleBusy ObstacleKind = iota
	// ObstacleBlocked may last until a node returns or an operator acts.
	ObstacleBlocked
	// ObstacleHeld is a pause or a cancellation that holds work back.
	ObstacleHeld
)

// Obstacle is one reason why the cluster is not balanced yet.
type Obstacle struct {
	Kind ObstacleKind
	// Cause names the rule that has found the obstacle. It stays the same while the numbers in the text change.
	Cause string
	Text  string
}

// Outlook lists what is left to do, and what blocks it.
type Outlook struct {
	// Copies is the result of Queue.
	Copies    []Copy
	Obstacles []Obstacle
}

// IsBalanced reports whether the planner has nothing left to do. It then plans nothing until something changes, such as
// the nodes, the settings, the data or the load.
func (o Outlook) IsBalanced() bool {
	return !slices.ContainsFunc(o.Obstacles, func(obstacle Obstacle) bool { return obstacle.Cause != causeBusyNodes })
}

// causeBusyNodes is the only obstacle that a balanced cluster can have. The load may never drop, so nobody should wait for it.
const causeBusyNodes = "busy-nodes"

// AfterWork returns the outlook of a cluster whose last copy or operation ended a given time ago. Busy nodes count as
// balanced only once that is LoadSettleTime. Until then the work itself may be what keeps them busy, and shards would
// begin to move as soon as the next figures arrive.
func (o Outlook) AfterWork(elapsed time.Duration) Outlook {
	if left := topology.LoadSettleTime - elapsed; left > 0 && o.IsBalanced() && len(o.Obstacles) > 0 {
		text := fmt.Sprintf("the planner measures for up to %v whether the nodes stay busy", wholeSeconds(left))
		o.Obstacles = append(slices.Clip(o.Obstacles), Obstacle{ObstacleBusy, "load-wait", text})
	}
	return o
}

// Has reports whether there is an obstacle of the given kind.
func (o Outlook) Has(kind ObstacleKind) bool {
	return slices.ContainsFunc(o.Obstacles, func(obstacle Obstacle) bool { return obstacle.Kind == kind })
}

// LookAhead returns the outlook of a cluster. It makes a few plans, but only if no work is under way.
func LookAhead(s *topology.State, o topology.Observed) Outlook { return Setbacks{}.LookAhead(s, o) }

// Setbacks lists the planned work that has been refused or has stalled. Queue does not know of it, and reports it as
// running.
type Setbacks struct {
	// Refused has the groups whose operations the log refuses.
	Refused map[raft.GroupID]bool
	Stalled map[GoalKey]bool
}

// waitOf returns the true reason why a copy waits, or Runs.
func (b Setbacks) waitOf(c Copy) Wait {
	isRefused := c.Kind == ReplicaCopy && b.Refused[c.Group] && (!c.Started || c.Ending)
	switch {
	case c.Wait != Runs, !isRefused && !b.Stalled[GoalOf(c)]:
		return c.Wait
	case c.Started:
		return WaitsForProgress
	}
	return WaitsForPlanner
}

// LookAhead is like the function LookAhead, but a copy with a setback waits.
func (b Setbacks) LookAhead(s *topology.State, o topology.Observed) Outlook {
	if !s.Initialised() || len(s.Configs) == 0 {
		return Outlook{Obstacles: []Obstacle{{ObstacleBlocked, "no-groups", "the cluster has no groups yet: they are created when enough nodes are up"}}}
	}
	l := outlookBuilder{view: &newPlanner(s, o).clusterView}
	l.Copies = Queue(s, o)
	for i, c := range l.Copies {
		l.Copies[i].Wait = b.waitOf(c)
	}
	l.checkNodes()
	l.checkCopies()
	l.checkGroups()
	l.checkOperations()
	if !l.Has(ObstacleBusy) && !l.Has(ObstacleHeld) {
		l.checkLaterPlans()
	}
	if l.IsBalanced() {
		l.checkReplicaCounts()
	}
	return l.Outlook
}

// outlookBuilder collects the obstacles of a cluster.
type outlookBuilder struct {
	view *clusterView
	Outlook
}

func (l *outlookBuilder) add(kind ObstacleKind, cause, format string, args ...any) {
	l.Obstacles = append(l.Obstacles, Obstacle{kind, cause, l.view.state.Names().Sprintf(format, args...)})
}

// checkNodes finds the nodes that the planner knows too little about, and those whose replicas it may yet replace.
func (l *outlookBuilder) checkNodes() {
	var unheard, down []raft.NodeID
	for _, n := range l.view.state.Nodes {
		switch isAlive := l.view.observedNode(n.ID).Alive; {
		case n.State == shardmap.NodeRemoved:
		case !isAlive && l.view.state.Maintenances.Has(n.ID):
			l.add(ObstacleBlocked, "maintenance", "node %d is down for maintenance", phrase.Node(n.ID))
		case n.State == shardmap.NodeDown && !isAlive:
			if topology.ReplicasAt(l.view.state, n.ID) > 0 && l.view.keepsReplicas(n.ID) {
				down = append(down, n.ID)
			}
		case !isAlive || !l.view.hasReported(n.ID):
			unheard = append(unheard, n.ID)
		}
	}
	if len(unheard) > 0 {
		l.add(ObstacleBusy, "reports", "the planner has not heard from %s yet", idsSubject("node", unheard))
	}
	if len(down) > 0 && l.view.tooManyDown {
		l.add(ObstacleBlocked, "too-many-down", "no response from %s: %s", idsSubject("node", down), outageText(l.view.state, down...))
	} else if len(down) > 0 {
		l.add(ObstacleBlocked, "down", "no response from %s: replicas are rebuilt elsewhere after %v (replace-after)",
			idsSubject("node", down), topology.ReplaceAfter(l.view.state.Policy))
	}
}

// checkGroups finds the groups that the planner knows too little about.
func (l *outlookBuilder) checkGroups() {
	var leaderless, changing, unmeasured, damaged []raft.GroupID
	anyMeasured := slices.ContainsFunc(l.view.observed.Groups, func(g topology.ObservedGroup) bool { return g.Measured > 0 })
	for _, g := range l.view.state.Groups {
		switch observed, _ := l.view.observedGroup(g.ID); {
		case observed.Leader == 0:
			leaderless = append(leaderless, g.ID)
		case observed.Joint || observed.Epoch != g.Epoch:
			changing = append(changing, g.ID)
		case g.ID == raft.ConfigGroup && slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Learner }):
			// The queue omits the learners of the config group.
			changing = append(changing, g.ID)
		case hasDamage(observed):
			damaged = append(damaged, g.ID)
		case g.ID != raft.ConfigGroup && anyMeasured && observed.Measured == 0:
			unmeasured = append(unmeasured, g.ID)
		}
	}
	if len(leaderless) > 0 {
		l.add(ObstacleBusy, "leaders", "no leader has reported for %s", idsSubject("group", leaderless))
	}
	if len(changing) > 0 {
		l.add(ObstacleBusy, "members", "the members of %s are changing", idsSubject("group", changing))
	}
	if len(damaged) > 0 {
		l.add(ObstacleBlocked, "damage", "damaged replicas of %s are not repaired yet", idsSubject("group", damaged))
	}
	if len(unmeasured) > 0 {
		l.add(ObstacleBusy, "loads", "the load of %s is not measured yet", idsSubject("group", unmeasured))
	}
}

// checkCopies adds an obstacle for the copies that are on their way, and one for each other reason why copies wait.
func (l *outlookBuilder) checkCopies() {
	var firstForReason []Copy
	counts := make(map[Wait]int)
	running, inLine := 0, 0
	for _, c := range slices.Concat(l.view.blockedConfigOrder(), l.Copies) {
		switch {
		case c.Wait == Runs:
			running++
		case c.Wait.IsForTurn():
			inLine++
		case counts[c.Wait] == 0:
			firstForReason = append(firstForReason, c)
		}
		counts[c.Wait]++
	}
	if running+inLine > 0 {
		l.add(ObstacleBusy, "copies", "copies: %d running, %d waiting for their turn", running, inLine)
	}
	for _, c := range firstForReason {
		switch holds := l.view.state.Holds; c.Wait {
		case WaitsForResume:
			l.Obstacles = append(l.Obstacles, pauseObstacle(holds.Pause))
		case WaitsForCancellation:
			l.Obstacles = append(l.Obstacles, cancellationObstacle(holds.Cancellation))
		case WaitsForChange, WaitsForProgress:
			l.addWaiting(ObstacleBusy, c, counts[c.Wait])
		default:
			l.addWaiting(ObstacleBlocked, c, counts[c.Wait])
		}
	}
}

// addWaiting adds the obstacle of n copies that wait for the same kind of thing as the given one.
func (l *outlookBuilder) addWaiting(kind ObstacleKind, first Copy, n int) {
	cause := fmt.Sprint("wait-", int(first.Wait))
	if n == 1 {
		l.add(kind, cause, "a copy waits for %s", WaitOf(first))
	} else {
		l.add(kind, cause, "%s, the first for %s", phrase.Plural(n, "copy waits", "copies wait"), WaitOf(first))
	}
}

func (l *outlookBuilder) checkOperations() {
	if pending := l.view.state.Operations; len(pending) > 0 {
		l.add(ObstacleBusy, "operations", "the planner waits for the operation %s", OperationText(pending[0]))
	}
}

// checkLaterPlans makes the next plan, and then the plans that would follow as the planner's waits end one by one. The
// first of them that is not empty tells which wait holds up work.
func (l *outlookBuilder) checkLaterPlans() {
	f := newFuture(l.view.state, l.view.observed)
	steps := []func() (Obstacle, bool){f.now, f.settleReplicas, f.endJoinWait, f.endLoadWait, f.endRest, f.endPayback, f.endZoneWait, f.endProbations,
		f.freeDisks, f.endMaintenances, f.endPause, f.endCancellation, f.endSparing}
	for _, step := range steps {
		obstacle, isDifferent := step()
		if !isDifferent {
			continue
		}
		if planned := Plan(&f.state, f.observed); len(planned) > 0 {
			l.add(obstacle.Kind, obstacle.Cause, "%s (next: %s)", obstacle.Text, storedtext.Reason(planned[0].Reason))
			return
		}
	}
	l.checkBusyNodes(newPlanner(&f.state, f.observed))
}

// checkBusyNodes finds the shards that would move for their size if the busy nodes had room. The planner must have no other
// reason to wait.
func (l *outlookBuilder) checkBusyNodes(p *planner) {
	if !l.IsBalanced() {
		return
	}
	var busy []raft.NodeID
	for _, candidate := range p.liveCandidates {
		if n := p.loads.node(candidate.ID); n.Utilization() > comfortable {
			n.Used, n.Strain = 0, topology.Strain{}
			busy = append(busy, n.ID)
		}
	}
	if len(busy) == 0 {
		return
	}
	p.balanceBytes()
	if len(p.operations) > 0 {
		l.add(ObstacleBlocked, causeBusyNodes, "balancing by size waits while the processors of %s are over %s busy (next: %s)",
			idsSubject("node", busy), percentText(comfortable), p.operations[0].Reason)
	}
}

// checkReplicaCounts finds the groups that lack a replica, although the planner has no plan and no copy for them.
func (l *outlookBuilder) checkReplicaCounts() {
	var lacking []raft.GroupID
	for _, g := range l.view.state.Groups {
		if l.view.missingReplicas(g) > 0 {
			lacking = append(lacking, g.ID)
		}
	}
	if len(lacking) > 0 {
		l.add(ObstacleBlocked, "no-node", "no node can take a new replica of %s: add nodes, or free space on their disks", idsSubject("group", lacking))
	}
}

// future is a clone of the planner's inputs that can be fast-forwarded. Each method pretends that one wait is over. It
// returns the obstacle to report if the planner then finds work, and whether the inputs have changed.
type future struct {
	state    topology.State
	observed topology.Observed
}

func newFuture(s *topology.State, o topology.Observed) *future {
	f := &future{state: *s, observed: o}
	f.observed.Nodes = slices.Clone(o.Nodes)
	f.observed.Groups = slices.Clone(o.Groups)
	// A plan that notes the effect of a config does nothing else, and would hide the plan after it.
	f.state.Configs = slices.Clone(s.Configs)
	f.state.Configs[len(s.Configs)-1].Noted = true
	return f
}

func (f *future) now() (Obstacle, bool) {
	return Obstacle{ObstacleBusy, "plan", "the planner is about to act"}, true
}

// settleReplicas lets the nodes that respond become ready, unless their disks are full. It lets their replicas catch up, and
// new leaders settle.
func (f *future) settleReplicas() (Obstacle, bool) {
	isDifferent := false
	for i := range f.observed.Nodes {
		if n := &f.observed.Nodes[i]; n.Alive && !n.Ready && !isBelowReserve(n.Disk) {
			n.Ready, isDifferent = true, true
		}
	}
	for i := range f.observed.Groups {
		g := &f.observed.Groups[i]
		if g.Hold {
			g.Hold, isDifferent = false, true
		}
		g.Members = slices.Clone(g.Members)
		for j := range g.Members {
			if m := &g.Members[j]; m.Lag != 0 && observedNodeOf(&f.observed, m.Node).Alive {
				m.Lag, isDifferent = 0, true
			}
		}
	}
	return Obstacle{ObstacleBusy, "settling", "the planner lets new leaders and replicas settle"}, isDifferent
}

// freeDisks lets the nodes with full disks become ready. That does not happen by itself.
func (f *future) freeDisks() (Obstacle, bool) {
	var nodes []raft.NodeID
	for i := range f.observed.Nodes {
		if n := &f.observed.Nodes[i]; n.Alive && !n.Ready && isBelowReserve(n.Disk) {
			n.Ready, nodes = true, append(nodes, n.ID)
		}
	}
	if len(nodes) == 0 {
		return Obstacle{}, false
	}
	return Obstacle{ObstacleBlocked, "full-disk", fmt.Sprintf("%s cannot lead without more free disk space", idsSubject("node", nodes))}, true
}

func isBelowReserve(d topology.Disk) bool { return d.Free < d.Reserve }

func (f *future) endJoinWait() (Obstacle, bool) {
	left := joinWait - f.observed.Steady
	f.observed.Steady = max(f.observed.Steady, joinWait)
	text := fmt.Sprintf("the planner waits %v in case more nodes join or leave", wholeSeconds(left))
	return Obstacle{ObstacleBusy, "join-wait", text}, left > 0
}

// endLoadWait assumes that the present loads last.
func (f *future) endLoadWait() (Obstacle, bool) {
	left := topology.LoadSettleTime - min(f.observed.Quiet, f.observed.Steady)
	f.observed.Steady = max(f.observed.Steady, topology.LoadSettleTime)
	f.observed.Quiet = max(f.observed.Quiet, topology.LoadSettleTime)
	f.observed.EndSettling()
	for i := range f.observed.Groups {
		g := &f.observed.Groups[i]
		if g.ID != raft.ConfigGroup {
			left = max(left, topology.LoadSettleTime-g.Measured)
			g.Measured = max(g.Measured, topology.LoadSettleTime)
		}
	}
	text := fmt.Sprintf("the planner measures sizes and loads for up to %v", wholeSeconds(left))
	return Obstacle{ObstacleBusy, "load-wait", text}, left > 0
}

// endRest skips the cool-down in which nodes and groups that were recently overloaded get no work back.
func (f *future) endRest() (Obstacle, bool) {
	left := f.observed.Strains.LongestRest()
	topology.TrackLoads(&f.state, &f.observed, f.observed, left)
	text := fmt.Sprintf("the planner waits up to %v in case a high load returns", wholeSeconds(left))
	return Obstacle{ObstacleBusy, "load-wait", text}, left > 0
}

// endPayback pretends that the present loads have lasted long enough to justify the cost of moving any shard.
func (f *future) endPayback() (Obstacle, bool) {
	topology.TrackLoads(&f.state, &f.observed, f.observed, paybackMax)
	return Obstacle{ObstacleBusy, "load-wait", "the planner waits until a high load has lasted long enough to pay for a move"}, true
}

func (f *future) endZoneWait() (Obstacle, bool) {
	wasWaiting := f.observed.ZonesArriving
	f.observed.ZonesArriving = false
	return Obstacle{ObstacleBlocked, "zone-wait", "the planner waits up to an hour for the other nodes to get a zone"}, wasWaiting
}

func (f *future) endProbations() (Obstacle, bool) {
	var nodes []raft.NodeID
	endsAt := int64(0)
	for _, record := range f.state.Failures {
		if record.OnProbation() {
			nodes = append(nodes, record.Node)
			endsAt = max(endsAt, record.ProbationEnd())
		}
	}
	f.state.Failures = nil
	text := fmt.Sprintf("the planner waits until the probation of %s ends at %s", idsSubject("node", nodes), topology.TimeText(endsAt/1000*1000))
	return Obstacle{ObstacleBlocked, "probation", text}, len(nodes) > 0
}

func (f *future) endPause() (Obstacle, bool) {
	pause := f.state.Holds.Pause
	f.state.Holds.Pause = shardmap.Period{}
	return pauseObstacle(pause), pause.IsOn()
}

func (f *future) endCancellation() (Obstacle, bool) {
	cancellation := f.state.Holds.Cancellation
	f.state.Holds.EndCancellation()
	return cancellationObstacle(cancellation), cancellation.IsOn()
}

// endSparing ends the cancellations of single moves.
func (f *future) endSparing() (Obstacle, bool) {
	var last shardmap.Period
	for _, spared := range f.state.Holds.Spared {
		last.Until = max(last.Until, spared.Until)
	}
	f.state.Holds.Spared = nil
	return cancellationObstacle(last), last.Until != 0
}

func pauseObstacle(p shardmap.Period) Obstacle { return heldObstacle("pause", p) }

func cancellationObstacle(p shardmap.Period) Obstacle { return heldObstacle("cancellation", p) }

func heldObstacle(cause string, p shardmap.Period) Obstacle {
	until := ""
	if p.Until != 0 {
		until = topology.TimeText(p.Until/1000*1000) + " or "
	}
	return Obstacle{ObstacleHeld, cause, fmt.Sprintf("a %s holds work back until %s`flotilla move resume`", cause, until)}
}

// wholeSeconds rounds up, so that a wait never shows as 0s.
func wholeSeconds(d time.Duration) time.Duration { return (d + time.Second - 1).Truncate(time.Second) }

// idsShownMax limits the nodes or groups that an obstacle names.
const idsShownMax = 12

// idsSubject formats ascending IDs as "node 4" or "nodes 4 7-9".
func idsSubject[T ~uint64](noun string, ids []T) phrase.Text {
	switch {
	case len(ids) == 1 && noun == "node":
		return phrase.New("node %d", phrase.Node(ids[0]))
	case len(ids) == 1:
		return phrase.New("%s %d", noun, ids[0])
	case len(ids) > idsShownMax:
		return phrase.New("%ss %s and %d more", noun, phrase.IDs(ids[:idsShownMax]), len(ids)-idsShownMax)
	}
	return phrase.New("%ss %s", noun, phrase.IDs(ids))
}
