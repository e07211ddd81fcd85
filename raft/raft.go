package raft

import (
	"fmt"
)

// Config is the state that a replica starts from.
type Config struct {
	Group   GroupID
	Replica ReplicaID
	// Log is the replica's durable log. If the log ends before the index Applied,
	// or holds an entry of another term there, the first write empties the log and
	// makes it continue after Applied.
	Log       LogReader
	HardState HardState

	// Applied is the index of the last entry that the state machine has applied,
	// AppliedTerm is that entry's term, and Membership is the membership at that
	// point. A membership with Epoch 0 means a new, empty replica: it neither
	// votes nor campaigns until it learns the members from the leader's log or
	// from a snapshot.
	Applied     Index
	AppliedTerm Term
	Membership  Membership
	// LogMemberships are the membership entries after Applied, in ascending
	// order.
	LogMemberships []IndexedMembership

	// Suspect says that the log has lost durable entries; see suspect.go.
	Suspect bool
	// Rand returns a uniform number in [0, n). It is the only source of
	// randomness.
	Rand    func(n int) int
	Options Options
}

// Raft is one replica of one group. It is not safe for concurrent use: one owner
// feeds it and carries out what Ready returns.
type Raft struct {
	group   GroupID
	self    ReplicaID
	options Options
	rand    func(n int) int

	currentTerm Term
	votedFor    ReplicaID
	role        Role
	// leader is the leader of currentTerm, or 0 if it is unknown.
	leader ReplicaID

	log         raftLog
	memberships memberships
	disk        durability
	delivery    delivery
	election    election
	// leading is nil unless role is Leader.
	leading   *leadership
	forwarded forwardedReads
	suspicion suspicion
	damage    Damage
	// holding is true while HoldEntries pauses the delivery of committed entries.
	holding bool
	asleep  bool
	// snapshotLearners is the value that SetSnapshotLearners has set.
	snapshotLearners bool
	// neededFrom is the last AppendEntries.NeededFrom received from a leader. Before that it is the first entry of the
	// log, so that a member which is down during our restart can still be compared and caught up with entries.
	neededFrom Index
	// readFailed is true if committed entries could not be read from the log. The next tick retries the read.
	readFailed bool
	out        outbox
}

// New starts a replica as a follower. It returns an error if the configuration is
// inconsistent.
func New(c Config) (*Raft, error) {
	options := c.Options.withDefaults()
	if err := options.validate(); err != nil {
		return nil, err
	}
	if err := c.validate(); err != nil {
		return nil, err
	}
	log, err := openLog(c.Log)
	if err != nil {
		return nil, fmt.Errorf("raft: group %d replica %d: open log: %w", c.Group, c.Replica, err)
	}
	r := &Raft{
		group: c.Group, self: c.Replica, options: options, rand: c.Rand,
		currentTerm: c.HardState.Term, votedFor: c.HardState.Vote,
		log: log,
	}
	if err := r.startAt(&c); err != nil {
		return nil, err
	}
	r.neededFrom = r.log.firstIndex()
	r.startForwarding()
	r.suspicion.on = c.Suspect
	r.resetElectionTimer()
	return r, nil
}

func (c *Config) validate() error {
	switch {
	case c.Group == 0 || c.Replica == 0:
		return fmt.Errorf("raft: group %d replica %d: ids start at 1", c.Group, c.Replica)
	case c.Log == nil || c.Rand == nil:
		return fmt.Errorf("raft: group %d replica %d: Config needs Log and Rand", c.Group, c.Replica)
	}
	if err := c.Membership.validate(); err != nil {
		return fmt.Errorf("raft: group %d replica %d: %w: %w", c.Group, c.Replica, ErrMembership, err)
	}
	return nil
}

