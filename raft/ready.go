package raft

// EntryKind says what an entry is for.
type EntryKind uint8

// The kinds of entries.
const (
	EntryNoop       EntryKind = iota // starts a term, or comes from ProposeNoop
	EntryCommand                     // for the state machine
	EntryMembership                  // Data is the complete new Membership, encoded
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
	Epoch    uint64 // 0: no members known; 1: the group's first membership; each later entry adds 1, a recovery more
	Voters   []Member
	Outgoing []Member
	Learners []Member
	// Set if the group was recovered from one replica (see Recover): Survivor is
	// that replica. Replicas below Floor, except Survivor, are ignored for ever.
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
	Seq       uint64        // sequence number, from 1; 0 means nothing to write
	HardState *HardState    // nil if unchanged
	Reset     *SnapshotMark // if set, the log is emptied first and continues after Reset.Index
	Entries   []Entry       // replace everything from Entries[0].Index on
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

// Role of a replica.
type Role uint8

// The roles. A learner is a Follower here; Membership tells it from a voter.
const (
	Follower Role = iota
	PreCandidate
	Candidate
	Leader
)

// Ready is the work that the core hands to its driver.
type Ready struct {
	Write      Write
	Messages   []Message   // send these at once
	Committed  []Entry     // committed, and durable at this replica: apply in order
	ReadStates []ReadState // answers to ReadIndex
	// Snapshots lists followers that need entries which the log no longer has,
	// or that are damaged. Stream a snapshot to each, then call SnapshotDone.
	Snapshots []Member
}

// LogReader gives the core access to the durable log. The core only asks for
// entries that Persisted has reported as durable and that it no longer holds in
// memory. For an index below FirstIndex the methods return ErrCompacted.
type LogReader interface {
	FirstIndex() Index // the first entry that is not compacted; 1 for a new log
	LastIndex() Index  // FirstIndex-1 if the log is empty
	// Term returns the term of the entry at i. It also works for FirstIndex-1.
	Term(i Index) (Term, error)
	// Entries returns entries from [lo, hi): at least one, and more only as long
	// as they fit into maxBytes.
	Entries(lo, hi Index, maxBytes int) ([]Entry, error)
}
