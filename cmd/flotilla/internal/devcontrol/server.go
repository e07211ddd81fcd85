package devcontrol

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/privatedir"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

const (
	// connsMax limits the commands in progress. Further ones wait.
	connsMax = 32
	// requestBytesMax limits a request. A longer one is refused.
	requestBytesMax = 4 << 10
	// ioTimeout limits the time for reading the request, and for writing one response.
	ioTimeout = 10 * time.Second
	// retryPause is the pause after a failed attempt to lock the directory, or to accept a connection.
	retryPause = 20 * time.Millisecond
	// lockAttemptsMax limits the wait for another process, which locks the directory only while it opens its socket.
	lockAttemptsMax = 250
)

// ErrRunning means that the user has a running cluster with the same base port.
var ErrRunning = errors.New("another flotilla dev is running")

// Server is the socket of a cluster. Commands wait until Serve is called.
type Server struct{ listener net.Listener }

// Listen opens the socket for a base port, and deletes the sockets of killed processes. The caller must call Close.
func Listen(ctx context.Context, basePort int) (*Server, error) {
	if err := os.Mkdir(socketDir(), 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return nil, err
	}
	// The lock keeps another process from taking a socket for stale between its creation and its first use.
	dir, err := lockSocketDir(ctx)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	live, stale, err := listSockets()
	if err != nil {
		return nil, err
	}
	if slices.Contains(live, basePort) {
		return nil, ErrRunning
	}
	for _, port := range stale {
		_ = os.Remove(socketPath(port)) // If this matters, Listen fails below.
	}
	listener, err := net.Listen("unix", socketPath(basePort))
	if err != nil {
		return nil, err
	}
	return &Server{listener}, nil
}

func lockSocketDir(ctx context.Context) (*os.File, error) {
	if err := checkSocketDir(); err != nil {
		return nil, err
	}
	for attempt := 1; ; attempt++ {
		dir, err := privatedir.Lock(socketDir())
		if !errors.Is(err, syscall.EWOULDBLOCK) || attempt == lockAttemptsMax {
			return dir, err
		}
		if err := tick.Sleep(ctx, retryPause); err != nil {
			return nil, err
		}
	}
}

// Close deletes the socket. It may be called more than once.
func (s *Server) Close() { s.listener.Close() }

// Handler carries out a request, and calls printLine for each line of output. It must return soon after ctx ends.
type Handler func(ctx context.Context, r Request, printLine func(string)) error

// Serve handles requests concurrently until ctx ends. It then closes the socket, and waits for the handlers.
func (s *Server) Serve(ctx context.Context, handle Handler) {
	defer context.AfterFunc(ctx, s.Close)()
	var conns errgroup.Group
	conns.SetLimit(connsMax)
	for {
		conn, err := s.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			break
		}
		if err != nil { // The process may have run out of file descriptors for a moment.
			_ = tick.Sleep(ctx, retryPause)
			continue
		}
		conns.Go(func() error {
			serveConn(ctx, conn, handle)
			return nil
		})
	}
	_ = conns.Wait() // No function returns an error.
}

func serveConn(ctx context.Context, conn net.Conn, handle Handler) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	defer conn.Close()
	send := func(r response) {
		conn.SetWriteDeadline(time.Now().Add(ioTimeout))
		if json.NewEncoder(conn).Encode(r) != nil {
			cancel()
		}
	}
	var request Request
	conn.SetReadDeadline(time.Now().Add(ioTimeout))
	if err := json.NewDecoder(io.LimitReader(conn, requestBytesMax)).Decode(&request); err != nil {
		send(response{IsLast: true, Error: "invalid request: " + err.Error()})
		return
	}
	conn.SetReadDeadline(time.Time{})
	hasHungUp := make(chan struct{})
	go func() {
		defer close(hasHungUp)
		_, _ = io.Copy(io.Discard, conn)
		cancel()
	}()
	outcome := response{IsLast: true}
	if err := handle(ctx, request, func(line string) { send(response{Line: line}) }); err != nil {
		outcome.Error = err.Error()
	}
	if ctx.Err() == nil {
		send(outcome)
	}
	conn.Close()
	<-hasHungUp
}
