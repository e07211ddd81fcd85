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
	// ErrBusy means that a limit of the group or the node is reached. Retry after a pause.
	ErrBusy = errors.New("busy")
	// ErrUnknown means that the command was proposed, but this node does not know its outcome. To avoid applying it
	// twice, a retry must carry the same sequence number as the first attempt, or must check the state first.
	ErrUnknown = errors.New("outcome unknown")
	// ErrNoGroup means that this node has no replica of the group.
	ErrNoGroup = errors.New("no replica of the group on this node")
	// ErrStopped means that the host or the replica has stopped.
	ErrStopped = errors.New("stopped")
	// ErrDamaged means that the replica cannot serve until it is repaired. Try another one.
	ErrDamaged = errors.New("the replica's data is damaged")
	// ErrNoQuorum means that a read failed because a majority did not confirm the leader in time.
	ErrNoQuorum = errors.New("leadership not confirmed in time")
	// ErrTooLarge means that the command is larger than Limits.CommandBytesMax.
	ErrTooLarge = errors.New("command too large")
	// ErrRunning means that another replica of the group runs on this node, or is being started or removed.
	ErrRunning = errors.New("another replica of the group runs on this node")
	// ErrSnapshotRefused means that the replica does not accept this snapshot.
	ErrSnapshotRefused = errors.New("snapshot refused")
	// ErrNoTarget means that no live voter can take over the leadership.
	ErrNoTarget = errors.New("no replica that could take over leadership")
)

// NotLeaderError refuses a request and names the probable leader. A proposal that gets it has no effect and never will.
// It matches ErrNotLeader with errors.Is.
type NotLeaderError struct {
	Group raft.GroupID
	// Leader is zero if the leader is unknown.
	Leader raft.Member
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
	Group raft.GroupID
	// Asked is the epoch for which the change was planned. Have is the group's current epoch.
	Asked, Have uint64
}

func (e *EpochError) Error() string {
	return fmt.Sprintf("group %d: the membership change was planned for epoch %d, but the group is at epoch %d", e.Group, e.Asked, e.Have)
}
