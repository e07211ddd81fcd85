package reach

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/codes"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// PieceBytes is the most data that a message of a tunnel carries.
const PieceBytes = 32 << 10

// Unreachable is the code with which a member refuses a tunnel because it cannot connect to the target.
const Unreachable = codes.NotFound

// Stream is either end of a call of Tunnels.Open.
type Stream interface {
	Send(*flotillav1.TunnelPiece) error
	Recv() (*flotillav1.TunnelPiece, error)
}

// SendAll copies from a socket to a stream until one of them fails.
func SendAll(to Stream, from io.Reader) error {
	buffer := make([]byte, PieceBytes)
	for {
		n, err := from.Read(buffer)
		if n > 0 {
			if err := to.Send(&flotillav1.TunnelPiece{Data: buffer[:n]}); err != nil {
				return err
			}
		}
		if err != nil {
			return err
		}
	}
}

// ReceiveAll copies from a stream to a socket until one of them fails.
func ReceiveAll(to io.Writer, from Stream) error {
	for {
		piece, err := from.Recv()
		if err != nil {
			return err
		}
		if _, err := to.Write(piece.Data); err != nil {
			return err
		}
	}
}

// tunnel is the client's end of a tunnel. Each has its own connection to the server, so that none waits for another.
type tunnel struct {
	server  *link
	socket  net.Conn
	dialed  atomic.Bool
	copying sync.WaitGroup
}

// openTunnel asks a server for a tunnel before ctx ends. It takes over the link.
func openTunnel(ctx context.Context, server *link, to Target) (*tunnel, error) {
	defer context.AfterFunc(ctx, func() { server.Close() })()
	stream, err := flotillav1.NewTunnelsClient(server.cc).Open(context.Background()) // The stream ends with the link.
	if err == nil {
		// If Send fails, Recv returns the reason.
		_ = stream.Send(&flotillav1.TunnelPiece{To: &flotillav1.NodeIdentity{ClusterId: to.ClusterID, Node: to.Node}})
		_, err = stream.Recv()
	}
	if err != nil {
		server.Close()
		return nil, err
	}
	near, far := net.Pipe()
	t := &tunnel{server: server, socket: near}
	t.copying.Go(func() {
		defer server.Close()
		_ = SendAll(stream, far)
	})
	t.copying.Go(func() {
		defer far.Close()
		_ = ReceiveAll(far, stream)
	})
	return t, nil
}

// dial gives the socket to gRPC, once.
func (t *tunnel) dial(context.Context, string) (net.Conn, error) {
	if t.dialed.Swap(true) {
		return nil, errLost
	}
	return t.socket, nil
}

func (t *tunnel) close() {
	t.socket.Close()
	t.server.Close()
	t.copying.Wait()
}
