package planner

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// copyQueue decides for one plan which copies run. A copy is the move of a shard, or the transfer of a new replica. The
// queue sorts the copies by urgency, and hands out the limited resources in that order, as if nothing were running. A
// started copy that gets none is held (suspended by a mark in the state), which is how more urgent work displaces it.
//
// Urgency is derived from the state in every plan, and never stored. So the learner of a drain becomes a repair when its
// group loses a voter, and a new leader of the config group arrives at the same queue.
type copyQueue struct {
	*planner
	// copies is sorted by compareCopies once the method schedule has run.
	copies   []Copy
	slots    copySlots
	room     reclaimableRoom
	moves    moveQueue
	replicas replicaQueue
}

// copySlots counts the resources that the running copies use.
type copySlots struct {
	// copiesMax limits the copies that run in the cluster. Repairs count, but never wait for it.
	copiesMax int
	running   int
	moves     moveSlots
	// incoming counts the replicas that each node receives.
	incoming map[raft.NodeID]int
	// forRepairs has the nodes that send or receive a repair. They take part in no other copy, because all copies of a
	// node share its disk, its network and its copy-rate.
	forRepairs map[raft.NodeID]bool
}

func newCopyQueue(p *planner) *copyQueue {
	q := &copyQueue{planner: p, room: newReclaimableRoom()}
	q.slots = copySlots{moves: newMoveSlots(&p.clusterView), incoming: make(map[raft.NodeID]int), forRepairs: make(map[raft.NodeID]bool)}
	q.slots.copiesMax = int(min(p.observed.CopiesMax, topology.ActiveMovesMax))
	if q.slots.copiesMax == 0 {
		q.slots.copiesMax = max(topology.MovesAtOnce, incomingMax*len(p.liveCandidates))
	}
	q.moves, q.replicas = moveQueue{copyQueue: q}, replicaQueue{copyQueue: q}
	return q
}

// repairAt returns the first of the nodes that a repair uses, as a blocker.
func (s *copySlots) repairAt(nodes ...raft.NodeID) blocker {
	if i := slices.IndexFunc(nodes, func(id raft.NodeID) bool { return s.forRepairs[id] }); i >= 0 {
		return blocker{wait: WaitsForRepair, node: nodes[i]}
	}
	return blocker{}
}

func (s *copySlots) clusterLimit() blocker {
	if s.running >= s.copiesMax {
		return blocker{wait: WaitsForClusterLimit}
	}
	return blocker{}
}

// schedule decides which copies run, and plans the operations that start, hold and release them.
func (q *copyQueue) schedule() {
	q.replicas.collect()
	q.sort()
	for i := range q.copies {
		// A move that is ending cannot make way, so it takes its resources before all others.
		if c := &q.copies[i]; c.Ending && c.Kind == ShardCopy {
			q.moves.takeSlots(c)
		}
	}
	for i := range q.copies {
		switch c := &q.copies[i]; {
		case c.Ending:
		case c.Urgency != UrgencyRepair && q.state.Holds.Pause.IsOn() && c.Wait != WaitsForCancellation && !c.CatchingUp:
			c.waitFor(blocker{wait: WaitsForResume})
		case c.Wait != Runs:
		case c.Kind == ShardCopy:
			q.moves.admit(c)
		default:
			q.replicas.admit(c)
		}
	}
	q.planMarks()
	q.replicas.planChanges()
	q.moves.planYields()
	q.moves.planStarts()
}

// sort sorts by way of pointers, because a Copy is large and there may be one for each shard.
func (q *copyQueue) sort() {
	order := make([]*Copy, len(q.copies))
	for i := range q.copies {
		order[i] = &q.copies[i]
	}
	slices.SortStableFunc(order, compareCopies)
	q.copies = make([]Copy, len(order))
	for i, c := range order {
		q.copies[i] = *c
	}
}

// planMarks holds the started copies that must wait, and releases the others. It plans one operation for each reason.
func (q *copyQueue) planMarks() {
	var reasons []string
	marks := make(map[string]topology.HoldCopies)
	for _, c := range q.copies {
		if !c.Started || c.Held == c.Wait.holds() {
			continue
		}
		reason := topology.Choose(c.Held, "nothing holds it back any more", "it waits for "+c.WaitText())
		mark, known := marks[reason]
		if !known {
			reasons = append(reasons, reason)
		}
		mark.Held = !c.Held
		if c.Kind == ShardCopy {
			mark.Moves = append(mark.Moves, c.Move)
		} else {
			mark.Replicas = append(mark.Replicas, raft.ReplicaKey{Group: c.Group, Replica: c.Replica})
		}
		marks[reason] = mark
	}
	for _, reason := range reasons {
		q.add(marks[reason], "%s", reason)
	}
}

// leaderOf returns the node that leads a group, or else the one that should.
func (q *copyQueue) leaderOf(id raft.GroupID) raft.NodeID {
	observed, _ := q.observedGroup(id)
	g, _ := q.state.Group(id)
	return cmp.Or(observed.Leader, g.Preferred)
}

// isFull reports whether a node's disk has reached its reserve, so that the node takes no more data.
func (q *copyQueue) isFull(id raft.NodeID) bool {
	disk := q.observedNode(id).Disk
	return disk.Total > 0 && disk.Free <= disk.Reserve
}
