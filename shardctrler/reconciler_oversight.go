package shardctrler

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// stuckAfter is how long an operation or a move may make no progress before an operator is told.
	stuckAfter = time.Minute
	// failedMoveConcernTime is how long a failed move is shown to operators, unless its shard moves again.
	failedMoveConcernTime = time.Hour
	// stuckConcernsMax limits the warnings about operations, and separately those about moves. Thousands may have
	// the same cause.
	stuckConcernsMax = 20
)

// oversee returns the status's warnings (concerns) about stuck work and missing rights, and the nodes that are being
// drained. The work is of three kinds: operations sent to a group, moves of shards, and goals, which are things that the
// planner has yet to achieve, such as replacing a replica.
func (r *Reconciler) oversee(s *topology.State, now time.Time) *flotillav1.Oversight {
	o := &flotillav1.Oversight{Concerns: slices.Concat(r.stuckOperations(s, now), r.stuckMoves(s, now)), ZonesArriving: s.ZonesArriving(now)}
	o.Concerns = append(o.Concerns, r.stalledGoals(s, o.Concerns)...)
	o.Concerns = append(o.Concerns, missingRightsConcerns(s)...)
	for _, n := range s.Nodes {
		if n.Drain && n.State != shardmap.NodeRemoved {
			o.DrainedNodes = append(o.DrainedNodes, uint64(n.ID))
		}
	}
	return o
}

// stalledGoals returns the warnings about refused operations and stalled goals. It omits the moves that have a warning already.
func (r *Reconciler) stalledGoals(s *topology.State, known []*flotillav1.Concern) []*flotillav1.Concern {
	stalls := topology.Without(r.stalls.stalls, func(stall planner.Stall) bool {
		return stall.Move != 0 && slices.ContainsFunc(known, func(c *flotillav1.Concern) bool { return c.Move == uint64(stall.Move) })
	})
	names := s.Names()
	return concern.Stalled.Warnings(slices.Concat(r.refusals.warnings(names), planner.StallWarnings(stalls, names))...)
}

func (r *Reconciler) stuckOperations(s *topology.State, now time.Time) (all []*flotillav1.Concern) {
	for _, o := range s.Operations {
		group, _ := o.Group()
		switch a := r.attempts[o.ID]; {
		case len(all) == 2*stuckConcernsMax:
			// Warnings about stalled operations may use only half of this limit, so that they never crowd out the
			// incomplete recoveries, which are more severe.
			return all
		case s.Unsettled(group):
			all = append(all, concern.NotReady.Problems(fmt.Sprintf("the recovery of group %d is not complete", group))...)
		case len(all) < stuckConcernsMax && a != nil && now.Sub(a.began) >= stuckAfter:
			all = append(all, concern.Stalled.Warnings(fmt.Sprintf("operation %d (%s of group %d) makes no progress: %s",
				o.ID, o.Body.Kind(), group, cmp.Or(a.lastResponse, "sent")))...)
		}
	}
	return all
}

func (r *Reconciler) stuckMoves(s *topology.State, now time.Time) (all []*flotillav1.Concern) {
	add := func(kind concern.Kind, m topology.Move, problem string) {
		c := kind.Warnings(fmt.Sprintf("move %d (shard %d from group %d to group %d) %s", m.ID, m.Shard, m.From, m.To, problem))[0]
		c.Move = uint64(m.ID)
		all = append(all, c)
	}
	for i, m := range s.Moves {
		switch a := r.attempts[m.ID]; {
		case len(all) == stuckConcernsMax:
			return all
		case m.Active() && a.isStuck(now):
			add(concern.Stalled, m, "makes no progress: "+cmp.Or(a.lastResponse, "sent"))
		case m.State == topology.MoveFailed && now.Sub(time.UnixMilli(m.Ended)) < failedMoveConcernTime &&
			!slices.ContainsFunc(s.Moves[i+1:], func(later topology.Move) bool { return later.Shard == m.Shard }):
			add(concern.MoveFailed, m, "has failed: check the memory and the disks of the nodes of both groups")
		}
	}
	return all
}

// isStuck reports whether a move has made no progress for stuckAfter. The receiver is nil for a move that has not begun
// yet.
func (a *sendState) isStuck(now time.Time) bool {
	return a != nil && now.Sub(a.began) >= stuckAfter && now.Sub(a.progress.advancedAt) >= stuckAfter
}
