package shardctrler

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Home is the node as its controller sees it. Found and Adopt must be idempotent, so that they can be repeated after a
// crash. The host that they return is running.
type Home interface {
	// Found founds a cluster: it makes the node the first of a new cluster. It creates replica 1 of the config
	// group with this node as the only member, then stores the identity, both durably and
	// in this order. Then it opens the host and starts the replica.
	Found(ctx context.Context, id Identity) (Host, error)
	// Adopt is for a node that has joined a cluster. It stores the identity durably and opens the host.
	Adopt(ctx context.Context, id Identity) (Host, error)
	// Readiness reports whether the node serves everything it should, and what it waits for.
	Readiness() (ready bool, waitingFor []*flotillav1.Wait)
	// Links returns the round trips to other nodes, and the node's traffic.
	Links() *flotillav1.Links
	// SetCampaignsLast sets whether the node lets faster nodes win elections.
	SetCampaignsLast(bool)
}

// Host runs this node's replicas. The function OverMultiraft returns an implementation.
type Host interface {
	ConfigLog
	Groups
	// Changes returns the groups that may have changed since the last call, or every group if its argument is true. It
	// makes a node report cheap when few groups have changed, and must not be called concurrently. If it returns false,
	// changes may have been lost, and the caller must ask for all groups.
	Changes(all bool) (Changes, bool)
	// Snapshots reports the progress of the snapshots that this node sends or receives.
	Snapshots() []*flotillav1.SnapshotProgress
}

// ConfigLog is the log of the config group as seen from this node.
type ConfigLog interface {
	// Propose commits a command and returns its result. If the error is a *notLeaderError or errNoReplica, the
	// command had no effect. After any other error it may have taken effect, or may still do so.
	Propose(ctx context.Context, command []byte) (any, error)
	// Barrier waits until this node's replica has applied everything that was committed
	// before the call.
	Barrier(ctx context.Context) error
	// Clock returns the time that a new entry would get, in Unix milliseconds. That time is derived from the clocks of
	// several members, so a single wrong clock does not change it. It is 0 while too few of those clocks are known.
	Clock() int64
}

// Groups gives access to the replicas on this node.
type Groups interface {
	// Leader returns the leader of a group as far as this node knows, without waiting.
	Leader(raft.GroupID) (leader raft.Member, term raft.Term, known bool)
	Status(raft.GroupID) (GroupStatus, bool)
	Statuses() []GroupStatus
	// Transfer asks the local leader to hand over leadership. It returns when that has
	// begun.
	Transfer(group raft.GroupID, to raft.ReplicaID) error
	// ChangeMembership proposes a membership to the local leader, which refuses it unless
	// the group is in that epoch. The function done is called once, from any goroutine, perhaps before
	// the change is complete.
	ChangeMembership(group raft.GroupID, epoch uint64, voters, learners []raft.Member, done func(error))
	// Recover makes the local replica the only member of its group; see raft.Raft.Recover.
	Recover(key raft.ReplicaKey, epoch uint64, floor raft.ReplicaID) error
}

// isChanging reports whether a membership change is in its joint phase or not committed yet.
func (st *GroupStatus) isChanging() bool { return st.Unsettled || len(st.Membership.Outgoing) > 0 }

// GroupStatus is a group as its replica on this node knows it.
type GroupStatus struct {
	Group    raft.GroupID
	Self     raft.ReplicaID
	IsLeader bool
	// Leader is zero if the leader is unknown.
	Leader     raft.Member
	Term       raft.Term
	Membership raft.Membership
	// Unsettled is true if the membership is not committed yet and may be undone.
	Unsettled bool
	// CaughtUp is true if this replica has applied everything that it knows to be committed.
	CaughtUp bool
	// The fields Last, Commit and Applied are this replica's last, committed and applied index. LastTerm is the term of
	// its last entry.
	Last, Commit, Applied raft.Index
	LastTerm              raft.Term
	// Suspect is true if this replica's log has lost entries.
	Suspect bool
	// Lag is how many entries each member lags. Only the leader knows it.
	Lag map[raft.ReplicaID]int64
	// UnderWay is how many of those entries are in flight to each member. Members with none may be omitted.
	UnderWay map[raft.ReplicaID]int64
	// The field Cut lists the members whose logs were cut short. They have lost log entries and do not count toward a
	// quorum yet. Only the leader knows them.
	Cut []raft.ReplicaID
	// Damaged lists the members with unreadable data. A follower can list only itself.
	Damaged []raft.ReplicaID
	// Halted is true if this replica applies nothing until it is repaired. It then does not count as a leader.
	Halted bool
	// Different is true if this replica has halted because its data differs from that of a majority.
	Different bool
}

