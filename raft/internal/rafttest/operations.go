package rafttest

import (
	"encoding/binary"

	"github.com/flotilla-kv/flotilla/raft"
)

// operations tracks the clients' operations and checks that they are
// linearizable. All replicas pass through the same states (State Machine
// Safety), so every operation takes effect at an index: a write at the index
// of its entry, a read at the index of the state that answered it. The history
// is linearizable if and only if no operation takes effect at a lower index
// than an operation that had ended before it began.
type operations struct {
	nextID uint64
	// pendingReads holds the unfinished reads by id.
	pendingReads map[uint64]*operation
	// pendingWrites holds the unfinished writes in the order of proposal.
	pendingWrites []*operation
	// completedIndex is the highest index at which a completed operation took effect.
	completedIndex raft.Index
	// addedInEpoch holds the epoch at which each added replica became a member.
	addedInEpoch map[raft.ReplicaID]uint64
}

type operation struct {
	id      uint64
	replica raft.ReplicaID
	// indexAtStart is the value of operations.completedIndex when the operation began.
	indexAtStart raft.Index
	// entry identifies the log entry of a write.
	entry position
	// index is the read index of a read, or 0 until it is known.
	index raft.Index
}

func (o *operations) forget(id raft.ReplicaID) {
	for k, op := range o.pendingReads {
		if op.replica == id {
			delete(o.pendingReads, k)
		}
	}
	kept := o.pendingWrites[:0]
	for _, op := range o.pendingWrites {
		if op.replica != id {
			kept = append(kept, op)
		}
	}
	o.pendingWrites = kept
}

// complete records that an operation took effect at index.
func (s *Sim) complete(op *operation, index raft.Index, kind string) {
	if index < op.indexAtStart {
		s.fail(newViolation("Linearizability", "%s %d at replica %d takes effect at index %d, but an operation that ended before it started took effect at index %d", kind, op.id, op.replica, index, op.indexAtStart))
	}
	s.ops.completedIndex = max(s.ops.completedIndex, index)
}

// startOperation starts an operation at some replica.
func (s *Sim) startOperation() {
	if s.faultsEnded && s.marker.index != 0 {
		return
	}
	r := s.pickRunningReplica()
	if r == nil {
		return
	}
	if s.rng.IntN(2) == 0 {
		for n := 1 + s.rng.IntN(s.profile.burstMax); n > 0; n-- {
			s.write(r)
		}
	} else {
		s.read(r)
	}
	s.runTurn(r)
}

// pickRunningReplica returns a running replica, preferably the leader.
func (s *Sim) pickRunningReplica() *simReplica {
	var running []*simReplica
	for _, r := range s.replicas {
		if r.Up() && r.pausedUntil <= s.now {
			running = append(running, r)
			if r.Core.Role() == raft.Leader && s.rng.IntN(2) == 0 {
				return r
			}
		}
	}
	if len(running) == 0 {
		return nil
	}
	return running[s.rng.IntN(len(running))]
}

func (s *Sim) write(r *simReplica) {
	s.ops.nextID++
	data := make([]byte, 8+s.rng.IntN(40))
	binary.BigEndian.PutUint64(data, s.ops.nextID)
	index, term, err := r.Core.Propose(data)
	if err != nil {
		return
	}
	s.traceEvent("write", r.Member.Replica, uint64(index), uint64(term))
	s.ops.pendingWrites = append(s.ops.pendingWrites, &operation{id: s.ops.nextID, replica: r.Member.Replica, indexAtStart: s.ops.completedIndex, entry: position{index, term}})
}

// afterApply is called after r has applied entries. It completes the writes that were proposed at r, and the reads that
// waited for the entries.
func (s *Sim) afterApply(r *simReplica, entries []raft.Entry) {
	for i := range entries {
		applied := position{entries[i].Index, entries[i].Term}
		kept := s.ops.pendingWrites[:0]
		for _, op := range s.ops.pendingWrites {
			switch {
			case op.replica != r.Member.Replica || op.entry.index != applied.index:
				kept = append(kept, op)
			case op.entry == applied:
				s.result.Writes++
				s.complete(op, applied.index, "write")
			}
		}
		s.ops.pendingWrites = kept
	}
	s.completeReads(r)
}

func (s *Sim) read(r *simReplica) {
	s.ops.nextID++
	id := s.ops.nextID
	if r.Core.ReadIndex(id) != nil {
		return
	}
	s.traceEvent("read", r.Member.Replica, id, 0)
	s.ops.pendingReads[id] = &operation{id: id, replica: r.Member.Replica, indexAtStart: s.ops.completedIndex}
}

// handleReadStates handles the answers to ReadIndex.
func (s *Sim) handleReadStates(r *simReplica) {
	for _, rs := range r.Reads {
		op := s.ops.pendingReads[rs.ID]
		switch {
		case op == nil:
		case !rs.OK:
			delete(s.ops.pendingReads, rs.ID)
		default:
			op.index = rs.Index
		}
	}
	r.Reads = nil
	s.completeReads(r)
}

// completeReads completes the reads whose index has been applied.
func (s *Sim) completeReads(r *simReplica) {
	var ready []*operation
	for _, op := range s.ops.pendingReads {
		if op.replica == r.Member.Replica && op.index != 0 && op.index <= r.Machine.Applied {
			ready = append(ready, op)
		}
	}
	for _, op := range ready {
		delete(s.ops.pendingReads, op.id)
		s.result.Reads++
		s.complete(op, r.Machine.Applied, "read")
	}
}
