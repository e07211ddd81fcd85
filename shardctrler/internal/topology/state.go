package topology

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// OperationID numbers operations and moves in the order in which they were committed.
// It is never reused.
type OperationID uint64

// EventID numbers the event log.
type EventID uint64

// Limits of the state. They keep what grows with time or with the cluster small enough
// for a snapshot and a map. All replicas must apply the same limits, so changing one
// needs a new feature level.
const (
	eventsMax  = 2_048 // then the oldest is deleted
	configsMax = 1_024 // likewise
	configsMin = 16    // are kept, however many shards each has
	// configOwnersMax limits the sum of the shards of all stored configs.
	configOwnersMax = 4 << 20
	nodesMax        = 4_096 // then removed nodes are deleted; if there are none, Register is refused
	operationsMax   = 8_192 // pending at once; the planner continues when some have ended
	groupsMax       = 65_536
	replicasMax     = 9                      // of one group
	textMax         = limits.AddressBytesMax // bytes of a name, zone, address or version
	reasonMax       = 1_024                  // bytes of a reason; a longer one is cut
)

// State is the replicated state of the config group after one log entry. It is never
// modified: applying an entry makes a new State, which shares what did not change. So
// readers need no lock.
type State struct {
	ClusterID string // "" until Init
	Policy    Policy
	// Level is the feature level of the cluster; 0 and 1 are the same. See FeatureLevel.
	Level uint32
	// Time is the highest time stamp of an applied entry, unix milliseconds. From level 2 on
	// it goes back if the clocks were ahead.
	Time int64
	// Applied is the index of the last entry applied.
	Applied raft.Index
	// Revision is the index of the last entry that changed the shard map.
	Revision raft.Index

	Nodes      []Node                // ascending by ID; with those that were removed, up to nodesMax
	Groups     []Group               // ascending by ID; the config group is the first
	Shards     []shardmap.Assignment // the group that serves each shard, indexed by ShardID
	Configs    []Config              // ascending by Num, without gaps; the last is in force
	Operations []Operation           // that are pending, ascending by ID
	Moves      []Move                // that are under way or ended recently, ascending by ID
	Events     []Event               // ascending by ID, without gaps
	Decisions  []Decision            // the latest, ascending by ID, without gaps
	Doubts     []Doubt               // ascending by group
	Lost       Lost
	Users      []User // ascending by ID
	Access     Access
	Receipts   []Receipt // of the latest orders, ascending by number, without gaps
	// Failures has a record for each node that has ever reported a failure and is not removed, ascending by node.
	Failures []FailureRecord
	Checks   Checks
	// Comparisons has a record for each group whose replicas have been compared, ascending by group.
	Comparisons []Comparison
	// Journals has a record for each node that has reported a finding and is not removed, ascending by node.
	Journals []Journal

	LastNode      raft.NodeID // the highest ID ever given; likewise below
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
	// Drain: an operator is draining the node. Its State is NodeDraining while it is up.
	Drain bool
	// Since is when State was last changed, unix milliseconds.
	Since int64
}

// Registration is what a node reports about itself.
type Registration struct {
	RandomID   string // of its data directory, where it is stored before the first Register
	Name       string
	Zone       string
	Addr       string // gRPC, host:port
	GossipAddr string
	RespAddr   string
	HTTPAddr   string
	Version    string
}

// Group is a Raft group, as the config group knows it. The group's own log decides who
// votes.
type Group struct {
	ID raft.GroupID
	// Members are the replicas that exist, as far as known, and those that nodes
	// should create, ascending by replica.
	Members []shardmap.Member
	// Epoch of the latest membership that was reported; 1 until the first change.
	Epoch uint64
	// Preferred is the node that should lead; 0: any.
	Preferred raft.NodeID
	// LastReplica is the highest ReplicaID ever given in this group.
	LastReplica raft.ReplicaID
	// Initial: the group was created by Init, so its Birth gives it shards.
	Initial bool
	// Born: the group has carried out its Birth.
	Born bool
	// Leaving: an operator is removing the group. It is deleted when its shards are in
	// other groups.
	Leaving bool
}

