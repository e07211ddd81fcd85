package raft

import "slices"

// durability tracks the writes in progress and holds back messages that must not leave before those writes are durable. A
// write is first handed out, that is, returned in a Ready to the driver (the caller that does the I/O). The driver stores it
// and then calls Persisted.
type durability struct {
	// lastSeq is the sequence number of the last write handed out to the driver.
	lastSeq uint64
	// ackedSeq is the sequence number through which all writes are durable.
	ackedSeq uint64

	// hardChanged is true if the next write must include the term and vote.
	hardChanged bool
	// hardSeq identifies the write that makes the current term and vote durable.
	hardSeq uint64
	// reset, if not nil, makes the next write empty the log and continue it after this snapshot.
	reset *SnapshotMark

	pending []pendingWrite
	held    []heldMessage
}

// pendingWrite is a write that was handed out and is not yet durable.
type pendingWrite struct {
	seq uint64
	// last and lastTerm are the values that the write's WriteAck must carry.
	last     Index
	lastTerm Term
	// matchesThrough is the index through which the log on disk will match ours once the write is durable. It is lowered if
	// entries are replaced in the meantime, because this write does not contain their replacements.
	matchesThrough Index
}

// heldMessage is a message that must not be sent until write number seq is durable.
type heldMessage struct {
	seq uint64
	m   Message
}

// nextSeq returns the sequence number of the next write, which will include
// all changes that have not been handed out yet.
func (d *durability) nextSeq() uint64 { return d.lastSeq + 1 }

// writePending reports whether there are changes that have not yet been handed
// out in a write.
func (r *Raft) writePending() bool {
	return r.disk.hardChanged || r.disk.reset != nil || r.log.written < r.log.last
}

// setHardState changes currentTerm and votedFor. No message that depends on them
// leaves before they are durable.
func (r *Raft) setHardState(term Term, vote ReplicaID) {
	if r.currentTerm == term && r.votedFor == vote {
		return
	}
	r.currentTerm, r.votedFor = term, vote
	r.disk.hardChanged = true
	r.disk.hardSeq = r.disk.nextSeq()
}

// takeWrite returns all changes that have not been handed out yet, as one
// write.
func (r *Raft) takeWrite() Write {
	if !r.writePending() {
		return Write{}
	}
	d := &r.disk
	d.lastSeq++
	w := Write{Seq: d.lastSeq, Reset: d.reset, Entries: r.log.unwritten()}
	if d.hardChanged {
		w.HardState = &HardState{Term: r.currentTerm, Vote: r.votedFor}
	}
	d.hardChanged = false
	d.reset = nil

	pending := pendingWrite{seq: w.Seq, matchesThrough: r.log.last}
	if n := len(w.Entries); n > 0 {
		pending.last, pending.lastTerm = w.Entries[n-1].Index, w.Entries[n-1].Term
	}
	d.pending = append(d.pending, pending)
	r.log.written = r.log.last
	return w
}

// seqCovering returns the sequence number of the write that makes the log durable through i. That is a write in
// progress or the next write. It returns 0 if i is already durable.
func (r *Raft) seqCovering(i Index) uint64 {
	if i <= r.log.durable {
		return 0
	}
	for _, pending := range r.disk.pending {
		if pending.matchesThrough >= i {
			return pending.seq
		}
	}
	return r.disk.nextSeq()
}

// entriesReplaced is called when the entries after index last are gone from our log. The writes in progress then no
// longer make anything after that index durable.
func (d *durability) entriesReplaced(last Index) {
	for i := range d.pending {
		d.pending[i].matchesThrough = min(d.pending[i].matchesThrough, last)
	}
}

// forgetAcknowledgements drops held replies that acknowledge entries after index last, because a snapshot has replaced
// those entries while the term stayed the same. (If a newer leader replaces entries, the term changes, and releaseHeld
// drops the replies.)
func (d *durability) forgetAcknowledgements(last Index) {
	d.held = slices.DeleteFunc(d.held, func(h heldMessage) bool {
		b, ok := h.m.Body.(*AppendEntriesReply)
		return ok && b.Success && b.MatchIndex > last
	})
}