// startAt initializes log, membership and commitIndex from the state machine's
// position.
func (r *Raft) startAt(c *Config) error {
	if first := r.log.base + 1; c.Applied+1 < first {
		return fmt.Errorf("raft: group %d replica %d: the log starts at entry %d, but the state machine has only applied entry %d: the entries between them are missing", r.group, r.self, first, c.Applied)
	}
	r.memberships.push(IndexedMembership{Index: c.Applied, Term: c.AppliedTerm, Membership: c.Membership})
	r.delivery = delivery{handedOut: c.Applied, applied: c.Applied}
	if r.log.matches(c.Applied, c.AppliedTerm) {
		r.log.commit = c.Applied
		for _, m := range c.LogMemberships {
			if m.Index > c.Applied && m.Index <= r.log.last {
				r.memberships.push(m)
			}
		}
	} else {
		r.resetLog(SnapshotMark{Index: c.Applied, Term: c.AppliedTerm, Membership: c.Membership})
		if c.AppliedTerm > r.currentTerm {
			// The replica crashed after it installed a snapshot of a later term
			// and before it stored that term. It has not voted in that term.
			r.setHardState(c.AppliedTerm, 0)
		}
	}
	if r.log.lastTerm > r.currentTerm {
		// A term becomes durable before any of its entries, so the stored term can be older only if the log has lost
		// data.
		if !c.Suspect {
			return fmt.Errorf("raft: group %d replica %d: the log has entries of term %d, but the stored term is only %d: term and vote are missing", r.group, r.self, r.log.lastTerm, r.currentTerm)
		}
		r.setHardState(r.log.lastTerm, 0)
	}
	return nil
}

// Tick advances the replica's time by one tick, which drives elections,
// heartbeats and timeouts. It does nothing while the replica is asleep.
func (r *Raft) Tick() {
	if r.asleep {
		return
	}
	r.readFailed = false
	r.tickForwarded()
	if r.role == Leader {
		r.tickLeader()
	} else {
		r.tickFollower()
	}
	r.afterStep()
}

// Excuse keeps the next Tick from counting towards any timeout: a follower
// waits one tick longer for its leader, and a leader waits one tick longer for
// its quorum and for a transfer. Heartbeats are sent as usual. The driver
// calls Excuse if it knows that messages are delayed.
func (r *Raft) Excuse() {
	switch {
	case r.asleep:
	case r.role == Leader:
		r.leading.sinceQuorum = max(r.leading.sinceQuorum-1, -1)
		r.leading.transferElapsed = max(r.leading.transferElapsed-1, -1)
	case r.leader != 0:
		r.election.elapsed = max(r.election.elapsed-1, -1)
		r.election.sinceLeader = max(r.election.sinceLeader-1, -1)
	}
}

// Step processes a message. If it refuses the message, it returns the reason
// and leaves the replica unchanged. The exceptions are ErrLogCut and
// ErrConflictsCommitted, after which the driver must stop the replica.
func (r *Raft) Step(m Message) error {
	if err := r.admit(&m); err != nil {
		return err
	}
	r.wakeFor(&m)
	err := r.step(&m)
	r.afterStep()
	return err
}

// step applies the rules for terms that hold for all messages (section 5.1), then
// handles the message.
func (r *Raft) step(m *Message) error {
	if m.Term < r.currentTerm {
		return r.answerOldTerm(m)
	}
	if m.Term > r.currentTerm && r.raisesTerm(m) {
		r.becomeFollower(m.Term, 0)
	}
	switch b := m.Body.(type) {
	case *RequestVote:
		r.handleRequestVote(m, b)
	case *RequestVoteReply:
		return r.handleRequestVoteReply(m, b)
	case *AppendEntries:
		return r.handleAppendEntries(m, b)
	case *AppendEntriesReply:
		return r.handleAppendEntriesReply(m, b)
	case *InstallSnapshot:
		return r.handleInstallSnapshot(m, b)
	case *TimeoutNow:
		return r.handleTimeoutNow(m, b)
	case *ReadIndexRequest:
		return r.handleReadIndexRequest(m, b)
	case *ReadIndexReply:
		return r.handleReadIndexReply(m, b)
	}
	return nil
}

// raisesTerm reports whether this replica joins the later term of a message. A
// pre-vote names a term that nobody is in yet. A replica that hears a live leader
// ignores candidates altogether (thesis section 4.2.3).
func (r *Raft) raisesTerm(m *Message) bool {
	switch b := m.Body.(type) {
	case *RequestVote:
		return !b.PreVote && (b.Transfer || !r.hasLiveLeader())
	case *RequestVoteReply:
		return !(b.PreVote && b.Granted)
	}
	return true
}

