package topology

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// OperationID numbers operations and moves in the order in which they were committed.
// It is never reused.
type OperationID uint64

// These limits keep the state small enough for a snapshot and a shard map as time passes and the cluster grows. All
// replicas must apply the same limits, so changing one needs a new feature level.
const (
	// configsMax limits the stored configs. The oldest is deleted first.
	configsMax = 1_024
	// configsMin configs are always kept, however many shards each has.
	configsMin = 16
	// configOwnersMax limits the sum of the shards of all stored configs.
	configOwnersMax = 4 << 20
	// nodesMax limits the node records. At the limit, Register deletes the record of a removed node, and is refused if
	// there is none.
	nodesMax = 4_096
	// operationsMax limits the pending operations. The planner continues when some have ended.
	operationsMax = 8_192
	GroupsMax     = 65_536
	// ReplicasMax limits the replicas that a group should have. See also MembersMax.
	ReplicasMax = 9
	// textMax limits the bytes of a name, zone, address or version.
	textMax = limits.AddressBytesMax
	// reasonMax limits the bytes of a reason. A longer one is truncated.
	reasonMax = 1_024
)

// State is the replicated state of the config group after one log entry. It is never
// modified: applying an entry makes a new State, which shares what did not change. So
// readers need no lock.
type State struct {
	// ClusterID is empty until Init.
	ClusterID string
	Policy    Policy
	// Level is the feature level of the cluster; 0 and 1 are the same. See FeatureLevel.
	// Use the method Has to test for a level.
	Level uint32
	// Time is normally the highest time stamp of an applied entry, in Unix milliseconds. From feature level 2 on, it
	// goes back when clocks that were ahead are corrected; see setTime.
	Time int64
	// Applied is the index of the last entry applied.
	Applied raft.Index
	// Revision is the index of the last entry that changed the shard map.
	Revision raft.Index

	// Nodes is sorted by ID. It includes removed nodes, up to nodesMax.
	Nodes []Node
	// zonesArriveUntil is ZonePauseMax after a node without a zone last restarted with one, in Unix milliseconds. It is 0
	// if none has, and below feature level 7.
	zonesArriveUntil int64
	// Groups is sorted by ID, so the config group comes first.
	Groups []Group
	// Shards holds the group that serves each shard. It is indexed by ShardID.
	Shards []shardmap.Assignment
	// Placements has a record for each group about whose replicas an operator has decided, sorted by group.
	Placements []Placement
	// Configs is sorted by Num, without gaps. The last is the current config.
	Configs []Config
	// earlierPins has the pins that come back if the orders that have replaced them are undone.
	earlierPins earlierPins
	// Operations holds the pending operations, sorted by ID.
	Operations []Operation
	// Moves holds the active and the recently ended moves, sorted by ID.
	Moves []Move
	// Events is sorted by ID. From feature level 7 on, it may have gaps.
	Events []Event
	// Decisions holds the latest decisions, sorted by ID, without gaps.
	Decisions []Decision
	// Doubts is sorted by group.
	Doubts []Doubt
	// Lost holds the IDs that may have been assigned in log entries that a recovery has lost.
	Lost Lost
	// Users is sorted by ID.
	Users  []User
	Access Access
	// certificates is empty below feature level 9.
	certificates   shardmap.Certificates
	recoveredUsers recoveredUsers
	// locations has the digests of the backup locations, the most recently used last. It is empty below feature level 9.
	locations []uint64
	// Receipts holds the receipts of the latest orders, sorted by number, without gaps.
	Receipts []Receipt
	// Speeds has a record for each node that has ever been slow or distant and is not removed, sorted by node.
	Speeds []SpeedRecord
	// Failures has a record for each node that has ever reported a failure and is not removed, sorted by node.
	Failures []FailureRecord
	// Checks summarises the checks for damaged data.
	Checks Checks
	// Comparisons has a record for each group whose replicas have been compared, sorted by group.
	Comparisons []Comparison
	// Journals has a record for each node that has reported a finding and is not removed, sorted by node.
	Journals []Journal
	// Holds says which copies are paused, cancelled or held.
	Holds Holds
	// Maintenances has the nodes in maintenance. It is empty below feature level 7.
	Maintenances Maintenances

	// The following fields are the highest IDs assigned so far.
	LastNode      raft.NodeID
	LastGroup     raft.GroupID
	LastOperation OperationID
	LastEvent     EventID
	LastDecision  DecisionID
}

// Initialised reports whether there is a cluster.
func (s *State) Initialised() bool { return s.ClusterID != "" }

// Node is a registered node.
type Node struct {
	Registration
	ID    raft.NodeID
	State shardmap.NodeState
	// Drain is true if an operator is draining the node. Its State is then NodeDraining, unless the node is down.
	Drain bool
	// Since is when State was last changed, in Unix milliseconds.
	Since int64
}

// Registration is what a node reports about itself.
type Registration struct {
	// RandomID identifies the node's data directory, where it is stored before the first Register.
	RandomID string
	Name     string
	Zone     string
	// Addr is the gRPC address, as host:port.
	Addr       string
	GossipAddr string
	RespAddr   string
	HTTPAddr   string
	Version    string
}

// Group is a Raft group, as the config group knows it. The group's own log decides who
// votes.
type Group struct {
	ID raft.GroupID
	// Members holds the replicas that are known to exist and those that nodes should create, sorted by replica ID.
	Members []shardmap.Member
	// Epoch is the epoch of the latest reported membership. It is 1 until the first change.
	Epoch uint64
	// Preferred is the node that should lead, or 0 for any node.
	Preferred raft.NodeID
	// LastReplica is the highest ReplicaID ever given in this group.
	LastReplica raft.ReplicaID
	// Initial is true for the first groups of the cluster, whose Birth gives them shards.
	Initial bool
	// Born is true once the group has carried out its Birth.
	Born bool
	// Leaving is true while the group is being removed. It is deleted when its shards are in other groups.
	Leaving bool
}

