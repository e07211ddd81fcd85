package shardmap

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// Holds tells nodes which copies must wait, and shows what operators have paused or cancelled. It is zero in
// the maps that clients get.
type Holds struct {
	// Pause is on while an operator has paused all copies except repairs.
	Pause Period
	// Cancellation is on while the copies that an operator has cancelled all at once stay cancelled.
	Cancellation Period
	// Moves has the IDs of the held moves, sorted.
	Moves []uint64
	// Replicas has the learners whose snapshots are held.
	Replicas []raft.ReplicaKey
}

// HasMove reports whether the move with the given ID is held.
func (h *Holds) HasMove(id uint64) bool {
	_, found := slices.BinarySearch(h.Moves, id)
	return found
}

// HasReplica reports whether the snapshot for a learner is held.
func (h *Holds) HasReplica(key raft.ReplicaKey) bool { return slices.Contains(h.Replicas, key) }

// Period is the time during which an order of an operator is in force. The zero value is off.
type Period struct {
	// Since and Until are in Unix milliseconds. If Until is 0, the period lasts until an operator ends it.
	Since, Until int64
	// User is the user who gave the order. It is empty if the user is unknown.
	User string
}

// IsOn reports whether the order is in force. That needs no clock, because the config group ends the period when its
// time is up.
func (p Period) IsOn() bool { return p.Since != 0 }
