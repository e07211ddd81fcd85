package raft

import (
	"fmt"
	"slices"
)

// suspectRequestBit is set in the ID of a ReadIndexRequest from a suspect
// replica, whose log may have lost entries. The leader answers such a request
// with its last index; see suspect.go.
const suspectRequestBit = 1 << 63

// leaderReads are the reads that wait until a quorum has confirmed the
// leadership (section 8; thesis section 6.4). All waiting reads share one
// round of heartbeats. Each round has a number, which AppendEntries carry and
// replies echo. Rounds may overlap.
type leaderReads struct {
	// round is the number of the last round started.
	round uint64
	// waiting holds the reads that wait for the next round to start.
	waiting []pendingRead
	// isWaitingUrgent is true if that round must not wait for the end of earlier ones.
	isWaitingUrgent bool
	// confirming holds the reads whose round has started, oldest first.
	confirming []pendingRead
}

// pendingRead is a read that waits at the leader. The field from is the
// follower that has forwarded it, or 0 if it comes from the leader's own
// driver.
type pendingRead struct {
	id   uint64
	from ReplicaID
	// round is the number of the read's round, and index the commitIndex at its start.
	round uint64
	index Index
}

func (l *leaderReads) len() int { return len(l.waiting) + len(l.confirming) }

// ReadIndex asks for the index that a linearizable read has to wait for. The
// answer comes in Ready.ReadStates under id, and may be a refusal. A follower
// forwards the request to its leader and refuses it if there is no answer within
// an election timeout. After ErrNoLeader and ErrReadsFull no answer will come.
//
// At a leader, all calls between two Readys share a round of heartbeats, even if earlier rounds are still open. A driver
// that wants fewer rounds holds new reads back until it has the last answer.
func (r *Raft) ReadIndex(id uint64) error {
	r.Wake()
	switch {
	case r.role == Leader:
		if r.leading.reads.len() >= r.options.MaxPendingReads {
			return ErrReadsFull
		}
		r.queueRead(pendingRead{id: id})
	case r.leader == 0:
		return ErrNoLeader
	case len(r.forwarded.reads) >= r.options.MaxPendingReads:
		return ErrReadsFull
	default:
		r.forwardRead(id)
	}
	return nil
}

// queueRead adds a read to the next round. Only drivers know whether a round takes long, so the reads of a follower start
// an overlapping round only if they overlap themselves.
func (r *Raft) queueRead(p pendingRead) {
	reads := &r.leading.reads
	hasSameOrigin := func(other pendingRead) bool { return other.from == p.from }
	switch {
	case p.from == 0:
		reads.isWaitingUrgent = true
	case p.id&suspectRequestBit != 0:
		// A suspect repeats its request at each heartbeat, so each round would cause another one.
	case slices.ContainsFunc(reads.waiting, hasSameOrigin), slices.ContainsFunc(reads.confirming, hasSameOrigin):
		reads.isWaitingUrgent = true
	}
	reads.waiting = append(reads.waiting, p)
	r.leading.due = true
}

// beginReadRound starts a round for all waiting reads.
// Reads wait until the leader has committed an entry of its own term, because
// before that it does not know which entries are committed (section 8).
func (r *Raft) beginReadRound() {
	reads := &r.leading.reads
	awaitsOpenRound := len(reads.confirming) > 0 && !reads.isWaitingUrgent
	if len(reads.waiting) == 0 || awaitsOpenRound || !r.committedOwnTerm() {
		return
	}
	reads.round++
	for _, p := range reads.waiting {
		p.round = reads.round
		p.index = r.log.commit
		reads.confirming = append(reads.confirming, p)
	}
	reads.waiting = reads.waiting[:0]
	reads.isWaitingUrgent = false
	for i := range r.leading.progress {
		r.leading.progress[i].roundDue = true
	}
	// If the leader is the only voter, the round is already confirmed.
	r.answerRound()
}

// confirmRound records that a follower has echoed the number of a round. Even
// a repeated echo can complete a round: the follower may have been a
// learner when it first echoed that number, and may have become a voter since.
func (r *Raft) confirmRound(p *progress, round uint64) {
	if round <= p.ackedRound && len(r.leading.reads.confirming) == 0 {
		return
	}
	p.ackedRound = max(p.ackedRound, round)
	r.answerRound()
}

// answerRound answers the reads of the rounds that a quorum has confirmed.
func (r *Raft) answerRound() {
	reads := &r.leading.reads
	confirmed := r.memberships.current().quorumValue(func(id ReplicaID) uint64 {
		if id == r.self {
			return reads.round
		}
		if p := r.leading.find(id); p != nil {
			return p.ackedRound
		}
		return 0
	})
	n := 0
	for ; n < len(reads.confirming) && reads.confirming[n].round <= confirmed; n++ {
		r.answerRead(reads.confirming[n], reads.confirming[n].index)
	}
	reads.confirming = slices.Delete(reads.confirming, 0, n)
	r.leading.due = r.leading.due || (n > 0 && len(reads.waiting) > 0)
}

