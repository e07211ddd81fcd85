package topology

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Operation is a step that the planner decided, with its reason. It gets its ID when
// it is committed to the config group's log, before anything is sent. Some operations
// take effect at once. The others are pending until the leader of their group has
// carried them out or refused them.
type Operation struct {
	// ID is 0 until the operation is committed.
	ID OperationID
	// The field At is when the operation was committed, in Unix milliseconds.
	At int64
	// Reason is for people to read. No code may depend on its wording.
	Reason string
	Body   Body
	// Decision is the decision that the operation belongs to. It is 0 until the operation is committed.
	Decision DecisionID
}

// Group returns the group whose leader carries out the operation. It returns false for an operation that takes
// effect when it is committed.
func (o Operation) Group() (raft.GroupID, bool) { return o.Body.onGroup() }

// Body says what an operation does. All implementations are in this package.
type Body interface {
	// Kind returns the operation's name in events. It is stored, so it must not change.
	Kind() string
	// onGroup implements Operation.Group.
	onGroup() (raft.GroupID, bool)
	// tag returns the tag that identifies the body in the log.
	tag() byte
}

// GroupOfBody returns the group on which an operation is pending until it ends, or false if there is none.
func GroupOfBody(b Body) (raft.GroupID, bool) { return b.onGroup() }

// The following operations take effect when they are committed.

// CreateGroups creates the first groups and the first config.
type CreateGroups struct {
	Groups []NewGroup
	// Owners assigns each shard to a group, named by its index in Groups.
	Owners []uint64
}

// NewGroup is a group to be created. Its replicas are numbered from 1 in the order of
// Nodes.
type NewGroup struct {
	Nodes     []raft.NodeID
	Preferred raft.NodeID
}

// SetNodeState records that a node went down or came back. From feature level 8 on, it also removes a node that another
// one has replaced.
type SetNodeState struct {
	Node  raft.NodeID
	State shardmap.NodeState
}

// SetPreferred sets the preferred leader of a group.
type SetPreferred struct {
	Group raft.GroupID
	Node  raft.NodeID
}

// StartMove begins a [Move] of a shard to the group that the config assigns it to.
type StartMove struct {
	Shard shardmap.ShardID
	From  raft.GroupID
	To    raft.GroupID
	// Generation is the shard's generation in the source group.
	Generation shardmap.Generation
}

// Reassign assigns shards to other groups to balance the load. It makes one config.
type Reassign struct {
	// Config is the config that the operation was planned for.
	Config shardmap.ConfigNum
	// Shards is sorted by shard.
	Shards   []Reassigned
	Expected Expectation
}

// Reassigned names a shard and the group that it is newly assigned to.
type Reassigned struct {
	Shard shardmap.ShardID
	To    raft.GroupID
}

// Expectation is the load that a Reassign should leave a group with.
type Expectation struct {
	// Group is 0 if there is no expectation.
	Group raft.GroupID
	// Weight is the expected load of the group.
	Weight uint64
}

// NoteEffect records what a Reassign has achieved.
type NoteEffect struct {
	// Config is the config that the Reassign created.
	Config shardmap.ConfigNum
	// The field Has is the measured load of the group in the Expectation.
	Has uint64
	// The field Others is the highest load of any other group.
	Others uint64
}

// DestroyGroup deletes a group that is being removed and has no shards left.
type DestroyGroup struct{ Group raft.GroupID }

func (CreateGroups) Kind() string { return "create-groups" }
func (SetNodeState) Kind() string { return "node-state" }
func (SetPreferred) Kind() string { return "prefer-leader" }
func (StartMove) Kind() string    { return "move" }
func (Reassign) Kind() string     { return "balance-load" }
func (NoteEffect) Kind() string   { return "load-balanced" }
func (DestroyGroup) Kind() string { return "destroy-group" }

func (CreateGroups) tag() byte { return tagCreateGroups }
func (SetNodeState) tag() byte { return tagSetNodeState }
func (SetPreferred) tag() byte { return tagSetPreferred }
func (StartMove) tag() byte    { return tagStartMove }
func (Reassign) tag() byte     { return tagReassign }
func (NoteEffect) tag() byte   { return tagNoteEffect }
func (DestroyGroup) tag() byte { return tagDestroyGroup }

func (CreateGroups) onGroup() (raft.GroupID, bool) { return 0, false }
func (SetNodeState) onGroup() (raft.GroupID, bool) { return 0, false }
func (SetPreferred) onGroup() (raft.GroupID, bool) { return 0, false }
func (StartMove) onGroup() (raft.GroupID, bool)    { return 0, false }
func (Reassign) onGroup() (raft.GroupID, bool)     { return 0, false }
func (NoteEffect) onGroup() (raft.GroupID, bool)   { return 0, false }
func (DestroyGroup) onGroup() (raft.GroupID, bool) { return 0, false }

// The following operations are carried out by the leader of their group.

// Birth initialises a new group: it tells the group which shards it starts with.
type Birth struct {
	Group      raft.GroupID
	Generation shardmap.Generation
}

// TransferLeader transfers the leadership of a group to a node.
type TransferLeader struct {
	Group raft.GroupID
	// Epoch is the membership epoch that the operation was planned for.
	Epoch uint64
	To    raft.NodeID
}

// ChangeMembership gives a group a new membership, in one joint step if the voters
// change. A member with replica ID 0 is new, and gets its ID when the operation is
// committed.
type ChangeMembership struct {
	Group raft.GroupID
	// Epoch is the membership epoch that the operation was planned for.
	Epoch   uint64
	Members []shardmap.Member
	// The field Added is the number of new members. It is set when they get their replica IDs, which are higher than
	// those of all other members.
	Added int
}

// Recover makes a replica the only member of its group. The group has no leader, so the operation is sent to
// the replica's node. It is repeated until the replica leads and reports the new membership.
type Recover struct {
	Group   raft.GroupID
	Node    raft.NodeID
	Replica raft.ReplicaID
	// Epoch is the epoch of the new membership.
	Epoch uint64
	// Floor is higher than every replica ID that the group has used.
	Floor raft.ReplicaID
}

// Settle asks a group in doubt which shards it has, and tells it to delete those that
// other groups serve in a later generation. An operation of another kind on the group ends the Settle.
type Settle struct{ Group raft.GroupID }

func (Birth) Kind() string            { return "birth" }
func (TransferLeader) Kind() string   { return "transfer-leader" }
func (ChangeMembership) Kind() string { return "change-membership" }
func (Recover) Kind() string          { return "recover" }
func (Settle) Kind() string           { return "settle" }

func (Birth) tag() byte            { return tagBirth }
func (TransferLeader) tag() byte   { return tagTransferLeader }
func (ChangeMembership) tag() byte { return tagChangeMembership }
func (Recover) tag() byte          { return tagRecover }
func (Settle) tag() byte           { return tagSettle }

func (b Birth) onGroup() (raft.GroupID, bool)            { return b.Group, true }
func (b TransferLeader) onGroup() (raft.GroupID, bool)   { return b.Group, true }
func (b ChangeMembership) onGroup() (raft.GroupID, bool) { return b.Group, true }
func (b Recover) onGroup() (raft.GroupID, bool)          { return b.Group, true }
func (b Settle) onGroup() (raft.GroupID, bool)           { return b.Group, true }
