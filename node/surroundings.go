package node

import (
	"context"
	"net"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
)

// surroundings are what a node takes from the operating system. A nil field stands for the
// real thing. Options sets some, and the binary of tests/chaos others.
type surroundings struct {
	fs    vfs.FS
	clock func() time.Time
	dial  func(ctx context.Context, addr string) (net.Conn, error)
	// leaseReads lets leaders serve reads under a lease.
	leaseReads bool
}

// with returns the surroundings with what the options replace.
func (s surroundings) with(o Options) surroundings {
	if o.Clock != nil {
		s.clock = o.Clock
	}
	if o.Network != nil {
		s.dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return o.Network.DialContext(ctx, "tcp", addr)
		}
	}
	return s
}

// disk is the file system for data. Only the owner can read new files on it.
func (s surroundings) disk() vfs.FS {
	if s.fs == nil {
		return disk.Private(vfs.Default)
	}
	return disk.Private(s.fs)
}

// connect opens a TCP connection.
func (s surroundings) connect(ctx context.Context, addr string) (net.Conn, error) {
	if s.dial != nil {
		return s.dial(ctx, addr)
	}
	var dialer net.Dialer
	return dialer.DialContext(ctx, "tcp", addr)
}

// dialOptions are those of the connections that gRPC would dial itself.
func (s surroundings) dialOptions() []grpc.DialOption {
	options := wire.NodeDialOptions()
	if s.dial != nil {
		options = append(options, grpc.WithContextDialer(s.dial))
	}
	return options
}
