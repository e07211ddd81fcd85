package raft

// Message is sent from one replica of a group to another.
type Message struct {
	Group    GroupID
	From, To ReplicaID
	Term     Term // the sender's currentTerm; in a pre-vote, the term in which it would campaign
	Body     Body
}

// Body is one of the RPCs: *RequestVote, *RequestVoteReply, *AppendEntries,
// *AppendEntriesReply, *InstallSnapshot, *TimeoutNow, *ReadIndexRequest and
// *ReadIndexReply.
type Body interface{ isBody() }

// RequestVote asks for a vote (section 5.2). With PreVote it only asks whether
// the receiver would grant one (thesis section 9.6).
type RequestVote struct {
	PreVote      bool
	Transfer     bool // the leader asked for this election with TimeoutNow, so a live leader is no reason to refuse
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
	ReadRound    uint64 // echoed in the reply, which confirms the leader for all reads up to this round
	Sleep        bool   // the leader falls asleep; so does a follower with the same log and commitIndex (see sleep.go)
	NeededFrom   Index  // first entry that any member may still need, for the case that the receiver becomes leader; 0 if unknown
	Acknowledged Index  // the highest index that the receiver has acknowledged to this leader; see ErrLogCut
}

// AppendEntriesReply answers AppendEntries and InstallSnapshot.
type AppendEntriesReply struct {
	Success bool
	// MatchIndex: on success, the follower's log is durable through this index
	// and equal to the leader's.
	MatchIndex Index
	// On failure, these fields tell the leader where to back up to (section 5.3).
	// ConflictTerm is the term of the follower's entry at PrevLogIndex, and
	// ConflictIndex the first index that the follower has of that term. If the
	// follower's log is shorter, ConflictTerm is 0 and ConflictIndex is its last
	// index + 1.
	ConflictTerm  Term
	ConflictIndex Index
	RejectedPrev  Index // the refused PrevLogIndex; with it the leader recognizes a late refusal
	ReadRound     uint64
	Asleep        bool // the follower fell asleep with this message
	// Suspect: the follower's log was cut (see suspect.go). The leader uses
	// MatchIndex and the conflict fields only to decide what to send. The reply
	// does not count for commitment, read rounds or check-quorum.
	Suspect bool
	// Damage is the condition of the follower's state machine. The reply counts in any case.
	Damage Damage
}

// InstallSnapshot tells a follower that its state machine contains everything
// through Snapshot.Index. The driver steps this message only after it has
// streamed the snapshot and installed it durably.
type InstallSnapshot struct {
	Snapshot SnapshotMark
}

// TimeoutNow asks the target of a leadership transfer to campaign at once (thesis
// section 3.10).
type TimeoutNow struct {
	Acknowledged Index // as in AppendEntries
}

// ReadIndexRequest forwards a follower's read to the leader. The sender makes the
// ID from a random number of this start and a counter, so that it ignores replies
// to requests from before a restart. The top bit marks the question of a suspect
// replica, to which the leader replies with its last index.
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
