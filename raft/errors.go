package raft

import "errors"

// Errors on which a caller can act. The call that returned one has changed
// nothing.
var (
	// ErrNotLeader means that the request must go to the leader (see Status.Leader).
	ErrNotLeader = errors.New("raft: this replica is not the leader")
	// ErrNoLeader means that the request cannot be forwarded because no leader is known. Retry later.
	ErrNoLeader = errors.New("raft: no leader is known")
	// ErrTransferring means that a leadership transfer is in progress. Retry later; a transfer takes at most one
	// election timeout.
	ErrTransferring = errors.New("raft: leadership is being transferred")
	// ErrUncommittedFull means that Options.MaxUncommittedBytes is reached. Retry when some entries have been applied.
	ErrUncommittedFull = errors.New("raft: too many proposed bytes are not yet applied")
	// ErrReadsFull means that Options.MaxPendingReads is reached. Retry later.
	ErrReadsFull = errors.New("raft: too many reads are waiting")
	// ErrMembershipPending means that an earlier membership change has not finished. Retry later.
	ErrMembershipPending = errors.New("raft: a membership change is in progress")
	// ErrNotYetCommitted means that the leader must not change the membership, because it has not yet committed an
	// entry of its own term. Retry later.
	ErrNotYetCommitted = errors.New("raft: the leader has not yet committed an entry of its own term")
	// ErrMembership means that the requested membership is invalid.
	ErrMembership = errors.New("raft: invalid membership")
	// ErrNotCaughtUp means that a new voter is not yet a learner whose log includes the current membership. Retry when
	// it has caught up.
	ErrNotCaughtUp = errors.New("raft: a new voter has not caught up as a learner")
	// ErrUnknownReplica means that the replica is not a member with the required role, or cannot have sent the message.
	ErrUnknownReplica = errors.New("raft: unknown replica")
)

// ErrNewerVersion means that the data is intact, but only a newer version of Flotilla can read it.
var ErrNewerVersion = errors.New("written by a newer version of flotilla")

// Errors of a LogReader.
var (
	// ErrCompacted means that the entry has been compacted away.
	ErrCompacted = errors.New("raft: entry has been compacted")
	// ErrUnavailable means that the index is after the end of the log.
	ErrUnavailable = errors.New("raft: entry is after the end of the log")
)

// Reasons why Step refuses a message. The message is dropped.
var (
	// ErrWrongGroup means that the message belongs to another group.
	ErrWrongGroup = errors.New("raft: message of another group")
	// ErrWrongReplica means that the message is for another replica.
	ErrWrongReplica = errors.New("raft: message for another replica")
	// ErrTermJump means that the term is 0, or so far ahead that no series of elections can have reached it.
	ErrTermJump = errors.New("raft: message with an impossible term")
	// ErrBadMessage means that the message is malformed. For example, its entries are out of order or a membership does
	// not decode.
	ErrBadMessage = errors.New("raft: malformed message")
	// ErrLogCut means that the log ends before an entry that this replica has acknowledged to its leader. Durable
	// entries are gone, for instance because an older copy of the disk was restored. The driver must stop the replica
	// and restart it with Config.Suspect.
	ErrLogCut = errors.New("raft: entries that were acknowledged are gone from the log")
	// ErrTwoLeaders means that two replicas claim to lead the same term. One of them is faulty.
	ErrTwoLeaders = errors.New("raft: two leaders in one term")
	// ErrConflictsCommitted means that the leader has another history than this replica, for instance because an older
	// copy of a disk has helped to elect it. This replica may have the only copy of acknowledged entries. The driver
	// must stop it, and keep its log and its state for the operator.
	ErrConflictsCommitted = errors.New("raft: message contradicts a committed entry")
)
