package assignments

import (
	"context"
	"log/slog"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/transport"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Options connects a Follower with the rest of the node.
type Options struct {
	// Identity returns the node's identity, or false if the node is not registered yet.
	Identity func() (shardctrler.Identity, bool)
	// Addr is the address at which others reach the node's gRPC port.
	Addr       string
	Controller Controller
	Transport  Transport
	// Members returns the members of gossip that a map lists.
	Members func(*shardmap.Map) []gossip.Member

	// Host returns nil before the node has an identity.
	Host func() *multiraft.Host
	// Spec returns what the host needs to run a replica.
	Spec func(key raft.ReplicaKey, first raft.Membership, preferred raft.NodeID) multiraft.ReplicaSpec
	// OnRemoved is called when the host has deleted a replica.
	OnRemoved func(raft.ReplicaKey)
	// HasLostVotes reports whether the log has lost entries and votes.
	HasLostVotes func() bool

	// ApplySettings is called with each map, before anything else is done with it. After an error, the map is retried later.
	ApplySettings func(*shardmap.Map) error
	// Go runs work in a goroutine. When the node stops, it cancels the context and waits for the goroutine.
	Go func(work func(context.Context))
	// Fail ends the node.
	Fail   func(error)
	Logger *slog.Logger
}

// Controller is the part of shardctrler.Controller that has the map, and that can ask the config group.
type Controller interface {
	Maps() *shardctrler.MapSource
	GetMap(context.Context, *flotillav1.GetMapRequest) (*flotillav1.ShardMap, error)
	ReplicaState(context.Context, *flotillav1.ReplicaStateRequest) (*flotillav1.ReplicaStateResponse, error)
	RegisterAgain(context.Context) (known bool, err error)
}

// Transport is the part of transport.Transport that holds the addresses of the other nodes.
type Transport interface {
	Peers() []transport.PeerStatus
	SetAddr(node raft.NodeID, addr string) error
	RemovePeer(raft.NodeID)
	Alive(raft.NodeID) bool
	Clocks() []int64
}
