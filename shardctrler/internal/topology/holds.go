package topology

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Holds records which copies (moves of shards, and transfers of new replicas) must not run. Operators pause and cancel
// copies with the commands in holds_orders.go. The planner reads that, and marks the running copies that must wait. A marked
// copy is held: the shard map carries the mark to the nodes, which suspend the copy.
//
// Nodes save the map, so a hold also applies right after a restart. Sending it to the group's leader would leave a gap
// after each election. A held copy keeps its data and its disk space, because copying a large group again takes many
// minutes.
//
// Holds is zero below feature level 6. Its slices are shared among states, so its methods replace them and never
// modify them.
type Holds struct {
	// Pause is on while only repairs may run.
	Pause shardmap.Period
	// Cancellation is on while the work that CancelAllMoves has cancelled must not be planned again. That work is all
	// balancing, and the drains of the nodes in the field Drains, which is sorted.
	Cancellation shardmap.Period
	Drains       []raft.NodeID
	// CancelsMoreReplicas is true if the cancellation also covers the copies for a raised setting "replicas". That lasts
	// until an operator orders the setting again.
	CancelsMoreReplicas bool
	// Spared has the shards whose moves were cancelled one by one, sorted by shard.
	Spared []SparedShard

	// Moves has the held moves, sorted. Each is active and has begun.
	Moves []OperationID
	// Replicas has the held learners, sorted.
	Replicas []raft.ReplicaKey
}

// SparedShard is a shard that the planner leaves in its group for a while, as if it were pinned.
type SparedShard struct {
	Shard shardmap.ShardID
	// Until is in Unix milliseconds.
	Until int64
}

// CancelledFor is how long cancelled work stays cancelled, unless the order names another time. It is part of the
// state machine, so changing it needs a new feature level.
const CancelledFor = time.Hour

// HasMove reports whether a move is held.
func (h *Holds) HasMove(id OperationID) bool {
	_, found := slices.BinarySearch(h.Moves, id)
	return found
}

// HasReplica reports whether the copy for a learner is held.
func (h *Holds) HasReplica(key raft.ReplicaKey) bool {
	_, found := slices.BinarySearchFunc(h.Replicas, key, compareReplicaKeys)
	return found
}

// CancelsDrain reports whether the copies for the drain of a node are cancelled.
func (h *Holds) CancelsDrain(node raft.NodeID) bool { return slices.Contains(h.Drains, node) }

// EndCancellation ends what CancelAllMoves has begun.
func (h *Holds) EndCancellation() {
	h.Cancellation = shardmap.Period{}
	h.Drains = nil
	h.CancelsMoreReplicas = false
}

// NextExpiry returns the earliest time at which a pause or a cancellation ends by itself, in Unix milliseconds. It
// returns 0 if none does.
func (h *Holds) NextExpiry() (earliest int64) {
	consider := func(until int64) {
		if until != 0 && (earliest == 0 || until < earliest) {
			earliest = until
		}
	}
	consider(h.Pause.Until)
	consider(h.Cancellation.Until)
	for _, s := range h.Spared {
		consider(s.Until)
	}
	return earliest
}

func (h *Holds) isZero() bool {
	return !h.Pause.IsOn() && !h.Cancellation.IsOn() && len(h.Spared)+len(h.Moves)+len(h.Replicas) == 0
}

// FixedShards returns the shards that the planner must not reassign, sorted: the pinned ones and the spared ones.
func (h *Holds) FixedShards(pinned []shardmap.ShardID) []shardmap.ShardID {
	if len(h.Spared) == 0 {
		return pinned
	}
	fixed := slices.Clone(pinned)
	for _, s := range h.Spared {
		fixed = append(fixed, s.Shard)
	}
	slices.Sort(fixed)
	return slices.Compact(fixed)
}

// spare keeps the planner from reassigning a shard until the given time.
func (h *Holds) spare(shard shardmap.ShardID, until int64) {
	h.Spared = append(Without(h.Spared, func(s SparedShard) bool { return s.Shard == shard }), SparedShard{shard, until})
	slices.SortFunc(h.Spared, func(a, b SparedShard) int { return cmp.Compare(a.Shard, b.Shard) })
}

// markMove sets or clears the mark of a move.
func (h *Holds) markMove(id OperationID, held bool) {
	h.Moves = Without(h.Moves, func(other OperationID) bool { return other == id })
	if held {
		h.Moves = append(h.Moves, id)
		slices.Sort(h.Moves)
	}
}

// markReplica sets or clears the mark of a learner.
func (h *Holds) markReplica(key raft.ReplicaKey, held bool) {
	h.Replicas = Without(h.Replicas, func(other raft.ReplicaKey) bool { return other == key })
	if held {
		h.Replicas = append(h.Replicas, key)
		slices.SortFunc(h.Replicas, compareReplicaKeys)
	}
}

