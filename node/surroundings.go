package node

import (
	"context"
	"net"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// environment holds the services that a node takes from the operating system. A nil field
// means the real one. Options replaces some of them, and the binary of tests/chaos replaces
// others.
type environment struct {
	fs    vfs.FS
	clock func() time.Time
	dial  func(ctx context.Context, addr string) (net.Conn, error)
}

// withOptions returns the environment with the replacements from the options.
func (s environment) withOptions(o Options) environment {
	// A simulated machine has its own disk, as well as its own network.
	if machine, ok := o.Network.(interface{ Disk() vfs.FS }); ok {
		s.fs = machine.Disk()
	}
	if o.fs != nil {
		s.fs = o.fs
	}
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

// disk returns the file system for data. Only the owner can read new files on it.
func (s environment) disk() vfs.FS {
	if s.fs == nil {
		return disk.Private(vfs.Default)
	}
	return disk.Private(s.fs)
}

// connect opens a TCP connection.
func (s environment) connect(ctx context.Context, addr string) (net.Conn, error) {
	if s.dial != nil {
		return s.dial(ctx, addr)
	}
	var dialer net.Dialer
	return dialer.DialContext(ctx, "tcp", addr)
}

// dialOptions returns the options for gRPC connections to other nodes. A connection that uses a route must
// override the dialer.
func (n *Node) dialOptions() []grpc.DialOption {
	options := append(wire.NodeDialOptions(), n.traffic.DialOptions()...)
	if n.env.dial != nil {
		options = append(options, grpc.WithContextDialer(n.env.dial))
	}
	return options
}
