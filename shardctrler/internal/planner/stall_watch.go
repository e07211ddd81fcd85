package planner

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// StallAfter is how long a goal may make no progress. It leaves the planner time to give up a learner and to try another.
	StallAfter = 2 * time.Minute
	// installTimeMax limits the time that the installation of a long copy may take.
	installTimeMax = 10 * time.Minute
	// comparedBytesPerSecond is a low estimate of how fast replicas are compared before a snapshot is sent.
	comparedBytesPerSecond = 4 << 20
	// reviewAfter is how long a goal must be idle before the watch asks the queue for the reason, which costs a plan.
	reviewAfter = 20 * time.Second
	// forgetAfter is how long a goal that ended without success is remembered, in case it returns.
	forgetAfter = time.Minute
	// restartsMax is how often the copies of a goal may start over. After that, only getting further than before is progress.
	restartsMax = 3
	// IdleGoalsMax limits the result of StallWatch.IdleGoals. One goal is enough for a warning.
	IdleGoalsMax = 64
	// inheritedCopiesMax and inheritedTimeMax limit what a watch accepts from another node for each goal.
	inheritedCopiesMax = 32
	inheritedTimeMax   = 365 * 24 * time.Hour
)

// StallWatch finds the goals that make no progress. A goal is something that the cluster has yet to do, such as moving a
// shard or replacing a replica; see [UnmetGoals]. The results only warn operators, and no decision depends on them. The
// watch reads no clock. The zero value is ready for use.
//
// A goal makes progress if fewer steps remain than ever before, or if one of its data transfers (copies) gets further than
// before. So a loop makes none. A goal that waits in the queue shares the progress of the copies that it waits for.
type StallWatch struct {
	goals map[GoalKey]*watchedGoal
	// advancedAt records when each group last took part in any progress.
	advancedAt map[raft.GroupID]time.Time
	// snapshots is that of the last input, and snapshotGrewAt is when any snapshot last grew.
	snapshots      map[raft.ReplicaKey]SnapshotProgress
	snapshotGrewAt time.Time
	// comparedAt is when a comparison before a snapshot was last assumed to run.
	comparedAt time.Time
}

// StallInput is what a StallWatch sees of the cluster. The maps may be nil.
type StallInput struct {
	Now      time.Time
	State    *topology.State
	Observed topology.Observed
	// Snapshots has the snapshots that are under way. The watch keeps the map.
	Snapshots map[raft.ReplicaKey]SnapshotProgress
	// Working has the moves that compare or catch up, which no count of bytes shows.
	Working map[topology.OperationID]bool
	// Refused has the groups whose operations the log refuses.
	Refused map[raft.GroupID]bool
}

// SnapshotProgress is how far a snapshot has come.
type SnapshotProgress struct {
	ReceivedBytes int64
	// IsQueued is true while it waits for other snapshots, or for a comparison of the replicas.
	IsQueued bool
}

// GoalHistory is what a watch knows about the past of a goal.
type GoalHistory struct {
	GoalKey
	// Idle is the time since the last progress, and Busy is how long the present step had made progress until then.
	Idle, Busy time.Duration
	// Assumed is how long progress has been assumed since it was last seen; see StallWatch.assumeProgress.
	Assumed time.Duration
	// Distance counts the remaining steps, and Closest is its lowest value so far. Position changes with each step taken.
	Closest, Distance, Position uint64
	// Restarts counts the copies that have started over since the last step.
	Restarts int
	Copies   []CopyHistory
}

// CopyHistory is how far the copies of a goal to one target have come.
type CopyHistory struct {
	// Target is a node, or the group that a shard goes to. Attempt is the latest replica or move.
	Target, Attempt uint64
	// Bytes is what the attempt has delivered, and FurthestBytes is what it must exceed to make progress.
	Bytes, FurthestBytes int64
	// Lag is the lowest lag of a learner since it last received a part of a snapshot, or -1.
	Lag int64
}

