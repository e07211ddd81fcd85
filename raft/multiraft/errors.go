package multiraft

import (
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// Errors of proposals and reads. After ErrUnknown a proposal may have taken effect, or may still do
// so. After any other error it has no effect and never will.
var (
	// ErrNotLeader matches each *NotLeaderError.
	ErrNotLeader = errors.New("not the leader")
	// ErrBusy: a limit of the group or the node is reached. Retry after a pause.
	ErrBusy = errors.New("busy")
	// ErrUnknown: the command was proposed, but its outcome is unknown here. A retry must have the
	// same number as the first attempt, or must read the state first.
	ErrUnknown = errors.New("outcome unknown")
	// ErrNoGroup: this node has no replica of the group.
	ErrNoGroup = errors.New("no replica of the group on this node")
	// ErrStopped: the host or the replica was stopped before.
	ErrStopped = errors.New("stopped")
	// ErrDamaged means that the replica cannot serve until it is repaired. Try another one.
	ErrDamaged = errors.New("the replica's data is damaged")
	// ErrNoQuorum: a read failed, because a majority did not confirm the leader in time.
	ErrNoQuorum = errors.New("leadership not confirmed in time")
	// ErrTooLarge: the command is larger than CommandBytesMax.
	ErrTooLarge = errors.New("command too large")
	// ErrRunning: another replica of the group runs here, or is being started or removed.
	ErrRunning = errors.New("another replica of the group runs on this node")
	// ErrSnapshotRefused: the replica does not need this snapshot.
	ErrSnapshotRefused = errors.New("snapshot refused")
	// ErrNoTarget: no live voter can take over the leadership.
	ErrNoTarget = errors.New("no replica that could take over leadership")
)

// NotLeaderError says who may be the leader. The proposal has no effect and never will.
// errors.Is(err, ErrNotLeader) is true.
type NotLeaderError struct {
	Group  raft.GroupID
	Leader raft.Member // zero: unknown
	Term   raft.Term
}

func (e *NotLeaderError) Error() string {
	if e.Leader.Replica == 0 {
		return fmt.Sprintf("not the leader of group %d, its leader is unknown", e.Group)
	}
	return fmt.Sprintf("not the leader of group %d, its leader is node %d", e.Group, e.Leader.Node)
}

// Is makes errors.Is(e, ErrNotLeader) true.
func (e *NotLeaderError) Is(target error) bool { return target == ErrNotLeader }

// EpochError means that a membership change was planned for an older epoch of the membership.
type EpochError struct {
	Group       raft.GroupID
	Asked, Have uint64
}

func (e *EpochError) Error() string {
	return fmt.Sprintf("group %d: the membership change was planned for epoch %d, but the group is at epoch %d", e.Group, e.Asked, e.Have)
}
