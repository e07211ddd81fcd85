package shardctrler

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Home is what a node does when it gets its identity. Both calls must be repeatable, so
// that they can be completed after a crash. The host that they return is running.
type Home interface {
	// Found makes the node the first of a new cluster. It creates replica 1 of the config
	// group with this node as the only member, then stores the identity, both durably and
	// in this order. Then it opens the host and starts the replica.
	Found(ctx context.Context, id Identity) (Host, error)
	// Adopt stores the identity durably and opens the host.
	Adopt(ctx context.Context, id Identity) (Host, error)
}

// Host runs this node's replicas. OverMultiraft makes one.
type Host interface {
	ConfigLog
	Groups
}

// ConfigLog is the log of the config group as seen from this node.
type ConfigLog interface {
	// Propose commits a command and returns its answer. If the error is a
	// *NotLeaderError or ErrNoReplica, the command had no effect. After any other error
	// it may have taken effect, or may still do so.
	Propose(ctx context.Context, command []byte) (any, error)
	// Barrier waits until this node's replica has applied everything that was committed
	// before the call.
	Barrier(ctx context.Context) error
}

// Groups are the replicas on this node.
type Groups interface {
	// Leader returns the leader of a group as far as this node knows, without waiting.
	Leader(raft.GroupID) (leader raft.Member, term raft.Term, known bool)
	Status(raft.GroupID) (GroupStatus, bool)
	Statuses() []GroupStatus
	// Transfer asks the local leader to hand over leadership. It returns when that has
	// begun.
	Transfer(group raft.GroupID, to raft.ReplicaID) error
	// ChangeMembership proposes a membership to the local leader, which refuses it unless
	// the group is in that epoch. done is called once, from any goroutine, perhaps before
	// the change is complete.
	ChangeMembership(group raft.GroupID, epoch uint64, voters, learners []raft.Member, done func(error))
	// Recover makes the replica here the only one of its group: see
	// raft.Raft.Recover.
	Recover(key raft.ReplicaKey, epoch uint64, floor raft.ReplicaID) error
}

// changing reports whether a membership change is in its joint phase or not committed yet.
func (st *GroupStatus) changing() bool { return st.Unsettled || len(st.Membership.Outgoing) > 0 }

// GroupStatus is a group as its replica on this node knows it.
type GroupStatus struct {
	Group      raft.GroupID
	Self       raft.ReplicaID
	IsLeader   bool
	Leader     raft.Member // zero: not known
	Term       raft.Term
	Membership raft.Membership
	// Unsettled: the membership is not committed and may be undone.
	Unsettled bool
	// CaughtUp: this replica has applied everything that it knows to be committed.
	CaughtUp bool
	// The log of this replica.
	Last, Commit, Applied raft.Index
	LastTerm              raft.Term
	Suspect               bool // its log was cut
	// Lag is how many entries each member lags. Only the leader knows it.
	Lag map[raft.ReplicaID]int64
	// UnderWay is how many of these entries were sent already. Members without any may be missing.
	UnderWay map[raft.ReplicaID]int64
	// Cut are the members whose logs have lost entries and that do not count yet. Only the leader knows them.
	Cut []raft.ReplicaID
	// Damaged are the members with unreadable data. A follower only knows that of itself.
	Damaged []raft.ReplicaID
	// Halted is true if this replica applies nothing until it is repaired. It then does not count as a leader.
	Halted bool
	// Different is true if this replica has halted because a majority had other data.
	Different bool
}

// GroupChanges may be implemented by a Host, so that a report of what has changed costs little if
// little has.
type GroupChanges interface {
	// Changes returns the groups that may have changed since the last call, or all groups. It has one
	// caller at a time. It returns false if the caller has to ask for all groups.
	Changes(all bool) (Changes, bool)
}

// Changes are the groups that may have changed.
type Changes struct {
	Led      []GroupStatus  // led by this node
	Others   []raft.GroupID // not led by it; perhaps it has no replica of them any more
	Replicas int            // all that are on this node
}

