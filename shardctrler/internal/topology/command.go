package topology

import (
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Command is an entry of the config group's log. The comment of each command names its result. Any command can
// return an error instead, and then had no effect.
type Command interface {
	// tag returns the tag that identifies the command in the log.
	tag() byte
}

// Init creates the cluster with its first node, and the config group with a replica on that node. It is refused
// with ErrInitialised if there is a cluster already. Its result has the type Registered.
type Init struct {
	ClusterID string
	Shards    uint64
	Replicas  uint64
	Groups    uint64
	// ReplaceAfter is the initial value of Policy.ReplaceAfter.
	ReplaceAfter uint64
	// First describes the first node.
	First Registration
	// Level is the initial feature level of the cluster. Zero means level 1.
	Level uint32
	// AutoGroups is the initial value of Policy.AutoGroups. It is ignored below feature level 4.
	AutoGroups bool
	// ClusterName and Hash are the values of Policy. They are ignored below feature level 6.
	ClusterName string
	Hash        shardmap.Hash
	// Protection is ignored below feature level 9.
	Protection Protection
}

// Register adds a node and gives it an ID. A node whose random ID is known keeps its ID, and its addresses are
// updated. From feature level 8 on, it may take the name of a lost node: see succession.go. Its result has the type
// Registered.
type Register struct {
	// ClusterID and Node are the identity in the node's data directory. They are zero for a new node.
	ClusterID string
	Node      raft.NodeID
	Registration
	// Highest is the highest feature level that the node supports. It must be 0 as long as the cluster has level 1.
	// From level 2 on, it must be set.
	Highest uint32
}

// Registered is the result of Init and Register.
type Registered struct {
	ClusterID string
	Node      raft.NodeID
}

// Prefer sets the preferred leader of a group, on an operator's request. If that node is on probation, the command
// ends the probation, because the planner would otherwise undo the order. Likewise, a slow or distant node is judged
// anew. Its result is nil.
type Prefer struct {
	Group raft.GroupID
	Node  raft.NodeID
}

// DrainNode moves all replicas and leaderships away from a node and gives it no new ones. If the field Back is true,
// the command undoes a drain instead, so that the node gets replicas again. Its result is nil.
type DrainNode struct {
	Node raft.NodeID
	Back bool
}

// RemoveNode permanently removes a node, which must be drained or down. The replicas of a node that is down are
// replaced on other nodes. Its result is nil.
type RemoveNode struct{ Node raft.NodeID }

// AddGroups creates groups, on an operator's request. It makes one config, which gives them their share of the
// shards. Its result is an Added.
type AddGroups struct {
	Groups []NewGroup
	// Config is the latest config that the caller knows. If there is a newer one, the command is refused, because
	// it may be a retry after a lost response. Zero skips this check.
	Config shardmap.ConfigNum
}

// Added is the result of AddGroups.
type Added struct {
	Groups []raft.GroupID
	Config shardmap.ConfigNum
}

// RemoveGroup moves all shards of a group to other groups and then deletes it. It makes one config. Its result is a
// Left.
type RemoveGroup struct{ Group raft.GroupID }

// Left is the result of RemoveGroup.
type Left struct{ Config shardmap.ConfigNum }

// OrderMove moves a shard to a group and pins it there, on an operator's request. It makes at most one config. Its
// result is an Ordered.
type OrderMove struct {
	Shard shardmap.ShardID
	// To is the target group. Zero unpins the shard, so that the planner may move it.
	To raft.GroupID
}

// Ordered is the result of OrderMove.
type Ordered struct {
	// Move is 0 if the shard is already in the group, or was unpinned.
	Move   OperationID
	Config shardmap.ConfigNum
}

// CancelMove asks for a move to end before the hand-off, so that the shard stays in its group. It makes one config.
// Its result is nil. The state of the move later shows whether the request came in time.
type CancelMove struct{ Move OperationID }

// FinishMove allows a move to delete the old copies of its shard without comparing them with the new ones. The target
// must already serve the shard. The command needs feature level 5. Its result is nil.
type FinishMove struct{ Move OperationID }

// ReportMove records the progress of a move, as the leader of the target group reports it. It has no effect if the move
// is already in that state. Its result is nil.
type ReportMove struct {
	Move  OperationID
	State MoveState
	// Pause and Bytes are the values for the fields of Move with the same names.
	Pause int64
	Bytes int64
}

// StallMove records that a move has stalled or resumed, as seen by the leader of the config group. Its result is
// nil.
type StallMove struct {
	Move    OperationID
	Stalled bool
}

// Commit adds planned operations to the state. Each operation is checked again, and is refused individually if it
// no longer fits the state. So it is safe to commit a plan twice, or to commit the plan of a former leader. Its result
// has the type Committed.
type Commit struct {
	Operations []Operation
	// Applied is the index of the state that the plan was made from. If it is 0, no decision is stored.
	Applied raft.Index
	// Inputs is what the planner knew, encoded by packInputs, so that the decision can be replayed.
	Inputs []byte
}

// Committed is the result of Commit. Its field Refused has one element for each operation: the reason why it was
// refused, or nil if it was accepted.
type Committed struct{ Refused []error }

// Finish ends a pending operation. The field Done says that the group's leader has carried it out; otherwise it was
// given up. It has no effect if the operation is not pending. Its result is nil.
type Finish struct {
	Operation OperationID
	Done      bool
	Detail    string
}

// Observe reports a group's membership and epoch, as the group's own log has decided them. It has no effect unless the
// epoch is higher than the recorded one. Its result is nil. A membership in its joint phase must not be reported.
type Observe struct {
	Group   raft.GroupID
	Epoch   uint64
	Members []shardmap.Member
}

// RecoverGroup makes a group that has permanently lost its majority continue from a single replica. Its result is
// nil.
type RecoverGroup struct {
	Group   raft.GroupID
	Node    raft.NodeID
	Replica raft.ReplicaID
}

// TakeOver turns a config group that has permanently lost its majority into the config group of a new cluster.
// Nodes that still run the old cluster elsewhere are excluded from the new one. Its result is nil.
type TakeOver struct {
	ClusterID string
	// From is the ID of the old cluster.
	From string
	// Floor is higher than every replica ID that the config group has used.
	Floor raft.ReplicaID
}

// ReportShards reports the shards that a group has, in response to a Settle. Its result is nil.
type ReportShards struct {
	// Operation is the ID of the Settle.
	Operation OperationID
	// Epoch is the epoch of the group's membership, or 0 while the membership is changing.
	Epoch  uint64
	Shards []Claim
}

// Claim describes a shard of which a group holds data.
type Claim struct {
	Shard      shardmap.ShardID
	Generation shardmap.Generation
	// Serves is true if the group serves the shard to clients.
	Serves bool
	// HandedOff is true if the group has a complete copy, and served the shard until it handed it off.
	HandedOff bool
}

// AdoptGroup adds a group that exists but that a recovered config group does not know. Its result is nil.
type AdoptGroup struct {
	Group   raft.GroupID
	Epoch   uint64
	Members []shardmap.Member
}

// RemakeShard creates a lost shard again, without keys, on an operator's request. Its result is nil.
type RemakeShard struct{ Shard shardmap.ShardID }

func (c Init) tag() byte {
	if c.Level > protocol.Level1 {
		return tagInitAt
	}
	return tagInit
}

func (c Register) tag() byte {
	if c.Highest > 0 {
		return tagRegisterAt
	}
	return tagRegister
}

func (Prefer) tag() byte       { return tagPrefer }
func (DrainNode) tag() byte    { return tagDrainNode }
func (RemoveNode) tag() byte   { return tagRemoveNode }
func (AddGroups) tag() byte    { return tagAddGroups }
func (RemoveGroup) tag() byte  { return tagRemoveGroup }
func (OrderMove) tag() byte    { return tagOrderMove }
func (FinishMove) tag() byte   { return tagFinishMove }
func (CancelMove) tag() byte   { return tagCancelMove }
func (ReportMove) tag() byte   { return tagReportMove }
func (StallMove) tag() byte    { return tagStallMove }
func (Commit) tag() byte       { return tagCommit }
func (Finish) tag() byte       { return tagFinish }
func (Observe) tag() byte      { return tagObserve }
func (RecoverGroup) tag() byte { return tagRecoverGroup }
func (TakeOver) tag() byte     { return tagTakeOver }
func (ReportShards) tag() byte { return tagReportShards }
func (AdoptGroup) tag() byte   { return tagAdoptGroup }
func (RemakeShard) tag() byte  { return tagRemakeShard }
