package planner

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// A relief moves shards off an overloaded node or group (a bottleneck). This file decides which groups may take part in one
// while other transfers of data run, and explains to operators what a relief waits for. It cannot wait for all transfers to
// end: a large cluster nearly always has one running, and a stuck one never ends.
//
// Balancing by size still waits for all of them, because each group's share depends on where all others are. A relief
// queues behind drains, or the growth of a hot cluster would displace an operator's drain.

// isQuiet reports whether no shard moves, is due to move, or has moved in the last LoadSettleTime.
func isQuiet(view *clusterView) bool {
	return view.observed.Quiet >= topology.LoadSettleTime && len(view.routes) == 0 && len(view.state.MovingShards()) == 0
}

// reliefWaits tells from the queue of transfers what blocks a relief. With the zero value, nothing does.
type reliefWaits struct {
	queue *copyQueue
	// giving has the groups whose work will fall anyway, because urgent moves of their shards run or are in line.
	giving map[raft.GroupID]bool
}

// newReliefWaits needs a queue that is scheduled.
func newReliefWaits(q *copyQueue) reliefWaits {
	w := reliefWaits{queue: q, giving: make(map[raft.GroupID]bool)}
	for _, c := range q.copies {
		if c.Kind != ShardCopy || c.Urgency == UrgencyBalancing {
			continue
		}
		if m, _ := q.state.Move(c.Move); !m.Stalled && (c.Wait == Runs || c.Wait.IsForTurn()) {
			w.giving[c.From] = true
		}
	}
	return w
}

// blockerOf returns what would keep a new move into a group or out of it from running.
func (w reliefWaits) blockerOf(id raft.GroupID) blocker {
	q := w.queue
	if q == nil {
		return blocker{}
	}
	if observed, _ := q.observedGroup(id); observed.Leader == 0 {
		return blocker{wait: WaitsForMajority, group: id}
	}
	if _, isStalled := q.moves.stalled[id]; isStalled {
		return blocker{wait: WaitsForStalledMove, group: id}
	}
	return cmp.Or(q.moves.recoveryOf(id), q.slots.repairAt(q.groupUse(id).nodes...))
}

// isSettling reports whether a move of the group runs, or has just ended.
func (w reliefWaits) isSettling(id raft.GroupID) bool { return w.queue.loads.group(id).Settling > 0 }

// isMeasured reports whether the leader of a group has measured its loads for long enough.
func (w reliefWaits) isMeasured(id raft.GroupID) bool {
	observed, _ := w.queue.observedGroup(id)
	return observed.Measured >= topology.LoadSettleTime
}

// mayTake reports whether a group may be the target of a relief now.
func (w reliefWaits) mayTake(g topology.Group) bool {
	if w.queue == nil {
		return true
	}
	return g.Born && w.isMeasured(g.ID) && !w.isSettling(g.ID) && w.blockerOf(g.ID).wait == Runs && !w.queue.isLeavingDrainedNode(g)
}

// ofFigures says when the measured load of a bottleneck can be trusted, as a text that follows the word "once". It returns
// "" if it can now. A node waits for all its groups, whose transfers use its processors too, except for blocked ones.
func (w reliefWaits) ofFigures(b bottleneck) string {
	for _, g := range b.groups {
		isBlocked := w.blockerOf(g.ID).wait != Runs
		if w.isSettling(g.ID) || (w.giving[g.ID] && !isBlocked) {
			return fmt.Sprintf("no shard of group %d has moved for %v", g.ID, topology.LoadSettleTime)
		}
		if !w.isMeasured(g.ID) && !isBlocked {
			return fmt.Sprintf("the leader of group %d has measured its load for %v", g.ID, topology.LoadSettleTime)
		}
	}
	return ""
}

// ofOthers says what holds up a relief that was found without any waits. It completes the words "waits for".
func (w reliefWaits) ofOthers(r shardRelief) string {
	for _, m := range r.moves {
		if blocked := cmp.Or(w.blockerOf(m.from.ID), w.blockerOf(m.to.ID)); blocked.wait != Runs {
			var c Copy
			c.waitFor(blocked)
			return WaitOf(c).Show(w.queue.state.Names())
		}
	}
	i := slices.IndexFunc(r.moves, func(m reliefMove) bool { g, _ := w.queue.state.Group(m.to.ID); return !w.mayTake(g) })
	return fmt.Sprintf("a target such as group %d, whose shards, replicas or leader must first settle", r.moves[max(0, i)].to.ID)
}
