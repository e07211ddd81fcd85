package shardkv

import (
	"context"
	"log/slog"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Options of a Server.
type Options struct {
	// The functions are called while requests are served, some from the host's callbacks. They
	// must not block or call the host. None may be nil, unless it says so.

	// ClusterID is the cluster's ID, "" before the node belongs to a cluster.
	ClusterID func() string
	// Self is the node's ID, 0 before the node is registered.
	Self func() raft.NodeID
	// Shards is the number of shards of the cluster, 0 before it is known.
	Shards func() int
	// Level is the feature level of the cluster, as the shard map has it. Groups that this node
	// leads are raised to it. nil: 1.
	Level func() uint32
	// Address is a node's gRPC address, "" if it is not known.
	Address func(raft.NodeID) string
	// HasQuorum reports whether this node gets answers from a majority of the group. It is called when a
	// request fails, and often by watches.
	HasQuorum func(raft.GroupID) bool
	// Pull asks the leader of a group, on whatever node it is, for its part of a move. It calls
	// done once, from any goroutine, with nil if there was no answer. If Pull is nil, the
	// groups of this node cannot take shards in.
	Pull func(q *flotillav1.PullRequest, done func(*flotillav1.PullResponse))
	// Compare is multiraft.Host.CompareRange, so it does block. If it is nil, moves trust the leader's replica.
	Compare func(context.Context, raft.GroupID, statestore.KeyRange) (multiraft.Comparison, error)
	// Go starts a task that may block. Only a Manual server with Compare needs it.
	Go func(task func())
	// Send lets the node's client carry out a request, on whatever node. It calls done once, from any
	// goroutine. If Send is nil, transactions on several shards are refused.
	Send func(q *flotillav1.Request, done func(*flotillav1.Response, error))
	// Owner is the group that serves a shard, as the shard map has it, 0 if not known. It is only for
	// messages and reports. nil: never known.
	Owner func(shardmap.ShardID) raft.GroupID
	// MovePaused is called with the time that requests for a shard waited while it moved here. It may be
	// nil.
	MovePaused func(time.Duration)
	// Publish delivers what Redis commands have published, after they were committed, in the order of the
	// calls. It must not block. It calls done from any goroutine when the messages were delivered, with the
	// number of receivers of each. nil: the messages are dropped.
	Publish func(messages []keyspace.Message, done func(receivers []int))
	// Receivers counts the subscribers that would get messages now. It must not block. It calls done from any
	// goroutine. nil: nobody is subscribed.
	Receivers func(messages []keyspace.Message, done func(receivers []int))
	// Scripts has the scripts of Redis clients that the node knows; nil: those that this server has run.
	Scripts *script.Cache
	// Users has the rights of those for whom Redis commands run; nil: there is only the user default.
	Users *access.Users
	// Gate shares the memory and the processors of the node between clients. Nil admits everything. A Manual server
	// must have none.
	Gate *admit.Gate
	// Cores decides how many goroutines answer reads. Zero means GOMAXPROCS.
	Cores int
	// WriteRate is statestore.Store.WriteRate. If it or Gate is nil, writes are not slowed down.
	WriteRate func() int64
	Logger    *slog.Logger
	// Random returns random numbers. It may be called concurrently. If it is nil, they are those of math/rand.
	Random func() uint64
	// Manual servers have no goroutines. The caller drives them with RunOnce.
	Manual bool
	Limits Limits
}

// Limits of what is done at once. 0 means the usual limit. Simulations set them lower, because
// their shards are too small to reach the usual ones.
type Limits struct {
	PageBytes     int // size of a page that the target of a move asks for
	ComparedPages int // pages that are compared before the progress is committed
	// Limits of the sessions that a group remembers, and the age before which none ends early.
	// All replicas of a group must have the same.
	Sessions     int
	SessionYoung time.Duration
	AnswerBytes  int // of all recorded answers together
	// SessionsOver is how long a group's clock must have said that sessions are over before its
	// leader ends them.
	SessionsOver time.Duration
	PieceBytes   int // a larger command enters the log in pieces of this size
}
