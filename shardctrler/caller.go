package shardctrler

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// An address does not identify a node, because a node of another cluster may have taken it over. That cluster uses the
// same group IDs, so it could report the replicas of this cluster as removed. Every call between controllers therefore
// carries the cluster ID.

// clusterKey is the header with the cluster ID.
const clusterKey = "flotilla-cluster"

// clusterConn adds the cluster ID to each call.
type clusterConn struct {
	grpc.ClientConnInterface
	cluster string
}

// Invoke implements grpc.ClientConnInterface.
func (c clusterConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	return c.ClientConnInterface.Invoke(metadata.AppendToOutgoingContext(ctx, clusterKey, c.cluster), method, args, reply, opts...)
}

// NewStream implements grpc.ClientConnInterface.
func (c clusterConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	return c.ClientConnInterface.NewStream(metadata.AppendToOutgoingContext(ctx, clusterKey, c.cluster), desc, method, opts...)
}

// dial connects to the controller at an address. Nodes of other clusters will refuse
// the calls.
func (c *Controller) dial(addr string) (grpc.ClientConnInterface, error) {
	conn, err := c.options.Dial(addr)
	if id := c.identity(); err == nil && id.ClusterID != "" {
		conn = clusterConn{conn, id.ClusterID}
	}
	return conn, err
}

// ServerOptions returns the options for the gRPC server with the Cluster service. They
// refuse calls that are meant for another cluster.
func (c *Controller) ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ChainUnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
			if err := c.checkCaller(ctx); err != nil {
				return nil, err
			}
			return handler(ctx, req)
		}),
		grpc.ChainStreamInterceptor(func(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
			if err := c.checkCaller(stream.Context()); err != nil {
				return err
			}
			return handler(srv, stream)
		}),
	}
}

// checkCaller refuses a call that is meant for another cluster. The code Unavailable makes the caller try another node.
func (c *Controller) checkCaller(ctx context.Context) error {
	target := metadata.ValueFromIncomingContext(ctx, clusterKey)
	if ownCluster := c.identity().ClusterID; len(target) > 0 && target[0] != ownCluster {
		return status.Error(codes.Unavailable, fmt.Sprintf("the call is for a node of cluster %.64q, and this node belongs to %q", target[0], ownCluster))
	}
	return nil
}
