package shardkv

import (
	"context"

	"google.golang.org/grpc"
)

// grpcServerStream is the base of the fake streams in tests. It has a context. Its other methods only
// satisfy the interface, and must not be called.
type grpcServerStream struct {
	grpc.ServerStream
	ctx context.Context
}

// Context returns the call's context.
func (s grpcServerStream) Context() context.Context { return s.ctx }
