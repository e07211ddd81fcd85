package relay

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

const (
	pieceBytes  = 32 << 10
	windowBytes = 1 << 20 // sent, but not passed on by the other side yet
)

// stream is either side of a call of Relay.Connect.
type stream interface {
	Send(*flotillav1.RelayPiece) error
	Recv() (*flotillav1.RelayPiece, error)
}

// pipe copies bytes between a stream and a socket.
type pipe struct {
	stream  stream
	sending sync.Mutex // held during Send
	socket  net.Conn
	room    window
	moved   atomic.Int64 // when data last moved, in Unix nanoseconds
}

func newPipe(s stream, socket net.Conn) *pipe {
	return &pipe{stream: s, socket: socket, room: window{free: windowBytes, more: make(chan struct{}, 1)}}
}

// run copies until the stream or the socket ends, and closes the socket. ctx must be that of the stream. The
// caller then ends the stream.
func (p *pipe) run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { p.socket.Close() })
	defer stop()
	p.moved.Store(time.Now().UnixNano())
	ended := make(chan error, 2)
	go func() { ended <- p.receive() }() // ends with the stream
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
			if err := p.room.acquire(ctx, n); err != nil {
				return err
			}
			p.moved.Store(time.Now().UnixNano())
			if err := p.put(&flotillav1.RelayPiece{Data: buffer[:n]}); err != nil {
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
	passed := 0
	for {
		m, err := p.stream.Recv()
		if err != nil {
			return err
		}
		p.room.give(int(m.GetTaken()))
		if len(m.GetData()) == 0 {
			continue
		}
		p.moved.Store(time.Now().UnixNano())
		if _, err := p.socket.Write(m.GetData()); err != nil {
			return err
		}
		passed += len(m.GetData())
		if passed >= windowBytes/4 {
			if err := p.put(&flotillav1.RelayPiece{Taken: uint32(passed)}); err != nil {
				return err
			}
			passed = 0
		}
	}
}

// quiet is how long no data has moved.
func (p *pipe) quiet(now time.Time) time.Duration { return now.Sub(time.Unix(0, p.moved.Load())) }

func (p *pipe) put(m *flotillav1.RelayPiece) error {
	p.sending.Lock()
	defer p.sending.Unlock()
	return p.stream.Send(m)
}

// window counts the bytes that may still be sent.
type window struct {
	mu   sync.Mutex // guards free
	free int
	more chan struct{} // has an element if free has grown
}

// acquire waits until something is free, and takes n bytes. So less than a piece may be missing.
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
		case <-w.more:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (w *window) give(n int) {
	if n == 0 {
		return
	}
	w.mu.Lock()
	w.free += n
	w.mu.Unlock()
	select {
	case w.more <- struct{}{}:
	default:
	}
}
