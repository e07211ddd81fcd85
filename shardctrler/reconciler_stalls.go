package shardctrler

import (
	"math"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// The leader of the config group warns operators of goals that make no progress. A goal is unfinished work, such as moving a
// shard or replacing a replica; see planner.StallWatch. The leader sends the idle goals to the other members with its
// requests for reports, so that an election does not restart the time until a warning.

const (
	// stallCheckEvery is the shortest interval between two updates of the watch.
	stallCheckEvery = time.Second
	// idleGoalsRetention is how long a member may use the idle goals that it has received.
	idleGoalsRetention = 5 * time.Minute
	// unwatchedMax limits how much of the time between two leaders counts as idle. Copies may have advanced meanwhile.
	unwatchedMax = 10 * time.Second
)

// stallTracker feeds a planner.StallWatch during one term, and keeps its latest result.
type stallTracker struct {
	watch     planner.StallWatch
	checkedAt time.Time
	stalls    []planner.Stall
	// isStalled has the keys of stalls. It is replaced, and never modified.
	isStalled map[planner.GoalKey]bool
	// isShared is true if the members have been sent the result of the last update.
	isShared bool
}

// receivedGoals is what a leader of the config group has last sent to this node.
type receivedGoals struct {
	goals *flotillav1.IdleGoals
	at    time.Time
}

// resume continues the watch of the former leader.
func (t *stallTracker) resume(now time.Time, received *receivedGoals) {
	if received == nil {
		return
	}
	if age := now.Sub(received.at); age < idleGoalsRetention {
		t.watch = planner.ResumeStallWatch(decodeIdleGoals(received.goals), now.Add(-min(age, unwatchedMax)))
	}
}

// update shows a turn to the watch, if that is due.
func (t *stallTracker) update(in TurnInput, observed topology.Observed, refused map[raft.GroupID]bool) {
	if in.Now.Sub(t.checkedAt) < stallCheckEvery {
		return
	}
	input := planner.StallInput{Now: in.Now, State: in.State, Observed: observed, Refused: refused,
		Snapshots: make(map[raft.ReplicaKey]planner.SnapshotProgress), Working: make(map[topology.OperationID]bool)}
	for key, c := range reportedCopies(in.Reports) {
		input.Snapshots[key] = planner.SnapshotProgress{ReceivedBytes: c.received, IsQueued: c.queued}
	}
	for _, report := range in.Reports {
		for _, m := range report.GetMoves() {
			if activityOf(m) != noActivity {
				input.Working[topology.OperationID(m.GetId())] = true
			}
		}
	}
	t.stalls, t.checkedAt, t.isShared = t.watch.Update(input), in.Now, false
	t.isStalled = make(map[planner.GoalKey]bool, len(t.stalls))
	for _, s := range t.stalls {
		t.isStalled[s.GoalKey] = true
	}
}

// toShare returns the idle goals for the members of the config group, or nil if there is nothing new.
func (t *stallTracker) toShare() *flotillav1.IdleGoals {
	if t.isShared || t.checkedAt.IsZero() {
		return nil
	}
	t.isShared = true
	return encodeIdleGoals(t.watch.IdleGoals())
}

func encodeIdleGoals(histories []planner.GoalHistory) *flotillav1.IdleGoals {
	all := new(flotillav1.IdleGoals)
	for _, h := range histories {
		g := &flotillav1.IdleGoals_Goal{Kind: uint32(h.Kind), Id: h.ID, IdleMs: h.Idle.Milliseconds(), BusyMs: h.Busy.Milliseconds(),
			AssumedMs: h.Assumed.Milliseconds(), Closest: h.Closest, Distance: h.Distance, Position: h.Position, Restarts: int32(min(h.Restarts, math.MaxInt16))}
		for _, c := range h.Copies {
			g.Copies = append(g.Copies, &flotillav1.IdleGoals_Copy{Target: c.Target, Attempt: c.Attempt, Bytes: c.Bytes,
				FurthestBytes: c.FurthestBytes, Lag: c.Lag})
		}
		all.Goals = append(all.Goals, g)
	}
	return all
}

func decodeIdleGoals(all *flotillav1.IdleGoals) (histories []planner.GoalHistory) {
	for _, g := range all.GetGoals() {
		h := planner.GoalHistory{GoalKey: planner.GoalKey{Kind: planner.GoalKind(g.Kind), ID: g.Id},
			Idle: time.Duration(g.IdleMs) * time.Millisecond, Busy: time.Duration(g.BusyMs) * time.Millisecond,
			Assumed: time.Duration(g.AssumedMs) * time.Millisecond, Closest: g.Closest, Distance: g.Distance, Position: g.Position, Restarts: int(g.Restarts)}
		for _, c := range g.Copies {
			h.Copies = append(h.Copies, planner.CopyHistory{Target: c.Target, Attempt: c.Attempt, Bytes: c.Bytes,
				FurthestBytes: c.FurthestBytes, Lag: c.Lag})
		}
		histories = append(histories, h)
	}
	return histories
}