// answerOldTerm tells the sender of a request that its term is over. Replies of
// an older term are ignored.
func (r *Raft) answerOldTerm(m *Message) error {
	switch b := m.Body.(type) {
	case *RequestVote:
		r.send(m.From, &RequestVoteReply{PreVote: b.PreVote})
	case *AppendEntries:
		r.send(m.From, &AppendEntriesReply{RejectedPrev: b.PrevLogIndex, ConflictIndex: r.log.last + 1, Suspect: r.suspicion.on})
	case *InstallSnapshot:
		// A snapshot from a deposed leader is committed state nevertheless, and
		// the driver has already put it in place.
		r.adoptSnapshot(b.Snapshot)
	case *ReadIndexRequest:
		r.send(m.From, &ReadIndexReply{ID: b.ID})
	}
	return nil
}

// becomeFollower moves to a later term as a follower, or steps down within the current term.
func (r *Raft) becomeFollower(term Term, leader ReplicaID) {
	if term > r.currentTerm {
		r.setHardState(term, 0)
	}
	if r.role == Leader {
		r.stopLeading()
	}
	if leader != r.leader {
		r.failForwarded()
		r.suspicion.forgetLeader()
	}
	if r.role != Follower {
		r.resetElectionTimer()
	}
	r.role = Follower
	r.leader = leader
	if leader != 0 {
		// The term has a leader, so late votes no longer count.
		r.election.lateVotesTerm = 0
	}
}

// Propose appends a command to the leader's log and returns the index and term of
// its entry. The command is committed if the committed entry at that index has
// that term; an entry of another term means that the command was lost. Propose
// keeps data and does not copy it.
func (r *Raft) Propose(data []byte) (Index, Term, error) { return r.propose(EntryCommand, data) }

// ProposeNoop is like Propose, but appends an EntryNoop. Its data is meant for the drivers of all replicas instead of
// the state machine, and a driver ignores data that it does not understand. Followers learn at once that the entry is
// committed, even with Options.LateCommits.
func (r *Raft) ProposeNoop(data []byte) (Index, Term, error) { return r.propose(EntryNoop, data) }

func (r *Raft) propose(kind EntryKind, data []byte) (Index, Term, error) {
	switch {
	case r.role != Leader:
		r.Wake()
		return 0, 0, ErrNotLeader
	case r.leading.transferee != 0:
		return 0, 0, ErrTransferring
	}
	size := len(data) + entryOverhead
	if p := r.leading.pendingBytes; p > 0 && p+size > r.options.MaxUncommittedBytes {
		return 0, 0, ErrUncommittedFull
	}
	r.Wake()
	i := r.appendOwn(kind, data)
	if kind == EntryNoop {
		r.leading.announceIndex = i
	}
	r.afterStep()
	return i, r.currentTerm, nil
}

// HasReady reports whether Ready would return anything.
func (r *Raft) HasReady() bool {
	return len(r.out.messages) > 0 || r.writePending() || r.canDeliver() ||
		(r.leading != nil && r.leading.due) ||
		len(r.out.readStates) > 0 || len(r.out.snapshots) > 0
}

// Recycle returns Ready.Messages to the core for reuse. Call it only after all the messages have been sent.
func (r *Raft) Recycle(messages []Message) {
	if len(r.out.messages) == 0 {
		r.out.messages = emptied(messages)
	}
}

// Ready returns everything that the driver has to do now, and hands it over.
// Entries and their data are shared and must not be modified.
func (r *Raft) Ready() Ready {
	r.replicate()
	r.reportDamage()
	rd := Ready{
		Write:      r.takeWrite(),
		Messages:   r.out.messages,
		Committed:  r.takeCommitted(),
		ReadStates: r.out.readStates,
		Snapshots:  r.out.snapshots,
	}
	r.out = outbox{}
	r.afterStep()
	return rd
}