// Config assigns shards to groups. A new one is made whenever the assignment changes.
type Config struct {
	Num shardmap.ConfigNum
	// Created is in Unix milliseconds.
	Created int64
	Reason  string
	// Groups is sorted by ID.
	Groups []ConfigGroup
	// Owners is indexed by shard.
	Owners []raft.GroupID
	// Pinned holds the shards that an operator has moved, sorted. The planner leaves each in its group while that
	// group exists.
	Pinned []shardmap.ShardID
	// If the config was made to balance loads, the field Expected is the load that it should leave the busiest group
	// with. The field Noted is true once a NoteEffect has recorded the load that was then measured.
	Expected Expectation
	Noted    bool
	// Balancing is true if the planner was the last to distribute the shards that are not pinned, and false if an order
	// to add or remove groups was. From feature level 8 on, a Reassign leaves it false while that order is unfinished. It is
	// false below feature level 6.
	Balancing bool
}

// Owner returns the group that the config assigns a shard to, or 0 if it has no owners.
func (c *Config) Owner(shard shardmap.ShardID) raft.GroupID {
	if len(c.Owners) == 0 {
		return 0
	}
	return c.Owners[shard]
}

// ConfigGroup is a group as a config records it.
type ConfigGroup struct {
	ID raft.GroupID
	// Nodes is sorted.
	Nodes []raft.NodeID
}

// Move is a move of a shard from one group to another. It has an operation's ID, and
// the two groups refuse a move with a lower ID than they have seen. The config group
// decides the move and records its outcome. The leader of the target group carries it
// out, even if that leader changes.
type Move struct {
	ID    OperationID
	Shard shardmap.ShardID
	From  raft.GroupID
	To    raft.GroupID
	// Generation is the shard's generation in the source group. The target serves the shard in Generation+1. If the
	// target refuses its copy, the source serves the shard again in Generation+2.
	Generation shardmap.Generation
	State      MoveState
	Reason     string
	Decision   DecisionID
	// Started is when the move was ordered or planned, in Unix milliseconds.
	Started int64
	// Ended is in Unix milliseconds. It is 0 while the move is active.
	Ended int64
	// Begun is true once the limits on concurrent moves have let the move begin. Until then only the config group knows
	// of the move.
	Begun bool
	// Turn is the time at which the move stopped waiting for those limits and began, in Unix milliseconds, or 0 if that
	// is unknown.
	Turn int64
	// Stalled is true if the move has made no progress for StalledAfter. It then blocks only other moves of its two
	// groups.
	Stalled bool
	// Pinned is true if the shard was pinned to the source before the move was ordered. Cancelling the move restores
	// that pin. From feature level 7 on, a cancellation first sets this field from State.earlierPins.
	Pinned bool
	// Cancel is true if an operator wants the move to end before the hand-off.
	Cancel bool
	// Yielded is true if a repair has set Cancel, and no operator has cancelled the move since.
	Yielded bool
	// superseded is true if an operator has ordered the shard to a group since the move was interrupted. It is false
	// below feature level 7.
	superseded bool
	// Forced is true if an operator has allowed the old copies to be deleted without a comparison.
	Forced bool
	// Pause is how long no group served the shard, in microseconds, or 0 if that is unknown.
	Pause int64
	// Bytes is the size of the copy, or -1 if that is unknown.
	Bytes int64
}

// MoveState is the progress of a move, as the config group has recorded it.
type MoveState byte

// The states of a move.
const (
	// MoveOrdered means that the source still serves the shard.
	MoveOrdered MoveState = iota
	// MoveServed means that the target serves the shard, and the copies are being compared.
	MoveServed
	// MoveDone means that the copies were equal, and the source's copy is deleted.
	MoveDone
	// MoveCancelled means that the move was cancelled before the hand-off.
	MoveCancelled
	// MoveFailed means that the target has refused its copy, and the source serves the shard again.
	MoveFailed
)

var moveStateNames = [...]string{"ordered", "served", "done", "cancelled", "failed"}

func (s MoveState) String() string {
	if int(s) < len(moveStateNames) {
		return moveStateNames[s]
	}
	return "unknown"
}

// Active reports whether the move has not ended. A shard has at most one active move.
func (m *Move) Active() bool { return m.State == MoveOrdered || m.State == MoveServed }

// StalledAfter is the time without progress after which a move counts as stalled. It is stored in events, so it must
// not change.
const StalledAfter = time.Minute

// Doubt marks a group whose shards may not be those in the shard table.
type Doubt struct {
	Group raft.GroupID
	// The field Members is true if the group's members are in doubt too, because they may have changed in the lost part
	// of the config group's log. No replica then counts as removed.
	Members bool
	// Settled is true once the group's shards have been compared with the table. Only Missing and Remake then
	// remain to be handled.
	Settled bool
	// The field Told is true if the group has already reported its shards, but cannot be settled yet. The group still
	// has copies of shards that it handed off, and the groups that may have received them have not reported.
	Told bool
	// Missing holds the shards that the group should have and does not, sorted.
	Missing []shardmap.ShardID
	// Remake holds the shards that an operator wants created again without keys, sorted.
	Remake []shardmap.ShardID
}

// Lost holds the IDs that the lost part of the config group's log may have assigned. They may be in use, so they
// are never assigned again.
type Lost struct{ Nodes, Groups, Moves Span }

// Span is a range of IDs: those that are higher than the field After, and not higher than the field Through.
type Span struct{ After, Through uint64 }

// contains reports whether the range includes the ID.
func (s Span) contains(id uint64) bool { return id > s.After && id <= s.Through }
