package raft

// Message is sent from one replica of a group to another.
type Message struct {
	Group    GroupID
	From, To ReplicaID
	// Term is the sender's currentTerm. In a pre-vote, it is the term in which the sender would campaign.
	Term Term
	Body Body
}

// Body is one of the RPCs: *RequestVote, *RequestVoteReply, *AppendEntries,
// *AppendEntriesReply, *InstallSnapshot, *TimeoutNow, *ReadIndexRequest and
// *ReadIndexReply.
type Body interface{ isBody() }

// RequestVote asks for a vote (section 5.2). With PreVote it only asks whether
// the receiver would grant one (thesis section 9.6).
type RequestVote struct {
	PreVote bool
	// Transfer is true if the leader requested this election with TimeoutNow. The receiver may then vote even though it
	// has a live leader.
	Transfer     bool
	LastLogIndex Index
	LastLogTerm  Term
}

// RequestVoteReply answers a RequestVote of the same kind.
type RequestVoteReply struct {
	PreVote bool
	Granted bool
}

// AppendEntries replicates Entries, which follow PrevLogIndex. Without entries it
// is a heartbeat (section 5.3).
type AppendEntries struct {
	PrevLogIndex Index
	PrevLogTerm  Term
	Entries      []Entry
	LeaderCommit Index
	// ReadRound is echoed in the reply, which confirms the sender's leadership for all reads up to this round.
	ReadRound uint64
	// Sleep announces that the leader is falling asleep. A follower with the same log and commitIndex falls asleep too
	// (see sleep.go).
	Sleep bool
	// NeededFrom is the first entry that any member may still need, or 0 if unknown. The receiver keeps these entries
	// in case it becomes leader.
	NeededFrom Index
	// Acknowledged is the highest index that the receiver has acknowledged to this
	// leader. If the receiver's log ends before it, the log has lost entries, and
	// Step returns ErrLogCut.
	Acknowledged Index
	// PrevFingerprint identifies the leader's last command up to PrevLogIndex, or is 0 if that is unknown. It reveals
	// a replica that has other commands under the same index and term; see ErrConflictsCommitted.
	PrevFingerprint uint32
}

// AppendEntriesReply answers AppendEntries and InstallSnapshot.
type AppendEntriesReply struct {
	Success bool
	// MatchIndex is set on success. Through this index, the follower's log is durable and matches the leader's.
	MatchIndex Index
	// On failure, these fields tell the leader where to back up to (section 5.3).
	// ConflictTerm is the term of the follower's entry at PrevLogIndex, and
	// ConflictIndex the first index that the follower has of that term. If the
	// follower's log is shorter, ConflictTerm is 0 and ConflictIndex is its last
	// index + 1.
	ConflictTerm  Term
	ConflictIndex Index
	// RejectedPrev is the PrevLogIndex of the refused request. It lets the leader recognize a stale refusal.
	RejectedPrev Index
	ReadRound    uint64
	// Asleep is true if the follower fell asleep in response to the request.
	Asleep bool
	// Suspect is true if the follower's log has lost entries (see suspect.go). The leader then uses MatchIndex and the
	// conflict fields only to decide what to send. The reply does not count for commitment, read rounds or
	// check-quorum.
	Suspect bool
	// Damage is the condition of the follower's state machine. A damaged follower still counts towards quorums.
	Damage Damage
}

// InstallSnapshot tells a follower that its state machine now contains
// everything through Snapshot.Index. The follower's driver passes this message
// to Step only after it has received the snapshot and installed it durably.
type InstallSnapshot struct {
	Snapshot SnapshotMark
}

// TimeoutNow asks the target of a leadership transfer to campaign at once (thesis
// section 3.10).
type TimeoutNow struct {
	// Acknowledged is the highest index that the receiver has acknowledged to this
	// leader, as in AppendEntries.
	Acknowledged Index
}

// ReadIndexRequest forwards a follower's read to the leader. The ID is a
// counter that begins at a random number on each start, so that the sender
// ignores replies to requests from before a restart. A suspect replica, whose
// log may have lost entries, sets the top bit of the ID. The leader then
// replies with its last index instead of the read index (see suspect.go).
type ReadIndexRequest struct{ ID uint64 }

// ReadIndexReply answers a ReadIndexRequest. The read is linearizable once Index
// is applied. Index 0 means that the request was refused.
type ReadIndexReply struct {
	ID    uint64
	Index Index
}

func (*RequestVote) isBody()        {}
func (*RequestVoteReply) isBody()   {}
func (*AppendEntries) isBody()      {}
func (*AppendEntriesReply) isBody() {}
func (*InstallSnapshot) isBody()    {}
func (*TimeoutNow) isBody()         {}
func (*ReadIndexRequest) isBody()   {}
func (*ReadIndexReply) isBody()     {}
