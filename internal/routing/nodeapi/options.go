package nodeapi

import (
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/flotilla-kv/flotilla/raft"
)

// Options are the additional options of a client that runs inside a node. Such a client sends most linearizable reads to
// its own node, if that has a replica. The node responds with NOT_LEADER if the leader should serve a read instead.
type Options struct {
	// Self returns the node's ID, or 0 if it is not known yet. It must not block.
	Self func() raft.NodeID
	// OwnerGone reports whether the connection that Request.Owner names has closed. It may be nil.
	OwnerGone func(owner uint64) bool
	// ShareMoment raises the hybrid logical clock that the node's clients share, and returns its value. It may be nil.
	ShareMoment func(moment int64) int64
	// WatchOptions returns the settings for one new gRPC connection that carries watches. If it is nil, the client cannot
	// watch.
	WatchOptions func() (credentials.TransportCredentials, []grpc.DialOption)
}

// OptionsField is embedded in client.Options.
type OptionsField struct{ options Options }

func (f *OptionsField) nodeOptions() *Options { return &f.options }

// ClientOptions is a *client.Options.
type ClientOptions interface{ nodeOptions() *Options }

// SetOptions makes the client that is created with clientOptions run inside a node.
func SetOptions(clientOptions ClientOptions, o Options) { *clientOptions.nodeOptions() = o }

// OptionsOf returns what SetOptions has set. Its fields are nil for the client of an application.
func OptionsOf(clientOptions ClientOptions) *Options { return clientOptions.nodeOptions() }