// gone reports whether a replica became a member after its assignment was withdrawn, so
// that no node runs it.
func (g Group) gone(id raft.ReplicaID) bool {
	return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Replica == id && m.Gone })
}

// Config assigns shards to groups. A new one is made whenever the assignment changes.
type Config struct {
	Num     shardmap.ConfigNum
	Created int64 // unix milliseconds
	Reason  string
	Groups  []ConfigGroup  // ascending by ID
	Owners  []raft.GroupID // indexed by shard
	// Pinned are the shards that an operator has moved, ascending. The planner leaves
	// them in their group while it exists.
	Pinned []shardmap.ShardID
	// Expected is the load that a config should achieve, if it was made to balance
	// loads. Noted: the result is recorded.
	Expected Expectation
	Noted    bool
}

// owner returns the group that the config assigns a shard to; 0: none.
func (c *Config) owner(shard shardmap.ShardID) raft.GroupID {
	if len(c.Owners) == 0 {
		return 0
	}
	return c.Owners[shard]
}

// ConfigGroup is a group as a config names it.
type ConfigGroup struct {
	ID    raft.GroupID
	Nodes []raft.NodeID // ascending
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
	// Generation is that of the shard in the source group. The target serves the shard
	// in the next generation. If the target refuses its copy, the source serves the
	// shard again, in the one after that.
	Generation shardmap.Generation
	State      MoveState
	Reason     string
	Decision   DecisionID
	Started    int64 // unix milliseconds; likewise below
	Ended      int64 // 0: it has not
	// Begun: its turn has come, at Turn if that is known. Until then only the config
	// group knows the move.
	Begun bool
	Turn  int64 // unix milliseconds
	// Stalled: it has made no progress for StalledAfter. It then holds up only other
	// moves of its two groups.
	Stalled bool
	// Pinned: the shard was pinned to the source, and is so again if the move is cancelled.
	Pinned bool
	// Cancel: an operator wants it to end before the hand-off.
	Cancel bool
	// Forced is true if an operator has allowed the old copies to be deleted without a comparison.
	Forced bool
	// Pause is how long no group served the shard, microseconds; 0: not known.
	Pause int64
	Bytes int64 // of the copy; -1: not known
}

// MoveState is the progress of a move, as the config group has recorded it.
type MoveState byte

// The states of a move.
const (
	MoveOrdered   MoveState = iota // the source serves the shard
	MoveServed                     // the target serves it; the copies are being compared
	MoveDone                       // the copies are equal, and the source's is deleted
	MoveCancelled                  // before the hand-off
	MoveFailed                     // the target has refused its copy, and the source serves the shard again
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

// StalledAfter is how long a move may make no progress until it counts as stalled. It is
// stored in events, so it must not change.
const StalledAfter = time.Minute

// Event is a line of the event log, which says what was decided and why.
type Event struct {
	ID      EventID
	Time    int64 // unix milliseconds
	Kind    string
	Subject string
	Reason  string
	// Operation is the operation or move that it belongs to, and Decision the decision;
	// 0: none.
	Operation OperationID
	Decision  DecisionID
	User      string // who gave the order; "": it was none, or that is not known
}

// Doubt marks a group whose shards may not be those in the shard table.
type Doubt struct {
	Group raft.GroupID
	// Members: its members may have changed, too. Then no replica counts as removed.
	Members bool
	// Settled: its shards have been compared with the table. Only Missing and Remake
	// are left to be done.
	Settled bool
	// Told: it has reported its shards, but it is not settled, because it has copies of
	// shards that it handed off, and groups that may have them have not reported yet.
	Told    bool
	Missing []shardmap.ShardID // that it should have and does not, ascending
	Remake  []shardmap.ShardID // that an operator wants created again without keys, ascending
}

// Lost are the IDs that the lost part of the config group's log may have given out. They may
// be in use, so they are never given out again.
type Lost struct{ Nodes, Groups, Moves Span }

// Span is a range of IDs: those above After, up to and including Through.
type Span struct{ After, Through uint64 }

func (s Span) has(id uint64) bool { return id > s.After && id <= s.Through }
