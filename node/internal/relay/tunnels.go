package relay

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/sockets"
	"github.com/flotilla-kv/flotilla/internal/network/reach"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// tunnelBytes is the memory of a tunnel: its buffer, its goroutines, and the two pieces that gRPC queues.
	tunnelBytes = 4 * reach.PieceBytes
	// stallTime is how long a write to a member may block before it counts as stalled; see reservingWriter.
	stallTime = 100 * time.Millisecond
)

// Tunnels is the service through which a client connects to a node that it cannot reach directly. A tunnel is a gRPC stream
// whose bytes this node forwards to that node. All fields except Buffers are required.
type Tunnels struct {
	flotillav1.UnimplementedTunnelsServer
	Relay *Relay
	// WindowBytes is how much a client can send on a stream that is not read.
	WindowBytes int
	// Buffers bounds what the kernel holds for the sockets to other members, whose data a client may leave unread.
	Buffers *sockets.Pool
	// TakeSocket counts a socket against the node's limit for clients. It returns false at the limit.
	TakeSocket func() (release func(), ok bool)
}

// Identify implements flotillav1.TunnelsServer.
func (t *Tunnels) Identify(context.Context, *flotillav1.IdentifyRequest) (*flotillav1.NodeIdentity, error) {
	cluster, self := t.Relay.options.Identity()
	return &flotillav1.NodeIdentity{ClusterId: cluster, Node: uint64(self)}, nil
}

// Open implements flotillav1.TunnelsServer.
func (t *Tunnels) Open(s flotillav1.Tunnels_OpenServer) error {
	first, err := s.Recv()
	if err != nil {
		return err
	}
	target, err := t.destination(first.To)
	if err != nil {
		return err
	}
	owner := admit.OwnerOf(s.Context())
	if err := owner.Reserve(tunnelBytes); err != nil {
		return status.Error(codes.Unavailable, err.Error())
	}
	defer owner.Release(tunnelBytes)
	release, ok := t.TakeSocket()
	if !ok {
		return status.Error(codes.Unavailable, "the node has too many connections")
	}
	defer release()
	connected := false
	err = t.Relay.dialAndServe(s.Context(), target, t.Buffers, func(ctx context.Context, socket net.Conn) error {
		connected = true
		if err := s.Send(new(flotillav1.TunnelPiece)); err != nil {
			return err
		}
		// Both goroutines end when the handler returns, because that ends the stream and closes the socket.
		ended := make(chan error, 2)
		go func() { ended <- reach.SendAll(s, socket) }()
		go func() { ended <- reach.ReceiveAll(reservingWriter{socket, owner, t.WindowBytes}, s) }()
		select {
		case err := <-ended:
			if errors.Is(err, io.EOF) {
				return nil
			}
			return status.Error(codes.Unavailable, err.Error())
		case <-ctx.Done():
			return status.Error(codes.Unavailable, errClosed.Error())
		}
	})
	if !connected && t.Relay.ctx.Err() == nil {
		return status.Error(reach.UnreachableCode, status.Convert(err).Message())
	}
	return err
}

// destination returns the member that a client asks for. The address comes from this node's own map.
func (t *Tunnels) destination(requested *flotillav1.NodeIdentity) (shardmap.Node, error) {
	cluster, self := t.Relay.options.Identity()
	m := t.Relay.options.Map()
	if self == 0 || m == nil {
		return shardmap.Node{}, errNoCluster
	}
	target, known := findMember(m, raft.NodeID(requested.GetNode()))
	if requested.GetClusterId() != cluster || !known || target.ID == self {
		return target, status.Errorf(codes.FailedPrecondition, "node %d of cluster %.64q is not a peer of this node", requested.GetNode(), requested.GetClusterId())
	}
	return target, nil
}

// reservingWriter writes to a cluster member. If the member stops reading, the client's data fills the stream's receive
// window. So a stalled write reserves memory for that window, and fails if none is available.
type reservingWriter struct {
	socket      net.Conn
	owner       *admit.Owner
	windowBytes int
}

// Write implements io.Writer.
func (w reservingWriter) Write(b []byte) (int, error) {
	w.socket.SetWriteDeadline(time.Now().Add(stallTime))
	n, err := w.socket.Write(b)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return n, err
	}
	if err := w.owner.Reserve(w.windowBytes); err != nil {
		return n, err
	}
	defer w.owner.Release(w.windowBytes)
	w.socket.SetWriteDeadline(time.Time{})
	restBytes, err := w.socket.Write(b[n:])
	return n + restBytes, err
}