// dropEnded forgets the copies and drains that have ended in the given state, and reports whether there were any.
func (h *Holds) dropEnded(s *State) bool {
	before := len(h.Moves) + len(h.Replicas) + len(h.Drains)
	h.Moves = Without(h.Moves, func(id OperationID) bool {
		m, known := s.Move(id)
		return !known || !m.Active()
	})
	h.Replicas = Without(h.Replicas, func(key raft.ReplicaKey) bool {
		_, isLearner := learnerOf(s.Groups, key)
		return !isLearner
	})
	h.Drains = Without(h.Drains, func(id raft.NodeID) bool {
		n, _ := s.Node(id)
		return !n.Drain || n.State == shardmap.NodeRemoved
	})
	return len(h.Moves)+len(h.Replicas)+len(h.Drains) < before
}

// setBack moves all times back after the clocks were corrected, so that each period keeps the time that it had left.
func (h *Holds) setBack(now, aheadMs int64) {
	for _, p := range []*shardmap.Period{&h.Pause, &h.Cancellation} {
		p.Since = min(p.Since, max(1, now))
		if p.Until != 0 {
			p.Until = max(1, p.Until-aheadMs)
		}
	}
	h.Spared = slices.Clone(h.Spared)
	for i := range h.Spared {
		h.Spared[i].Until = max(1, h.Spared[i].Until-aheadMs)
	}
}

// forMap returns the part that nodes need.
func (h *Holds) forMap() shardmap.Holds {
	m := shardmap.Holds{Pause: h.Pause, Cancellation: h.Cancellation, Replicas: h.Replicas}
	for _, id := range h.Moves {
		m.Moves = append(m.Moves, uint64(id))
	}
	return m
}

// learnerOf finds a learner among the groups, which must be sorted by ID.
func learnerOf(groups []Group, key raft.ReplicaKey) (shardmap.Member, bool) {
	g, _ := Find(groups, key.Group)
	i := slices.IndexFunc(g.Members, func(m shardmap.Member) bool { return m.Replica == key.Replica && m.Learner })
	if i < 0 {
		return shardmap.Member{}, false
	}
	return g.Members[i], true
}

func compareReplicaKeys(a, b raft.ReplicaKey) int {
	return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Replica, b.Replica))
}

// Without returns a new slice with the elements of s that do not match, or nil if there are none.
func Without[T any](s []T, matches func(T) bool) (rest []T) {
	for _, v := range s {
		if !matches(v) {
			rest = append(rest, v)
		}
	}
	return rest
}

// HoldCopies sets or clears the marks of running copies. It takes effect when it is committed, and skips the copies
// that have ended. It exists from feature level 6 on.
//
// A mark is always safe: a move ignores it while it catches up or hands off, and so does a learner that has its
// snapshot. The mark is deleted when the move ends, or when the learner becomes a voter or leaves its group.
type HoldCopies struct {
	// Held is true to hold the copies, and false to let them continue.
	Held     bool
	Moves    []OperationID
	Replicas []raft.ReplicaKey
}

func (b HoldCopies) Kind() string {
	if b.Held {
		return "hold-copy"
	}
	return "release-copy"
}

func (HoldCopies) tag() byte                     { return tagHoldCopies }
func (HoldCopies) onGroup() (raft.GroupID, bool) { return 0, false }

// applyTo changes the marks in h. It returns the subject and the description of each copy whose mark has changed.
func (b HoldCopies) applyTo(h *Holds, s *State) (changed []Event) {
	for _, id := range b.Moves {
		if m, known := s.Move(id); known && m.Active() && m.Begun && h.HasMove(id) != b.Held {
			h.markMove(id, b.Held)
			changed = append(changed, Event{Subject: SubjectShard(m.Shard), Reason: fmt.Sprintf("move %d", id)})
		}
	}
	for _, key := range b.Replicas {
		if m, isLearner := learnerOf(s.Groups, key); isLearner && h.HasReplica(key) != b.Held {
			h.markReplica(key, b.Held)
			changed = append(changed, Event{Subject: SubjectGroup(key.Group), Reason: fmt.Sprintf("the copy to node %d", m.Node)})
		}
	}
	return changed
}

// holds writes or reads the holds, without the names of users. No decision depends on those.
func (c *codec) holds(h *Holds) {
	c.fields(&h.Pause.Since, &h.Pause.Until, &h.Cancellation.Since, &h.Cancellation.Until, &h.Drains, &h.CancelsMoreReplicas)
	codeList(c, &h.Spared, func(s *SparedShard) { c.fields(&s.Shard, &s.Until) })
	c.heldCopies(&h.Moves, &h.Replicas)
}

func (c *codec) heldCopies(moves *[]OperationID, replicas *[]raft.ReplicaKey) {
	codeNumbers(c, moves)
	codeList(c, replicas, func(key *raft.ReplicaKey) { c.fields(&key.Group, &key.Replica) })
}
