package topology

import (
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Command is an entry of the config group's log. The types in this file are all
// commands there are. Each says what its answer is; instead of it, every command can
// be answered with an error, and then it had no effect.
type Command interface {
	tag() byte // that it is stored with
}

// Init creates the cluster with its first node, and the config group with a replica on
// that node. It is refused with ErrInitialised if there is a cluster already. Answer:
// Registered.
type Init struct {
	ClusterID    string
	Shards       uint64
	Replicas     uint64
	Groups       uint64
	ReplaceAfter uint64 // see Policy
	First        Registration
	Level        uint32 // feature level that the cluster begins with; 0: 1
	AutoGroups   bool   // see Policy; ignored below feature level 4
}

// Register adds a node and gives it an ID. A node whose random ID is known keeps its
// ID, and its addresses are updated. Answer: Registered.
type Register struct {
	ClusterID string      // that the node belongs to by its data directory; "": none yet
	Node      raft.NodeID // its ID by its data directory; 0: none yet
	Registration
	// Highest is the highest feature level that the node supports. It must be 0 as long as
	// the cluster has level 1, and be set afterwards.
	Highest uint32
}

// Registered answers Init and Register.
type Registered struct {
	ClusterID string
	Node      raft.NodeID
}

// Prefer sets the preferred leader of a group, on an operator's request. It ends the node's
// probation, because the planner would otherwise undo the order. Answer: nil.
type Prefer struct {
	Group raft.GroupID
	Node  raft.NodeID
}

// DrainNode moves all replicas and leaderships away from a node and gives it no new
// ones. With Back it ends that. Answer: nil.
type DrainNode struct {
	Node raft.NodeID
	Back bool
}

// RemoveNode removes a node for good. The node must be drained, or down; the replicas
// of a node that is down are replaced on other nodes. Answer: nil.
type RemoveNode struct{ Node raft.NodeID }

// AddGroups creates groups, on an operator's request. It makes one config, which gives
// them their share of the shards. Answer: Added.
type AddGroups struct {
	Groups []NewGroup
	// Config is the latest config that the caller knows. If there is a newer one, the
	// command is refused: it may be a repetition whose first answer was lost. 0: any.
	Config shardmap.ConfigNum
}

// Added answers AddGroups.
type Added struct {
	Groups []raft.GroupID
	Config shardmap.ConfigNum
}

// RemoveGroup moves all shards of a group to other groups and then deletes it. It
// makes one config. Answer: Left.
type RemoveGroup struct{ Group raft.GroupID }

// Left answers RemoveGroup.
type Left struct{ Config shardmap.ConfigNum }

// OrderMove moves a shard to a group and pins it there, on an operator's request. It
// makes at most one config. Answer: Ordered.
type OrderMove struct {
	Shard shardmap.ShardID
	To    raft.GroupID // 0: unpin the shard, so that the planner may move it
}

// Ordered answers OrderMove.
type Ordered struct {
	Move   OperationID // 0: the shard is there already, or was unpinned
	Config shardmap.ConfigNum
}

// CancelMove asks for a move to end before the hand-off, so that the shard stays. It
// makes one config. Answer: nil. Whether it was in time is in the state of the move.
type CancelMove struct{ Move OperationID }

// FinishMove lets a move whose target serves the shard delete the old copies without comparing them. It needs feature
// level 5. Answer: nil.
type FinishMove struct{ Move OperationID }

// ReportMove records the progress of a move, as the leader of the target group reports
// it. It has no effect if that is recorded already. Answer: nil.
type ReportMove struct {
	Move  OperationID
	State MoveState
	Pause int64 // see Move; likewise Bytes
	Bytes int64
}

// StallMove records that a move makes no progress, or that it does again, as the
// leader of the config group sees it. Answer: nil.
type StallMove struct {
	Move    OperationID
	Stalled bool
}

// Commit adds planned operations to the state. Each operation is checked again, and
// refused alone if the state has changed too much. So a plan that is committed twice,
// or by a former leader, has no effect twice. Answer: Committed.
type Commit struct {
	Operations []Operation
	// Applied is the index of the state that the plan was made from. 0: not known, and
	// no decision is stored.
	Applied raft.Index
	Scene   []byte // the planner's inputs, encoded by packScene
}

// Committed answers Commit. It has an error for each operation, nil if accepted.
type Committed struct{ Refused []error }

// Finish ends a pending operation. Done says that the group's leader has carried it
// out; otherwise it was given up. It has no effect if the operation is not pending.
// Answer: nil.
type Finish struct {
	Operation OperationID
	Done      bool
	Detail    string
}

// Observe reports a group's membership and its epoch, as its own log has decided them.
// A membership in its joint phase must not be reported. It has no effect unless the
// epoch is new. Answer: nil.
type Observe struct {
	Group   raft.GroupID
	Epoch   uint64
	Members []shardmap.Member
}

// RecoverGroup continues a group that has lost its majority for good from a single
// replica. Answer: nil.
type RecoverGroup struct {
	Group   raft.GroupID
	Node    raft.NodeID // that has the replica
	Replica raft.ReplicaID
}

// TakeOver continues a config group that has lost its majority for good as that of a
// new cluster. Nodes that continue the old cluster elsewhere are no part of it. Answer:
// nil.
type TakeOver struct {
	ClusterID string
	From      string         // the old cluster
	Floor     raft.ReplicaID // above the IDs of all its replicas so far
}

// ReportShards reports which shards a group has: its answer to Settle. Answer: nil.
type ReportShards struct {
	Operation OperationID // the Settle
	Epoch     uint64      // of the group's membership; 0: it is being changed
	Shards    []Claim
}

// Claim is a shard that a group has data of.
type Claim struct {
	Shard      shardmap.ShardID
	Generation shardmap.Generation
	Serves     bool
	HandedOff  bool // the group has a complete copy, and served the shard until it handed it off
}

// AdoptGroup adds a group that exists but that a recovered config group does not know.
// Answer: nil.
type AdoptGroup struct {
	Group   raft.GroupID
	Epoch   uint64
	Members []shardmap.Member
}

// RemakeShard creates a lost shard again, without keys, on an operator's request.
// Answer: nil.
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
