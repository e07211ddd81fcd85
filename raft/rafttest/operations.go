package rafttest

import (
	"encoding/binary"

	"github.com/flotilla-kv/flotilla/raft"
)

// operations tracks the clients' operations and checks that they are
// linearizable. All replicas pass through the same states (State Machine Safety),
// so every operation takes effect at an index: a write at the index of its entry,
// a read at the index of the state that answered it. The history is linearizable
// if and only if no operation takes effect before another one that had ended when
// it began.
type operations struct {
	nextID uint64
	// pending holds the unfinished reads by id.
	pending map[uint64]*operation
	// writes holds the unfinished writes in the order of proposal.
	writes []*operation
	// effective is the highest index at which a completed operation took effect.
	effective raft.Index
	// addedAt holds the epoch at which each added replica became a member.
	addedAt map[raft.ReplicaID]uint64
}

type operation struct {
	id      uint64
	replica raft.ReplicaID
	// began is the value of operations.effective when the operation began.
	began raft.Index
	// at identifies the log entry of a write.
	at position
	// index is the read index of a read, or 0 until it is known.
	index raft.Index
}

func (o *operations) forget(id raft.ReplicaID) {
	for k, op := range o.pending {
		if op.replica == id {
			delete(o.pending, k)
		}
	}
	kept := o.writes[:0]
	for _, op := range o.writes {
		if op.replica != id {
			kept = append(kept, op)
		}
	}
	o.writes = kept
}

// end records that an operation took effect at index.
func (s *Sim) end(op *operation, index raft.Index, what string) {
	if index < op.began {
		s.fail(violated("Linearizability", "%s %d at replica %d takes effect at index %d, but an operation that ended before it started took effect at index %d", what, op.id, op.replica, index, op.began))
	}
	s.ops.effective = max(s.ops.effective, index)
}

// clientTurn starts an operation at some replica.
func (s *Sim) clientTurn() {
	if s.healed && s.marker.index != 0 {
		return
	}
	r := s.anyUp()
	if r == nil {
		return
	}
	switch k := s.rng.IntN(10); {
	case k < 5:
		for n := 1 + s.rng.IntN(s.profile.burst); n > 0; n-- {
			s.write(r)
		}
	case k < 8:
		s.read(r)
	default:
		s.leaseRead(r)
	}
	s.settle(r)
}

// anyUp returns a running replica, preferably the leader.
func (s *Sim) anyUp() *simReplica {
	var up []*simReplica
	for _, r := range s.replicas {
		if r.Up() && r.pausedUntil <= s.now {
			up = append(up, r)
			if r.Core.Role() == raft.Leader && s.rng.IntN(2) == 0 {
				return r
			}
		}
	}
	if len(up) == 0 {
		return nil
	}
	return up[s.rng.IntN(len(up))]
}

func (s *Sim) write(r *simReplica) {
	s.ops.nextID++
	data := make([]byte, 8+s.rng.IntN(40))
	binary.BigEndian.PutUint64(data, s.ops.nextID)
	index, term, err := r.Core.Propose(data)
	if err != nil {
		return
	}
	s.note("write", r.Member.Replica, uint64(index), uint64(term))
	s.ops.writes = append(s.ops.writes, &operation{id: s.ops.nextID, replica: r.Member.Replica, began: s.ops.effective, at: position{index, term}})
}

// appliedAt is called after r has applied entries. It completes the writes that were proposed at r, and the reads that
// waited for the entries.
func (s *Sim) appliedAt(r *simReplica, entries []raft.Entry) {
	for i := range entries {
		at := position{entries[i].Index, entries[i].Term}
		kept := s.ops.writes[:0]
		for _, op := range s.ops.writes {
			switch {
			case op.replica != r.Member.Replica || op.at.index != at.index:
				kept = append(kept, op)
			case op.at == at:
				s.result.Writes++
				s.end(op, at.index, "write")
			}
		}
		s.ops.writes = kept
	}
	s.completeReads(r)
}

func (s *Sim) read(r *simReplica) {
	s.ops.nextID++
	id := s.ops.nextID
	if r.Core.ReadIndex(id) != nil {
		return
	}
	s.note("read", r.Member.Replica, id, 0)
	s.ops.pending[id] = &operation{id: id, replica: r.Member.Replica, began: s.ops.effective}
}

// answered handles the answers to ReadIndex.
func (s *Sim) answered(r *simReplica) {
	for _, rs := range r.Reads {
		op := s.ops.pending[rs.ID]
		switch {
		case op == nil:
		case !rs.OK:
			delete(s.ops.pending, rs.ID)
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
	for _, op := range s.ops.pending {
		if op.replica == r.Member.Replica && op.index != 0 && op.index <= r.Machine.Applied {
			ready = append(ready, op)
		}
	}
	for _, op := range ready {
		delete(s.ops.pending, op.id)
		s.result.Reads++
		s.end(op, r.Machine.Applied, "read")
	}
}

// leaseRead reads locally if the replica holds a lease and no tick is overdue.
func (s *Sim) leaseRead(r *simReplica) {
	if r.nextTick <= s.now {
		return
	}
	if index, ok := r.Core.LeaseRead(); ok && index <= r.Machine.Applied {
		s.ops.nextID++
		s.note("lease", r.Member.Replica, uint64(index), 0)
		s.result.LeaseRead++
		s.end(&operation{id: s.ops.nextID, replica: r.Member.Replica, began: s.ops.effective}, r.Machine.Applied, "lease read")
	}
}