// Changes are the groups that may have changed.
type Changes struct {
	// Led are the groups that this node leads.
	Led []GroupStatus
	// Others are the groups that this node does not lead. It may no longer have replicas of them.
	Others []raft.GroupID
	// Replicas is the total number of replicas on this node.
	Replicas int
}

// notLeaderError says that the replica on this node does not lead its group.
type notLeaderError struct {
	Group raft.GroupID
	// Leader is 0 if the leader is unknown.
	Leader raft.NodeID
}

func (e *notLeaderError) Error() string {
	if e.Leader == 0 {
		return fmt.Sprintf("this node does not know a leader of group %d", e.Group)
	}
	return fmt.Sprintf("node %d leads group %d", e.Leader, e.Group)
}

// Shards is what the controller needs from the data groups on this node. Package shardkv implements it.
type Shards interface {
	ShardReporter
	// Birth gives a group, which this node leads, its first shards. It has no effect if
	// the group has already received them. The function done is called once, from any goroutine.
	Birth(group raft.GroupID, shards []shardmap.ShardID, generation shardmap.Generation, done func(error))
	// Import starts or cancels the move of a shard into a group that this node leads. The argument number
	// identifies the move. The function done receives its progress, and is called once, from any goroutine.
	Import(group raft.GroupID, number uint64, order *flotillav1.ImportShard, done func(*flotillav1.MoveReport, error))
	// Settle makes a group that this node leads delete its copies of the shards that other groups serve in a later
	// generation. The function done receives the remaining shards, and is called once, from any goroutine.
	Settle(group raft.GroupID, number uint64, order *flotillav1.Settle, done func([]*flotillav1.ShardStatus, error))
}

// ShardReporter describes the data groups on this node, for the node's reports.
type ShardReporter interface {
	// Born reports whether this node knows that the group has received its first shards.
	Born(group raft.GroupID) bool
	// GroupLevel returns the feature level that this node's replica of a group has applied, or 0 if it is unknown.
	GroupLevel(group raft.GroupID) uint32
	// Closure returns why a group is closed to clients, such as for a restore, or nil if it is open.
	Closure(group raft.GroupID) *flotillav1.Closure
	// BackedUp returns when the last complete backup of a group was made, in Unix milliseconds, or 0 if there is none.
	BackedUp(group raft.GroupID) int64
	// Size estimates the disk usage of this node's replica of a group. It returns nil if that is unknown. The
	// result is never modified.
	Size(group raft.GroupID) *flotillav1.GroupSize
	// ShardStatuses lists the shards of a group with estimates of their size.
	ShardStatuses(group raft.GroupID) []*flotillav1.ShardStatus
	// CountKeys returns the numbers of keys in groups that this node leads. They may be estimates.
	CountKeys(groups []raft.GroupID) []*flotillav1.GroupKeys
	// MoveReports reports the progress of the moves into a group.
	MoveReports(group raft.GroupID) []*flotillav1.MoveReport
	// TxnWaits returns the transactions that are waiting for other groups in a group that this node leads.
	TxnWaits(group raft.GroupID) []*flotillav1.TxnWait
	// Load returns the load of a group that this node leads in the given term, or nil if the load is zero or
	// unknown. If the argument keys is true, the result includes the keys with the most requests.
	Load(group raft.GroupID, term raft.Term, keys bool) *flotillav1.GroupLoad
	// FollowerLoads is like Load, for the reads that this node serves for groups that it does not lead.
	FollowerLoads(keys bool) []*flotillav1.GroupLoad
}

// Peers lists the nodes known from gossip or flags. The list is only a hint.
type Peers interface{ Peers() []Peer }

// Peer describes a node known from gossip or flags.
type Peer struct {
	// Addr is the node's gRPC address.
	Addr string
	// ClusterID is empty if the node has not joined a cluster.
	ClusterID string
	// Node is 0 if the node has no ID yet.
	Node raft.NodeID
}

// Dialer returns the connection to the Cluster service at an address. It reuses
// connections and does not block.
type Dialer func(addr string) (grpc.ClientConnInterface, error)
