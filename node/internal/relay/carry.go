package relay

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

const (
	// pieceBytes limits the data in one message of a relayed connection.
	pieceBytes = 32 << 10
	// windowBytes limits the data that is sent but not yet acknowledged by the other side.
	windowBytes = 1 << 20
)

// stream is either side of a call of Relay.Connect.
type stream interface {
	Send(*flotillav1.RelayPiece) error
	Recv() (*flotillav1.RelayPiece, error)
}

// pipe copies bytes both ways between a gRPC stream and a socket. Two pipes carry a relayed connection: one at the node
// that dials, and one at the third node, which has the socket to the target.
type pipe struct {
	stream stream
	// sendMu serializes the calls of stream.Send.
	sendMu     sync.Mutex
	socket     net.Conn
	sendWindow window
	// lastActive is when data was last copied, in Unix nanoseconds.
	lastActive atomic.Int64
}

func newPipe(s stream, socket net.Conn) *pipe {
	return &pipe{stream: s, socket: socket, sendWindow: window{free: windowBytes, grown: make(chan struct{}, 1)}}
}

// run copies until the stream or the socket ends, and closes the socket. ctx must be the stream's context. The caller
// must end the stream afterwards.
func (p *pipe) run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { p.socket.Close() })
	defer stop()
	p.lastActive.Store(time.Now().UnixNano())
	ended := make(chan error, 2)
	// This goroutine ends with the stream.
	go func() { ended <- p.receive() }()
	go func() { ended <- p.send(ctx) }()
	err := <-ended
	p.socket.Close()
	return err
}

// send copies from the socket to the stream.
func (p *pipe) send(ctx context.Context) error {
	buffer := make([]byte, pieceBytes)
	for {
		n, err := p.socket.Read(buffer)
		if n > 0 {
			if err := p.sendWindow.acquire(ctx, n); err != nil {
				return err
			}
			p.lastActive.Store(time.Now().UnixNano())
			if err := p.sendPiece(&flotillav1.RelayPiece{Data: buffer[:n]}); err != nil {
				return err
			}
		}
		if err != nil {
			return err
		}
	}
}

// receive copies from the stream to the socket.
func (p *pipe) receive() error {
	unacknowledged := 0
	for {
		m, err := p.stream.Recv()
		if err != nil {
			return err
		}
		p.sendWindow.release(int(m.GetTaken()))
		if len(m.GetData()) == 0 {
			continue
		}
		p.lastActive.Store(time.Now().UnixNano())
		if _, err := p.socket.Write(m.GetData()); err != nil {
			return err
		}
		unacknowledged += len(m.GetData())
		if unacknowledged >= windowBytes/4 {
			if err := p.sendPiece(&flotillav1.RelayPiece{Taken: uint32(unacknowledged)}); err != nil {
				return err
			}
			unacknowledged = 0
		}
	}
}

// idleFor returns the time since data was last copied.
func (p *pipe) idleFor(now time.Time) time.Duration {
	return now.Sub(time.Unix(0, p.lastActive.Load()))
}

func (p *pipe) sendPiece(m *flotillav1.RelayPiece) error {
	p.sendMu.Lock()
	defer p.sendMu.Unlock()
	return p.stream.Send(m)
}

// window counts the bytes that may still be sent.
type window struct {
	// mu guards free.
	mu   sync.Mutex
	free int
	// grown is signalled when free grows.
	grown chan struct{}
}

// acquire waits until the window is open, and takes n bytes from it. It may overdraw the window by less than one piece.
func (w *window) acquire(ctx context.Context, n int) error {
	for {
		w.mu.Lock()
		if w.free > 0 {
			w.free -= n
			w.mu.Unlock()
			return nil
		}
		w.mu.Unlock()
		select {
		case <-w.grown:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (w *window) release(n int) {
	if n == 0 {
		return
	}
	w.mu.Lock()
	w.free += n
	w.mu.Unlock()
	wakeup.Send(w.grown)
}
