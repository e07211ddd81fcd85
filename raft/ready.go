package raft

// EntryKind says what an entry is for.
type EntryKind uint8

// The kinds of entries.
const (
	// EntryNoop is appended by a new leader and by ProposeNoop.
	EntryNoop EntryKind = iota
	// EntryCommand carries a command for the state machine.
	EntryCommand
	// EntryMembership carries the complete new Membership, encoded.
	EntryMembership
)

// Entry is one log entry. Data is never modified: the core, the log cache and the
// transport share it.
type Entry struct {
	Index Index
	Term  Term
	Kind  EntryKind
	Data  []byte
}

// HardState must be durable before the replica answers an RPC (figure 2:
// currentTerm and votedFor). It does not include commitIndex, which Raft does not
// need to persist.
type HardState struct {
	Term Term
	Vote ReplicaID
}

// Member is a replica and the node that hosts it.
type Member struct {
	Replica ReplicaID
	Node    NodeID
}

// Membership lists the members of a group, each list sorted by replica. During
// joint consensus Outgoing holds the old voters, and decisions need a majority of
// Voters and a majority of Outgoing (thesis section 4.3); otherwise it is empty.
// Learners receive the log but do not count for decisions. A membership takes
// effect when its entry is in the log, and is undone if that entry is truncated.
type Membership struct {
	// Epoch is 1 for the group's first membership, and 0 if no members are known. Each membership entry adds 1, and a
	// recovery may add more.
	Epoch    uint64
	Voters   []Member
	Outgoing []Member
	Learners []Member
	// Floor and Survivor are set if the group was recovered from the single replica Survivor (see Recover). All other
	// replicas with an ID below Floor are permanently ignored.
	Floor, Survivor ReplicaID
}

// SnapshotMark describes the state of a snapshot: the last entry that it
// includes, that entry's term, and the membership at that point.
type SnapshotMark struct {
	Index      Index
	Term       Term
	Membership Membership
}

// Write is what one Ready asks to persist. It becomes durable as a whole, and
// after all earlier writes of the group.
type Write struct {
	// Seq numbers the writes, starting at 1. It is 0 if there is nothing to write.
	Seq uint64
	// HardState is nil if the term and vote are unchanged.
	HardState *HardState
	// If Reset is set, the log is emptied first and continues after Reset.Index.
	Reset *SnapshotMark
	// Entries replace all stored entries from Entries[0].Index on.
	Entries []Entry
}

// WriteAck says that the write Seq and all writes before it are durable. Last and
// LastTerm are the index and term of that write's last entry, or 0 if it had
// none. They must equal what was handed out.
type WriteAck struct {
	Seq      uint64
	Last     Index
	LastTerm Term
}

// ReadState answers the ReadIndex call with this ID. The read is linearizable
// once Index is applied. OK is false if the read was refused because the leader
// lost its leadership or did not answer.
type ReadState struct {
	ID    uint64
	Index Index
	OK    bool
}

// Role is the Raft role of a replica.
type Role uint8

// The roles. A learner has the role Follower; only the Membership distinguishes it from a voter.
const (
	Follower Role = iota
	PreCandidate
	Candidate
	Leader
)

// Ready is the work that the core hands to its driver.
type Ready struct {
	Write Write
	// Messages can be sent at once, without waiting for Write.
	Messages []Message
	// Committed holds entries that are committed and durable at this replica. Apply them in order.
	Committed []Entry
	// ReadStates holds the answers to ReadIndex calls.
	ReadStates []ReadState
	// Snapshots lists followers that need entries which the log no longer has,
	// or that are damaged. Stream a snapshot to each, then call SnapshotDone.
	Snapshots []Member
}

// LogReader gives the core access to the durable log. The core only asks for
// entries that Persisted has reported as durable and that it no longer holds in
// memory. For an index below FirstIndex the methods return ErrCompacted.
type LogReader interface {
	// FirstIndex returns the first index that is not compacted. It is 1 for a new log.
	FirstIndex() Index
	// LastIndex returns the index of the last entry, or FirstIndex-1 if the log is empty.
	LastIndex() Index
	// Term returns the term of the entry at i. It also works for FirstIndex-1.
	Term(i Index) (Term, error)
	// Entries returns a prefix of the entries in [lo, hi) whose Data has at most
	// maxBytes in total. If the first entry is larger, it is returned alone.
	Entries(lo, hi Index, maxBytes int) ([]Entry, error)
}