// watchedGoal is a goal with its history.
type watchedGoal struct {
	goal    Goal
	history GoalHistory
	// seenAt is when the goal was last unmet. The durations of the history end then.
	seenAt time.Time
	// hasEnded is true while the goal is not unmet, and returns counts how often it has come back.
	hasEnded bool
	returns  int
	// isExcused is true if the last review found the goal held, or behind copies that advance.
	isExcused bool
}

// Update takes a new observation, and returns the goals that have stalled, sorted by kind and ID.
func (w *StallWatch) Update(in StallInput) (stalls []Stall) {
	w.prepare(in)
	unmet := make(map[GoalKey]bool)
	for _, goal := range UnmetGoals(in.State, in.Observed, in.Now) {
		unmet[goal.GoalKey] = true
		w.observe(in, goal)
	}
	var idle []*watchedGoal
	for key, g := range w.goals {
		g.hasEnded = !unmet[key]
		switch isInherited := g.goal.work == ""; {
		case g.hasEnded && !isInherited && g.goal.wasReached(in.State, in.Observed):
			w.noteAdvance(in.Now, g.goal)
			delete(w.goals, key)
		case g.hasEnded && in.Now.Sub(g.seenAt) >= forgetAfter:
			delete(w.goals, key)
		case g.hasEnded && g.returns < restartsMax:
			// A goal that keeps coming back is a loop. Its warning stays between two rounds.
		case g.history.Idle >= reviewAfter:
			idle = append(idle, g)
		}
	}
	if len(idle) == 0 {
		return nil
	}
	slices.SortFunc(idle, func(a, b *watchedGoal) int { return compareGoalKeys(a.goal.GoalKey, b.goal.GoalKey) })
	review := newStallReview(in, w)
	for _, g := range idle {
		h := &g.history
		if excusedAt := review.excusedAt(g.goal); !excusedAt.IsZero() {
			h.Idle = min(h.Idle, in.Now.Sub(excusedAt))
		}
		g.isExcused = h.Idle < reviewAfter
		if h.Idle >= StallAfter {
			stalls = append(stalls, Stall{Goal: g.goal, Idle: h.Idle, Cause: review.causeOf(g.goal, h.Restarts+g.returns)})
		}
	}
	return stalls
}

func compareGoalKeys(a, b GoalKey) int {
	return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.ID, b.ID))
}

// prepare drops the times that can no longer excuse a goal, and notes whether snapshots grow.
func (w *StallWatch) prepare(in StallInput) {
	if w.goals == nil {
		w.goals = make(map[GoalKey]*watchedGoal)
	}
	if w.advancedAt == nil {
		w.advancedAt = make(map[raft.GroupID]time.Time)
	}
	maps.DeleteFunc(w.advancedAt, func(_ raft.GroupID, at time.Time) bool { return in.Now.Sub(at) > StallAfter })
	for key, snapshot := range in.Snapshots {
		if snapshot.ReceivedBytes > w.snapshots[key].ReceivedBytes {
			w.snapshotGrewAt = in.Now
		}
	}
	w.snapshots = in.Snapshots
}

// observe brings the history of an unmet goal up to date.
func (w *StallWatch) observe(in StallInput, goal Goal) {
	g := w.goals[goal.GoalKey]
	if g == nil || (g.hasEnded && g.history.Position != goal.position) {
		g = &watchedGoal{history: newGoalHistory(goal), seenAt: in.Now}
		w.goals[goal.GoalKey] = g
	}
	if g.hasEnded {
		g.returns++
	}
	h := &g.history
	elapsed := max(0, in.Now.Sub(g.seenAt))
	h.Idle += elapsed
	g.goal, g.seenAt = goal, in.Now
	hasMoved := goal.position != h.Position
	isCloser := hasMoved && (goal.distance < h.Closest || h.Closest == 0)
	if isCloser || goal.IsHeld {
		// A copy that was held may have to start over.
		*h, g.returns, g.isExcused = newGoalHistory(goal), 0, goal.IsHeld
	}
	if !hasMoved && h.Distance != goal.distance {
		// An order or a failure has changed the goal. That is no progress.
		h.Closest = goal.distance
	}
	h.Distance, h.Position = goal.distance, goal.position
	if hasCopied := h.recordCopies(in, goal); hasCopied || isCloser {
		h.Idle, h.Assumed, h.Busy = 0, 0, h.Busy+min(h.Idle+h.Assumed, StallAfter)
		w.noteAdvance(in.Now, goal)
	} else if w.assumeProgress(in, g, elapsed) {
		h.Idle = 0
		w.noteAdvance(in.Now, goal)
	}
}

