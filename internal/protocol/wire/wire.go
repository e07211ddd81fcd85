// Package wire holds what both ends of Flotilla's gRPC connections share: settings, the codec, and facts
// about the operations of requests.
package wire

import (
	"context"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// Flow-control windows. They are fixed, because gRPC would otherwise measure them with a ping
// and a window update for nearly every message, which costs system calls on both sides. 8 MiB
// for a stream allow 600 Mbit/s over a connection with a round-trip time of 100 ms.
const (
	StreamWindowBytes = 8 << 20
	connWindowBytes   = 16 << 20
	// nodeWindowBytes differs from the window of clients only to identify nodes; see Dialer.
	nodeWindowBytes = StreamWindowBytes + 1
)

// NodeAgent is the user agent of connections between nodes.
const NodeAgent = "flotilla-node"

// IsFromNode reports whether a call says that it comes from a node.
func IsFromNode(ctx context.Context) bool {
	agent := metadata.ValueFromIncomingContext(ctx, "user-agent")
	return len(agent) == 1 && strings.HasPrefix(agent[0], NodeAgent)
}

// The keys of the gRPC metadata with which a call logs in.
const (
	LoginUser     = "flotilla-login-user-bin"
	LoginPassword = "flotilla-login-password-bin"
)

// DeniedPrefix is the prefix of error messages about missing permissions.
const DeniedPrefix = "NOPERM "

// DialOptions are the options for clients. Connections ignore HTTPS_PROXY, because such a proxy
// leads to the internet and cannot reach the cluster.
func DialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithNoProxy(),
		grpc.WithStaticStreamWindowSize(StreamWindowBytes),
		grpc.WithStaticConnWindowSize(connWindowBytes),
		grpc.WithDefaultCallOptions(grpc.ForceCodecV2(NewCodec())),
	}
}

// NodeDialOptions identify a connection as that of a node. They must follow DialOptions.
func NodeDialOptions() []grpc.DialOption {
	return []grpc.DialOption{grpc.WithUserAgent(NodeAgent), grpc.WithStaticStreamWindowSize(nodeWindowBytes)}
}

// ServerOptions are the options for servers.
func ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.StaticStreamWindowSize(StreamWindowBytes),
		grpc.StaticConnWindowSize(connWindowBytes),
		grpc.ForceServerCodecV2(NewServerCodec(PartsBytesMax)),
	}
}
