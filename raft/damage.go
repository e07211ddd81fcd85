package raft

// Damage describes how badly a replica's state machine is damaged. Higher values are worse.
//
// The log, term and vote of a damaged replica are intact, so it votes, acknowledges and campaigns like any other. It
// reports its damage in each AppendEntriesReply. An undamaged leader then asks its driver to send a snapshot, and
// continues to replicate meanwhile. The snapshot replaces the state, and the follower keeps the entries after it.
type Damage uint8

const (
	// Whole means that the state machine is intact, as far as is known.
	Whole Damage = iota
	// Unreadable means that a part of the state cannot be read. The replica still applies entries.
	Unreadable
	// Halted means that the replica cannot apply entries until a snapshot has replaced its state.
	Halted
)

// SetDamage reports the condition of the state machine. The core does not store it, so the driver repeats the call
// after a restart. After a repair, the driver steps InstallSnapshot first, and then reports Whole.
func (r *Raft) SetDamage(d Damage) {
	if d != r.damage {
		r.damage = d
		r.Wake()
	}
}

// Damage returns the value of the last call to SetDamage.
func (r *Raft) Damage() Damage { return r.damage }

// HoldEntries pauses the handing out of committed entries if hold is true, and
// resumes it otherwise. The driver of a damaged follower pauses it while it
// waits for a snapshot, because the snapshot must not be older than the state
// that it replaces. A leader hands out entries regardless.
func (r *Raft) HoldEntries(hold bool) { r.holding = hold }

// Applies reports whether the replica hands out committed entries to be
// applied. The result is false if its damage is Halted, or if it is not the
// leader and HoldEntries has paused it.
func (r *Raft) Applies() bool { return r.damage != Halted && (!r.holding || r.role == Leader) }

// replacesState reports whether a snapshot at index may replace the state. A damaged replica also accepts a snapshot at
// its current index, because an idle group cannot offer a newer one.
func (r *Raft) replacesState(index Index) bool {
	if index > r.delivery.handedOut {
		return true
	}
	return index == r.delivery.handedOut && r.damage != Whole
}

// reportDamage sets the Damage field of all outgoing AppendEntries replies.
func (r *Raft) reportDamage() {
	if r.damage == Whole {
		return
	}
	for _, m := range r.out.messages {
		if reply, ok := m.Body.(*AppendEntriesReply); ok {
			reply.Damage = r.damage
		}
	}
}

// requestRepair asks the driver to send a snapshot if the follower is damaged and this leader is not.
func (r *Raft) requestRepair(p *progress) {
	if p.damage != Whole && r.damage == Whole && !p.repairing && p.state != Snapshot {
		p.repairing = true
		r.out.snapshots = append(r.out.snapshots, p.member)
	}
}