// assumeProgress reports whether a goal may be busy with work that no report measures: the comparison before a snapshot,
// or the installation after a copy. It spends the time that the size of the data allows for that.
func (w *StallWatch) assumeProgress(in StallInput, g *watchedGoal, elapsed time.Duration) bool {
	allowed, awaitsSnapshot := min(g.history.Busy/10, installTimeMax), in.awaitsSnapshot(g.goal)
	if awaitsSnapshot {
		if in.Now.Sub(w.snapshotGrewAt) < reviewAfter {
			// It may be behind that snapshot, and have its comparison still to come.
			return true
		}
		allowed = max(allowed, in.timeToCompare(g.goal.Group))
	}
	if g.history.Assumed+elapsed > allowed || allowed == 0 {
		return false
	}
	g.history.Assumed += elapsed
	if awaitsSnapshot {
		w.comparedAt = in.Now
	}
	return true
}

// awaitsSnapshot reports whether a snapshot for a goal has yet to begin. Nodes do not report that of a damaged voter.
func (in StallInput) awaitsSnapshot(goal Goal) bool {
	g, _ := in.State.Group(goal.Group)
	isQueued := func(m shardmap.Member) bool {
		return in.Snapshots[raft.ReplicaKey{Group: g.ID, Replica: m.Replica}].IsQueued
	}
	return goal.Kind == GoalIntact || (goal.Kind == GoalReplicas && slices.ContainsFunc(g.Members, isQueued))
}

func (in StallInput) timeToCompare(id raft.GroupID) time.Duration {
	observed, _ := in.Observed.Group(id)
	bytes := observed.Size.Usual * uint64(max(0, len(in.State.ShardsOf(id))-len(observed.Size.Unusual)))
	for _, shard := range observed.Size.Unusual {
		bytes += shard.Bytes
	}
	return time.Duration(bytes/comparedBytesPerSecond) * time.Second
}

func newGoalHistory(goal Goal) GoalHistory {
	return GoalHistory{GoalKey: goal.GoalKey, Closest: goal.distance, Distance: goal.distance, Position: goal.position}
}

func (w *StallWatch) noteAdvance(now time.Time, goal Goal) {
	w.advancedAt[goal.Group] = now
	if goal.From != 0 {
		w.advancedAt[goal.From] = now
	}
}

