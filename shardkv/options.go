package shardkv

import (
	"context"
	"log/slog"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearlog"
	"github.com/flotilla-kv/flotilla/internal/keys/cursors"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Options configures a Server.
type Options struct {
	// The functions below are called while requests are served, some from the host's callbacks. Except for Compare,
	// they must not block or call the host. Each must be set, unless its comment allows nil.

	// ClusterID is the cluster's ID, "" before the node belongs to a cluster.
	ClusterID func() string
	// Self is the node's ID, 0 before the node is registered.
	Self func() raft.NodeID
	// Shards is the number of shards of the cluster, 0 before it is known.
	Shards func() int
	// Hash is the cluster's hash. It is called only after Shards has returned a number. If it is nil, the hash is
	// shardmap.XXHash.
	Hash func() shardmap.Hash
	// Level is the feature level of the cluster, as the shard map has it. Groups that this
	// node leads are raised to it. If it is nil, the level is protocol.Serving.
	Level func() uint32
	// Address is a node's gRPC address, "" if it is not known.
	Address func(raft.NodeID) string
	// HasQuorum reports whether this node gets responses from a majority of the group. It is
	// called when a request fails, and often by watches.
	HasQuorum func(raft.GroupID) bool
	// Pull sends a request of a move to the leader of the source group, on any node. It
	// calls done once, from any goroutine, with nil if there was no response. If Pull is
	// nil, the groups of this node cannot import shards. With a Pacer, done may block.
	Pull func(q *flotillav1.PullRequest, done func(*flotillav1.PullResponse))
	// Compare compares a range of keys among the replicas of a group, like multiraft.Host.CompareRange. Unlike
	// the other functions, it blocks. If it is nil, moves trust the leader's replica.
	Compare func(context.Context, raft.GroupID, statestore.KeyRange) (multiraft.Comparison, error)
	// AskVoters sends a request to each voter of the request's group, which has a replica on this node. It sets the field
	// Replica for each. It calls done once, from any goroutine, with an element for each voter, which is nil if there was
	// no response within about a second. If it is nil, moves use only Compare.
	AskVoters func(q *flotillav1.PullRequest, done func([]*flotillav1.PullResponse))
	// Go starts a task that may block or take long, in place of a go statement. Only a Manual server uses it, and needs it
	// if it has Compare.
	Go func(task func())
	// Send lets the node's client carry out a request, on any node. It calls done once, from
	// any goroutine. If Send is nil, transactions on several shards are refused.
	Send func(q *flotillav1.Request, done func(*flotillav1.Response, error))
	// ReadTogether has the node's client call the function read, until all its requests have seen one snapshot; see
	// nodeapi.Lane.ReadTogether. It blocks, so a Manual server must have none. If it is nil, Redis commands in scripts and
	// transactions list each shard at another time.
	ReadTogether func(timeout time.Duration, scope snapshot.Scope, read func(*snapshot.Snapshot) error) error
	// Forward carries out a request that names no group, with the rights of a node; see nodeapi.Forward. Unlike
	// the other functions, it blocks. If it is nil, such requests are refused. A Manual server must have none.
	Forward func(context.Context, *flotillav1.Request) *flotillav1.Response
	// ShardArrived is called at the leader of a move's target group when that begins to serve the shard. It must not
	// block, and may be nil.
	ShardArrived func(shardmap.ShardID, shardmap.Assignment)
	// Owner returns the group that serves a shard according to the shard map, or 0 if that
	// is not known. The server uses it to choose the group that runs a program with keys of
	// several groups, to find the groups of those keys, and in messages and reports. If it is
	// nil, the owner is never known.
	Owner func(shardmap.ShardID) raft.GroupID
	// MovePaused is called with the time that requests for a shard waited while it moved here. It may be
	// nil.
	MovePaused func(time.Duration)
	// Publish delivers what Redis commands have published, after they were committed, in the
	// order of the calls. It must not block. It calls done from any goroutine when the
	// messages were delivered, with the number of receivers of each. If it is nil, the
	// messages are dropped. To keep the order, it must drop a message with LateBy set if a
	// newer one has overtaken it.
	Publish func(messages []keyspace.Message, done func(receivers []int))
	// Receivers counts the subscribers that would get messages now. It must not block. It
	// calls done from any goroutine. If it is nil, nobody is subscribed.
	Receivers func(messages []keyspace.Message, done func(receivers []int))
	// Scripts caches the scripts of Redis clients for the whole node. If it is nil, the
	// server has its own cache.
	Scripts *script.Cache
	// Cursors holds the cursors of SCAN for the whole node. If it is zero, the server has its own, which neither the
	// Redis port nor other nodes know.
	Cursors *cursors.Table
	// Users holds the rights of the users on whose behalf Redis commands run. If it is nil,
	// only the user "default" exists.
	Users *access.Users
	// Clears records the clears of clients. If it is zero, they are not recorded.
	Clears clearlog.Handle
	// Gate shares the memory and the processors of the node between clients. Nil admits everything. A Manual server
	// must have none.
	Gate *admit.Gate
	// Pacer holds the node's budget for background work. If it is nil, such work never pauses. A Manual server must have
	// none.
	Pacer *pace.Pacer
	// Machine describes the processors. If it is nil, long scans do not yield to other requests.
	Machine func() pace.Machine
	// LacksDiskSpace reports whether the disk is nearly full, or the old files that snapshots and views keep take too much of
	// it. Backups and scans of moving shards keep such files until they end, so they then no longer pause. It may be nil.
	LacksDiskSpace func() bool
	// ViewsLackDisk reports whether those old files may soon make the node refuse writes. It then drops the oldest view of
	// a client. It may be nil.
	ViewsLackDisk func() bool
	// OtherNodes returns the other nodes that have a replica of a group. It must be set if Pacer is.
	OtherNodes func(raft.GroupID) []raft.NodeID
	// Cores decides how many goroutines answer reads. Zero means GOMAXPROCS.
	Cores int
	// WriteRate returns how many bytes a second the state store can take, or 0 for no limit. If it or Gate is
	// nil, writes are not slowed down.
	WriteRate func() int64
	// FullDisks names the nodes of a group that have no disk space for new data, or returns "". Moves into such a group
	// pause. It must not block, and may be nil.
	FullDisks func(raft.GroupID) string
	// IsMoveHeld reports whether the move with the given ID must wait. The move then copies nothing, unless it is
	// catching up or handing off. It must not block, and may be nil.
	IsMoveHeld func(move uint64) bool
	Logger     *slog.Logger
	// Random returns random numbers. It may be called concurrently. If it is nil, they are those of math/rand.
	Random func() uint64
	// Manual is true for a server that has no goroutines. The caller drives it with RunOnce.
	Manual bool
	// ReadHooks is nil, except in a Manual server.
	ReadHooks *ReadHooks
	Limits    Limits
}

// ReadHooks lets a simulation observe and delay the reads that arrive through Submit. Both functions must be set.
type ReadHooks struct {
	// OnOutcome gets the name of each attempt's outcome.
	OnOutcome func(name string)
	// Detach takes over a read that would get a goroutine of its own. It may call resume once, at any time.
	Detach func(request uint64, group raft.GroupID, shard shardmap.ShardID, resume func())
}

// Limits bounds the work that is done at once. Zero selects the default. Simulations set
// lower limits, because their shards are too small to reach the defaults.
type Limits struct {
	// PageBytes is the size of the parts (pages) of a shard's data that the target of a move asks for.
	PageBytes int
	// ComparedPages is how many pages the target of a move compares with the source before it commits its progress.
	ComparedPages int
	// Sessions limits the sessions that a group remembers. At that limit it ends sessions before they expire,
	// but never one that is younger than the duration SessionYoung. All replicas of a group must have the same values.
	Sessions     int
	SessionYoung time.Duration
	// AnswerBytes limits the total size of the responses that a group records in order to answer repeated writes.
	AnswerBytes int
	// SessionsOver is how long sessions must have been expired ("over") by the group's clock before
	// its leader ends them.
	SessionsOver time.Duration
	// A command larger than PieceBytes enters the log in pieces of that size.
	PieceBytes int
	// NameCacheBytes is the memory for the names of scanned ranges. The default is a share of the Gate's budget.
	// NameLoadBytes is how much of each shard the smallest load of such names reads.
	NameCacheBytes, NameLoadBytes int
}

// sharding returns how keys are assigned to shards. It is zero before that is known.
func (o *Options) sharding() shardmap.Sharding {
	s := shardmap.Sharding{Shards: o.Shards()}
	if s.Shards > 0 && o.Hash != nil {
		s.Hash = o.Hash()
	}
	return s
}

func (o *Options) viewsLackDisk() bool { return o.ViewsLackDisk != nil && o.ViewsLackDisk() }

func (o *Options) lacksDiskSpace() bool { return o.LacksDiskSpace != nil && o.LacksDiskSpace() }