func (r *Raft) answerRead(p pendingRead, index Index) {
	switch {
	case p.from == 0:
		r.out.readStates = append(r.out.readStates, ReadState{ID: p.id, Index: index, OK: true})
	case p.id&suspectRequestBit != 0:
		r.send(p.from, &ReadIndexReply{ID: p.id, Index: r.log.last})
	default:
		r.send(p.from, &ReadIndexReply{ID: p.id, Index: index})
		// The follower can serve the read only after it has learned that index is committed.
		r.announceCommit()
	}
}

// failReads refuses all reads, because this replica is no longer the leader.
func (r *Raft) failReads() {
	reads := &r.leading.reads
	for _, list := range [...][]pendingRead{reads.confirming, reads.waiting} {
		for _, p := range list {
			if p.from == 0 {
				r.out.readStates = append(r.out.readStates, ReadState{ID: p.id})
			} else {
				r.send(p.from, &ReadIndexReply{ID: p.id})
			}
		}
	}
	reads.confirming, reads.waiting = nil, nil
}

// handleReadIndexRequest answers a follower's read, queues it together with our
// own, or refuses it.
func (r *Raft) handleReadIndexRequest(m *Message, b *ReadIndexRequest) error {
	if r.role != Leader {
		r.send(m.From, &ReadIndexReply{ID: b.ID})
		return nil
	}
	if r.leading.find(m.From) == nil {
		return fmt.Errorf("%w: read from %d, which is not a member", ErrUnknownReplica, m.From)
	}
	switch read := (pendingRead{id: b.ID, from: m.From}); {
	case r.canSkipRound(read):
		r.answerRead(read, r.log.commit)
	case r.leading.reads.len() >= r.options.MaxPendingReads:
		r.send(m.From, &ReadIndexReply{ID: b.ID})
	default:
		r.queueRead(read)
	}
	return nil
}

// canSkipRound reports whether a follower's read can be answered without a round. The request proves that the follower
// was in our term after the read began, and we are still in that term. If the leader and this follower form a quorum,
// as in a group of three, a round would prove nothing more.
//
// A follower that is known to be suspect counts towards no quorum. If it is
// suspect without our knowledge, its request still proves that it was in our
// term, because a suspect replica may have lost entries but never loses its
// term.
func (r *Raft) canSkipRound(read pendingRead) bool {
	if read.id&suspectRequestBit != 0 || r.leading.find(read.from).suspect || !r.committedOwnTerm() {
		return false
	}
	return r.memberships.current().hasQuorum(func(id ReplicaID) bool { return id == r.self || id == read.from })
}

// forwardedReads are the reads that a follower has forwarded to its leader.
type forwardedReads struct {
	// nextID starts at a random number, so that a reply to a request from before
	// a restart is not taken for a new one.
	nextID uint64
	reads  []forwardedRead
}

type forwardedRead struct {
	// wireID identifies the read in messages to and from the leader.
	wireID uint64
	// id is the ID that the driver passed to ReadIndex.
	id uint64
	// commit is our commitIndex when the read began.
	commit Index
	// age counts the ticks since the read was forwarded.
	age int
}

func (r *Raft) startForwarding() {
	r.forwarded.nextID = uint64(r.rand(1<<31-1)+1) << 32
}

func (f *forwardedReads) newID() uint64 {
	f.nextID = (f.nextID + 1) &^ suspectRequestBit
	return f.nextID
}

func (r *Raft) forwardRead(id uint64) {
	f := forwardedRead{wireID: r.forwarded.newID(), id: id, commit: r.log.commit}
	r.forwarded.reads = append(r.forwarded.reads, f)
	r.send(r.leader, &ReadIndexRequest{ID: f.wireID})
}

func (r *Raft) handleReadIndexReply(m *Message, b *ReadIndexReply) error {
	if m.From != r.leader {
		return nil
	}
	if b.ID&suspectRequestBit != 0 {
		r.handleRepairTarget(b)
		return nil
	}
	reads := r.forwarded.reads
	for i, f := range reads {
		if f.wireID == b.ID {
			if err := checkReadIndex(f, b.Index); err != nil {
				return err
			}
			r.out.readStates = append(r.out.readStates, ReadState{ID: f.id, Index: b.Index, OK: b.Index > 0})
			r.forwarded.reads = append(reads[:i], reads[i+1:]...)
			return nil
		}
	}
	return nil
}

// tickForwarded refuses forwarded reads that got no answer within an election
// timeout. The list is sorted by age.
func (r *Raft) tickForwarded() {
	reads := r.forwarded.reads
	n := 0
	for i := range reads {
		reads[i].age++
		if reads[i].age > r.options.ElectionTicks {
			r.out.readStates = append(r.out.readStates, ReadState{ID: reads[i].id})
			n = i + 1
		}
	}
	r.forwarded.reads = dropFront(reads, n)
}

// failForwarded refuses all forwarded reads, because the leader has changed.
func (r *Raft) failForwarded() {
	for _, f := range r.forwarded.reads {
		r.out.readStates = append(r.out.readStates, ReadState{ID: f.id})
	}
	r.forwarded.reads = nil
}