// recordCopies records how far the copies of a goal have come, and reports whether that is progress.
func (h *GoalHistory) recordCopies(in StallInput, goal Goal) (hasAdvanced bool) {
	switch goal.Kind {
	case GoalShard:
		if goal.Move == 0 {
			return false
		}
		if in.State.Holds.HasMove(goal.Move) {
			h.Restarts, h.Copies = 0, nil
			return false
		}
		now := CopyHistory{Target: uint64(goal.Group), Attempt: uint64(goal.Move), Lag: -1}
		byMove := func(m topology.ObservedImport, id topology.OperationID) int { return cmp.Compare(m.Move, id) }
		if i, ok := slices.BinarySearchFunc(in.Observed.Imports, goal.Move, byMove); ok && !in.Working[goal.Move] {
			now.Bytes = in.Observed.Imports[i].ReceivedBytes
		}
		hasFallen := func(c CopyHistory) bool { return c.Attempt == now.Attempt && now.Bytes < c.Bytes }
		if slices.Contains(in.Observed.Ending, goal.Move) && slices.ContainsFunc(h.Copies, hasFallen) {
			// After the first copy, the count falls if clients delete keys. That is no restart.
			now.Bytes = 0
		}
		return h.recordCopy(now) || (in.Working[goal.Move] && h.Restarts <= restartsMax)
	case GoalReplicas, GoalIntact:
		observed, _ := in.Observed.Group(goal.Group)
		for _, m := range observed.Members {
			key := raft.ReplicaKey{Group: goal.Group, Replica: m.Replica}
			now := CopyHistory{Target: uint64(m.Node), Attempt: uint64(m.Replica), Bytes: in.Snapshots[key].ReceivedBytes, Lag: -1}
			if m.Learner && m.Lag >= 0 {
				now.Lag = max(m.Lag, LearnerLagMax)
			}
			if in.State.Holds.HasReplica(key) {
				h.Copies = slices.DeleteFunc(h.Copies, func(c CopyHistory) bool { return c.Target == now.Target })
			} else if m.Learner || now.Bytes > 0 {
				hasAdvanced = h.recordCopy(now) || hasAdvanced
			}
		}
	}
	return hasAdvanced
}

// recordCopy records the present state of one copy, and reports whether that is progress.
func (h *GoalHistory) recordCopy(now CopyHistory) bool {
	i := slices.IndexFunc(h.Copies, func(c CopyHistory) bool { return c.Target == now.Target })
	if i < 0 {
		i, h.Copies = len(h.Copies), append(h.Copies, CopyHistory{Target: now.Target, Attempt: now.Attempt, Lag: now.Lag})
	}
	c := &h.Copies[i]
	if hasFallen := 0 < now.Bytes && now.Bytes < c.Bytes; hasFallen || now.Attempt != c.Attempt {
		c.Attempt, c.Bytes = now.Attempt, now.Bytes
		if h.Restarts++; h.Restarts <= restartsMax {
			c.FurthestBytes, c.Lag = 0, now.Lag
		}
	}
	c.Bytes = max(c.Bytes, now.Bytes)
	switch {
	case now.Bytes > c.FurthestBytes:
		c.FurthestBytes, c.Lag = now.Bytes, -1
		return true
	case now.Lag >= 0 && now.Lag < c.Lag:
		c.Lag = now.Lag
		return true
	case c.Lag < 0:
		c.Lag = now.Lag
	}
	return false
}

// IdleGoals returns the histories of the goals that have been idle longest without an excuse. With these, the watch of
// the next leader of the config group continues.
func (w *StallWatch) IdleGoals() (idle []GoalHistory) {
	for _, g := range w.goals {
		if !g.isExcused {
			idle = append(idle, g.history)
		}
	}
	slices.SortFunc(idle, func(a, b GoalHistory) int {
		return cmp.Or(cmp.Compare(b.Idle, a.Idle), compareGoalKeys(a.GoalKey, b.GoalKey))
	})
	idle = idle[:min(len(idle), IdleGoalsMax)]
	for i := range idle {
		idle[i].Copies = slices.Clone(idle[i].Copies)
	}
	return idle
}

// ResumeStallWatch returns a watch that continues from what IdleGoals returned at the given time. That comes from
// another node, so it is not trusted to be in range.
func ResumeStallWatch(idle []GoalHistory, at time.Time) StallWatch {
	w := StallWatch{goals: make(map[GoalKey]*watchedGoal)}
	inRange := func(d time.Duration) time.Duration { return min(max(0, d), inheritedTimeMax) }
	for _, h := range idle[:min(len(idle), IdleGoalsMax)] {
		h.Idle, h.Busy, h.Assumed = inRange(h.Idle), inRange(h.Busy), inRange(h.Assumed)
		h.Restarts = min(max(0, h.Restarts), restartsMax+1)
		h.Copies = slices.Clone(h.Copies[:min(len(h.Copies), inheritedCopiesMax)])
		w.goals[h.GoalKey] = &watchedGoal{history: h, seenAt: at}
	}
	return w
}
