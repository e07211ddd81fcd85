package peer

import "github.com/flotilla-kv/flotilla/raft"

// DeliverArgs are requests from one peer to another, in the order in which they
// were made.
type DeliverArgs struct {
	// From and To are indexes into the peers that were passed to Make.
	From, To int
	Requests []Request
}

// DeliverReply holds the answers. An answer may cover several requests, including
// those of other calls: acknowledgements are cumulative, and repeating one
// changes nothing.
type DeliverReply struct {
	Answers []Answer
	// Installed is true if the receiver now has the state of the snapshot in this call, or a later state.
	Installed bool
}

// Request is one RPC of the Raft paper. Exactly one of the pointers is set. An interface field would require
// registering the types with gob.
type Request struct {
	// Term is the sender's currentTerm. In a pre-vote, it is the term in which the sender would campaign.
	Term            uint64
	RequestVote     *RequestVote
	AppendEntries   *AppendEntries
	InstallSnapshot *InstallSnapshot
}

// RequestVote asks for a vote. With PreVote it only asks whether the receiver
// would grant one.
type RequestVote struct {
	PreVote      bool
	LastLogIndex uint64
	LastLogTerm  uint64
}

// AppendEntries replicates Entries, which follow PrevLogIndex. Without entries it
// is a heartbeat. The indexes count all entries, including no-ops.
type AppendEntries struct {
	PrevLogIndex uint64
	PrevLogTerm  uint64
	Entries      []Entry
	LeaderCommit uint64
}

// Entry is one log entry. Its index follows from its position in AppendEntries.
type Entry struct {
	Term uint64
	// Noop is true for the entry that starts a term, which has no command.
	Noop    bool
	Command []byte
}

// InstallSnapshot carries the whole state through LastIncludedIndex.
type InstallSnapshot struct {
	LastIncludedIndex uint64
	LastIncludedTerm  uint64
	// CommandIndex is the number of commands that the snapshot includes.
	CommandIndex uint64
	Data         []byte
}

// Answer answers a Request. Exactly one of the pointers is set.
type Answer struct {
	Term          uint64
	RequestVote   *RequestVoteReply
	AppendEntries *AppendEntriesReply
}

// RequestVoteReply answers a RequestVote. PreVote has the same value as in the request.
type RequestVoteReply struct {
	PreVote bool
	Granted bool
}

// AppendEntriesReply answers AppendEntries and InstallSnapshot. On success,
// MatchIndex is the index through which the follower's log is saved and
// matches the leader's. On failure, the other fields tell the leader where the
// logs diverge, as in raft.AppendEntriesReply.
type AppendEntriesReply struct {
	Success       bool
	MatchIndex    uint64
	ConflictTerm  uint64
	ConflictIndex uint64
	RejectedPrev  uint64
}

func (r *Request) isHeartbeat() bool {
	return r.AppendEntries != nil && len(r.AppendEntries.Entries) == 0
}

// bytes returns the size of the commands or the snapshot in a request.
func (r *Request) bytes() (size int) {
	if r.InstallSnapshot != nil {
		size += len(r.InstallSnapshot.Data)
	}
	if r.AppendEntries != nil {
		for i := range r.AppendEntries.Entries {
			size += len(r.AppendEntries.Entries[i].Command)
		}
	}
	return size
}

// requestOf converts a message of the core to its wire format. It returns false
// if the message is not a request.
func requestOf(m *raft.Message) (Request, bool) {
	r := Request{Term: uint64(m.Term)}
	switch b := m.Body.(type) {
	case *raft.RequestVote:
		r.RequestVote = &RequestVote{PreVote: b.PreVote, LastLogIndex: uint64(b.LastLogIndex), LastLogTerm: uint64(b.LastLogTerm)}
	case *raft.AppendEntries:
		a := &AppendEntries{PrevLogIndex: uint64(b.PrevLogIndex), PrevLogTerm: uint64(b.PrevLogTerm), LeaderCommit: uint64(b.LeaderCommit)}
		if len(b.Entries) > 0 {
			a.Entries = make([]Entry, len(b.Entries))
		}
		for i := range b.Entries {
			e := &b.Entries[i]
			a.Entries[i] = Entry{Term: uint64(e.Term), Noop: e.Kind == raft.EntryNoop, Command: e.Data}
		}
		r.AppendEntries = a
	default:
		return Request{}, false
	}
	return r, true
}

// bodyOf converts a request from its wire format, and leaves validation to the core. It does not handle
// InstallSnapshot, which needs more than a message to the core; see replica.install.
func bodyOf(r *Request) raft.Body {
	switch {
	case r.RequestVote != nil:
		b := r.RequestVote
		return &raft.RequestVote{PreVote: b.PreVote, LastLogIndex: raft.Index(b.LastLogIndex), LastLogTerm: raft.Term(b.LastLogTerm)}
	case r.AppendEntries != nil:
		b := r.AppendEntries
		a := &raft.AppendEntries{PrevLogIndex: raft.Index(b.PrevLogIndex), PrevLogTerm: raft.Term(b.PrevLogTerm), LeaderCommit: raft.Index(b.LeaderCommit)}
		for i := range b.Entries {
			a.Entries = append(a.Entries, b.Entries[i].entry(a.PrevLogIndex+1+raft.Index(i)))
		}
		return a
	}
	return nil
}

func (e *Entry) entry(index raft.Index) raft.Entry {
	if e.Noop {
		return raft.Entry{Index: index, Term: raft.Term(e.Term), Kind: raft.EntryNoop}
	}
	return raft.Entry{Index: index, Term: raft.Term(e.Term), Kind: raft.EntryCommand, Data: e.Command}
}

// answerOf converts a reply of the core to its wire format. It returns false if
// the message is not a reply.
func answerOf(m *raft.Message) (Answer, bool) {
	a := Answer{Term: uint64(m.Term)}
	switch b := m.Body.(type) {
	case *raft.RequestVoteReply:
		a.RequestVote = &RequestVoteReply{PreVote: b.PreVote, Granted: b.Granted}
	case *raft.AppendEntriesReply:
		a.AppendEntries = &AppendEntriesReply{
			Success: b.Success, MatchIndex: uint64(b.MatchIndex),
			ConflictTerm: uint64(b.ConflictTerm), ConflictIndex: uint64(b.ConflictIndex), RejectedPrev: uint64(b.RejectedPrev),
		}
	default:
		return Answer{}, false
	}
	return a, true
}

// replyOf converts an answer from its wire format.
func replyOf(a *Answer) raft.Body {
	switch {
	case a.RequestVote != nil:
		return &raft.RequestVoteReply{PreVote: a.RequestVote.PreVote, Granted: a.RequestVote.Granted}
	case a.AppendEntries != nil:
		b := a.AppendEntries
		return &raft.AppendEntriesReply{
			Success: b.Success, MatchIndex: raft.Index(b.MatchIndex),
			ConflictTerm: raft.Term(b.ConflictTerm), ConflictIndex: raft.Index(b.ConflictIndex), RejectedPrev: raft.Index(b.RejectedPrev),
		}
	}
	return nil
}