// Persisted reports that a write and all writes before it are durable. Repeated
// and outdated calls have no effect. Persisted panics if ack does not match what
// was handed out: votes and acknowledgements would depend on a write that may not
// exist.
func (r *Raft) Persisted(ack WriteAck) {
	d := &r.disk
	if ack.Seq > d.lastSeq {
		panicInvariant("group %d replica %d: write %d is acknowledged, but the last one handed out is %d", r.group, r.self, ack.Seq, d.lastSeq)
	}
	if ack.Seq <= d.ackedSeq {
		return
	}
	// Writes are numbered without gaps, so the difference is the number of newly durable writes.
	n := int(ack.Seq - d.ackedSeq)
	acked := d.pending[n-1]
	if acked.last != ack.Last || acked.lastTerm != ack.LastTerm {
		panicInvariant("group %d replica %d: write %d is acknowledged with last entry %d of term %d, but its last entry is %d of term %d",
			r.group, r.self, ack.Seq, ack.Last, ack.LastTerm, acked.last, acked.lastTerm)
	}
	d.ackedSeq = ack.Seq
	d.pending = dropFront(d.pending, n)
	r.log.durable = max(r.log.durable, acked.matchesThrough)
	r.log.trimTail(r.delivery.handedOut)

	r.releaseHeld()
	r.countOwnVote()
	r.advanceCommit()
	r.maybeTrustLog()
	r.afterStep()
}

// releaseHeld sends the messages whose writes are durable now. It drops messages
// of an older term: nobody waits for them, and a newer leader may have replaced
// the entries that they acknowledge.
func (r *Raft) releaseHeld() {
	held := r.disk.held
	keep := held[:0]
	for _, h := range held {
		switch {
		case h.seq > r.disk.ackedSeq:
			keep = append(keep, h)
		case h.m.Term >= r.currentTerm:
			r.out.add(h.m)
		}
	}
	clear(held[len(keep):])
	r.disk.held = keep
}

// send sends body in the current term, after that term is durable.
func (r *Raft) send(to ReplicaID, body Body) { r.sendAfter(0, to, body) }

// sendAfter sends body in the current term, after that term and the write numbered seq are durable (figure 2: a server
// updates its persistent state on stable storage before it responds to RPCs).
func (r *Raft) sendAfter(seq uint64, to ReplicaID, body Body) {
	m := Message{Group: r.group, From: r.self, To: to, Term: r.currentTerm, Body: body}
	seq = max(seq, r.disk.hardSeq)
	if seq <= r.disk.ackedSeq {
		r.out.add(m)
		return
	}
	r.disk.held = append(r.disk.held, heldMessage{seq, m})
}

// sendNow sends body with the given term, without waiting for any write. Only pre-votes and their replies use it.
func (r *Raft) sendNow(to ReplicaID, term Term, body Body) {
	r.out.add(Message{Group: r.group, From: r.self, To: to, Term: term, Body: body})
}

// outbox collects what the next Ready returns.
type outbox struct {
	messages   []Message
	readStates []ReadState
	snapshots  []Member
}

// add queues m. Acknowledgements are cumulative. So if m and the last queued message are both acknowledgements to the
// same leader, m replaces that message.
func (o *outbox) add(m Message) {
	if b, ok := m.Body.(*AppendEntriesReply); ok && b.Success && len(o.messages) > 0 {
		previous := &o.messages[len(o.messages)-1]
		if a, ok := previous.Body.(*AppendEntriesReply); ok && a.Success && previous.To == m.To && previous.Term == m.Term && a.Suspect == b.Suspect {
			b.MatchIndex = max(b.MatchIndex, a.MatchIndex)
			b.ReadRound = max(b.ReadRound, a.ReadRound)
			previous.Body = b
			return
		}
	}
	o.messages = append(o.messages, m)
}

// emptyCapacityMax is the largest capacity that an emptied slice retains. It avoids allocations under light load, and
// costs little memory even with thousands of idle groups.
const emptyCapacityMax = 4

// emptied clears s for reuse. It returns nil if the capacity of s exceeds emptyCapacityMax.
func emptied[T any](s []T) []T {
	if cap(s) > emptyCapacityMax {
		return nil
	}
	clear(s)
	return s[:0]
}

// dropFront removes the first n elements.
func dropFront[T any](s []T, n int) []T {
	if n >= len(s) {
		return emptied(s)
	}
	return s[n:]
}
