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

// A tunnel carries a client's connection to a node that it cannot dial, inside a gRPC stream to another node.

// PieceBytes is the most data that a message of a tunnel carries.
const PieceBytes = 32 << 10

// UnreachableCode is the code with which a member refuses a tunnel because it cannot connect to the target.
const UnreachableCode = codes.NotFound

// Stream is either end of a call of Tunnels.Open.
type Stream interface {
	Send(*flotillav1.TunnelPiece) error
	Recv() (*flotillav1.TunnelPiece, error)
}

// SendAll copies from a socket to a stream until one of them fails.
func SendAll(stream Stream, socket io.Reader) error {
	buffer := make([]byte, PieceBytes)
	for {
		n, err := socket.Read(buffer)
		if n > 0 {
			if err := stream.Send(&flotillav1.TunnelPiece{Data: buffer[:n]}); err != nil {
				return err
			}
		}
		if err != nil {
			return err
		}
	}
}

// ReceiveAll copies from a stream to a socket until one of them fails.
func ReceiveAll(socket io.Writer, stream Stream) error {
	for {
		piece, err := stream.Recv()
		if err != nil {
			return err
		}
		if _, err := socket.Write(piece.Data); err != nil {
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

// openTunnel asks a server for a tunnel. ctx limits only the opening, not the life of the tunnel. The tunnel takes over
// the link, which is also closed after an error.
func openTunnel(ctx context.Context, server *link, target Target) (*tunnel, error) {
	defer context.AfterFunc(ctx, func() { server.Close() })()
	stream, err := flotillav1.NewTunnelsClient(server.cc).Open(context.Background()) // The stream ends with the link.
	if err == nil {
		// If Send fails, Recv returns the reason.
		_ = stream.Send(&flotillav1.TunnelPiece{To: &flotillav1.NodeIdentity{ClusterId: target.ClusterID, Node: target.Node}})
		_, err = stream.Recv()
	}
	if err != nil {
		server.Close()
		return nil, err
	}
	grpcEnd, streamEnd := net.Pipe()
	t := &tunnel{server: server, socket: grpcEnd}
	t.copying.Go(func() {
		defer server.Close()
		_ = SendAll(stream, streamEnd)
	})
	t.copying.Go(func() {
		defer streamEnd.Close()
		_ = ReceiveAll(streamEnd, stream)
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