// NotLeaderError says that the replica on this node does not lead its group.
type NotLeaderError struct {
	Group  raft.GroupID
	Leader raft.NodeID // 0: not known
}

func (e *NotLeaderError) Error() string {
	if e.Leader == 0 {
		return fmt.Sprintf("this node does not know a leader of group %d", e.Group)
	}
	return fmt.Sprintf("node %d leads group %d", e.Leader, e.Group)
}

// Shards is what the controller needs from the groups on this node. Package shardkv
// implements it.
type Shards interface {
	// Birth gives a group, which this node leads, its first shards. It has no effect if
	// the group has had them. done is called once, from any goroutine.
	Birth(group raft.GroupID, shards []shardmap.ShardID, generation shardmap.Generation, done func(error))
	// Born reports whether this node knows that the group has had its first shards.
	Born(group raft.GroupID) bool
	// Import moves a shard into a group, which this node leads, or cancels that, and
	// reports the progress of the move with that number. done is called once, from any
	// goroutine.
	Import(group raft.GroupID, number uint64, order *flotillav1.ImportShard, done func(*flotillav1.MoveReport, error))
	// Settle makes a group, which this node leads, delete its copies of shards that other
	// groups serve in a later generation, and reports which are left. done is called
	// once, from any goroutine.
	Settle(group raft.GroupID, number uint64, order *flotillav1.Settle, done func([]*flotillav1.ShardStatus, error))
	// MoveReports reports the progress of the moves into a group.
	MoveReports(group raft.GroupID) []*flotillav1.MoveReport
	// Load returns the load of a group that this node leads in a term; nil: not known, or
	// none. keys: include the keys with the most requests.
	Load(group raft.GroupID, term raft.Term, keys bool) *flotillav1.GroupLoad
	// ShardStatuses lists the shards of a group with estimates of their size.
	ShardStatuses(group raft.GroupID) []*flotillav1.ShardStatus
}

// BackupTimes may be implemented by the value in Options.Shards.
type BackupTimes interface {
	// BackedUp returns when the last complete backup of a group was made, in unix ms; 0 if there is none.
	BackedUp(group raft.GroupID) int64
}

// closures may be implemented by the value in Options.Shards.
type closures interface {
	// Closure says why a group is closed; nil if it is open.
	Closure(group raft.GroupID) *flotillav1.Closure
}

// followerMeters may be implemented by the value in Options.Shards.
type followerMeters interface {
	// FollowerLoads returns the reads of the groups that this node does not lead.
	FollowerLoads(keys bool) []*flotillav1.GroupLoad
}

// GroupSizes may be implemented by the value in Options.Shards. Without it, the planner takes all shards for equal.
type GroupSizes interface {
	// Size estimates what this node's replica of a group takes on the disk; nil: not known. The result is not modified.
	Size(group raft.GroupID) *flotillav1.GroupSize
}

// GroupLevels may be implemented by the value in Options.Shards.
type GroupLevels interface {
	// GroupLevel returns the feature level of a group's log, as this node's replica has applied it;
	// 0: not known.
	GroupLevel(group raft.GroupID) uint32
}

// TxnWaits may be implemented by the value in Options.Shards.
type TxnWaits interface {
	// TxnWaits reports the transactions that wait in a group, which this node leads, for other
	// groups.
	TxnWaits(group raft.GroupID) []*flotillav1.TxnWait
}

// Peers are the nodes that gossip or flags name. They are only suggestions.
type Peers interface{ Peers() []Peer }

// Peer is what is known of such a node.
type Peer struct {
	Addr      string      // gRPC
	ClusterID string      // "": it has not joined one
	Node      raft.NodeID // 0: it has no id yet
}

// Dialer returns the connection to the Cluster service at an address. It reuses
// connections and does not block.
type Dialer func(addr string) (grpc.ClientConnInterface, error)
