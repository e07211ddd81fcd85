package repair

import "github.com/flotilla-kv/flotilla/raft"

// Log describes the beginning of a replica's log.
type Log struct {
	// First is the index of the first entry, and FirstTerm is the term of the entry before it.
	First     raft.Index
	FirstTerm raft.Term
	// Mark holds the copy of the membership that the last compaction or snapshot has left, or is nil.
	Mark *raft.SnapshotMark
}

// StartOf says where a replica starts whose applied record is unreadable. It returns the index and term of the entry
// that precedes the first one in the log, and the membership to start with. The membership has Epoch 0 if the log was
// compacted without a copy of the membership. The replica must then not vote, because it could elect a replica that a
// recovery has excluded.
func StartOf(log Log, firstMembership raft.Membership) (raft.Index, raft.Term, raft.Membership) {
	switch {
	case log.First == 1:
		return 0, 0, firstMembership
	case log.Mark != nil:
		return log.First - 1, log.FirstTerm, log.Mark.Membership
	}
	return log.First - 1, log.FirstTerm, raft.Membership{}
}
