package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
)

// startHashicorp builds and starts three nodes, and a client at their leader.
func startHashicorp(ctx context.Context, o options, dir string, s *system) error {
	program, err := filepath.Abs(filepath.Join(dir, "hashiraft"))
	if err != nil {
		return err
	}
	build := exec.CommandContext(ctx, "go", "build", "-o", program, ".")
	build.Dir = o.hashiraft
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("building the nodes in %s: %w\n%s", o.hashiraft, err, out)
	}
	s.version = moduleVersion(program, "github.com/hashicorp/raft")
	addrs := s.addresses(6)
	clients, nodes := addrs[:3], addrs[3:]
	for i := range nodes {
		s.start(program, "-dir", filepath.Join(dir, fmt.Sprint(i)), "-client", clients[i],
			"-node", nodes[i], "-nodes", strings.Join(nodes, ","))
	}
	var conns connPool
	s.close = func() { conns.close() }
	s.put = func(ctx context.Context, key string, value []byte) error { return conns.put(ctx, key, value) }
	return retry(ctx, "no leader", func(ctx context.Context) (err error) {
		conns, err = connectToLeader(ctx, clients)
		return err
	})
}

// connsMax is the number of connections that the callers share. With two, one
// batch is in flight while the next is collected. More connections only make the
// batches smaller.
const connsMax = 2

// connPool holds the connections to the leader. hashiraft/door.go describes the
// protocol.
type connPool []*leaderConn

// nextConn distributes the requests of all callers over the connections,
// round-robin.
var nextConn atomic.Uint32

func connectToLeader(ctx context.Context, addresses []string) (connPool, error) {
	errs := []error{errors.New("no node leads")}
	for _, address := range addresses {
		first, err := dialLeader(ctx, address)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		all := connPool{first}
		for len(all) < connsMax {
			next, err := dialLeader(ctx, address)
			if err != nil {
				all.close()
				return nil, err
			}
			all = append(all, next)
		}
		return all, nil
	}
	return nil, errors.Join(errs...)
}

func (w connPool) put(ctx context.Context, key string, value []byte) error {
	return w[int(nextConn.Add(1))%len(w)].put(ctx, key, value)
}

func (w connPool) close() {
	for _, conn := range w {
		conn.connection.Close()
	}
}

// leaderConn is one connection. Frames that arrive during a write are batched into the
// next one. Responses arrive in the order of the frames.
type leaderConn struct {
	connection net.Conn
	// wakeWriter signals that there are frames to write.
	wakeWriter chan struct{}

	// mu guards the fields below.
	mu sync.Mutex
	// frames holds the bytes that are not written yet.
	frames  []byte
	waiting []chan error
	connErr error
}

func dialLeader(ctx context.Context, address string) (*leaderConn, error) {
	connection, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	leads := make([]byte, 1)
	if _, err := connection.Read(leads); err != nil || leads[0] != 1 {
		connection.Close()
		return nil, errors.Join(fmt.Errorf("%s does not lead", address), err)
	}
	w := &leaderConn{connection: connection, wakeWriter: make(chan struct{}, 1)}
	go w.write()
	go w.read()
	return w, nil
}

func (w *leaderConn) put(ctx context.Context, key string, value []byte) error {
	answer := make(chan error, 1)
	if err := w.add(key, value, answer); err != nil {
		return err
	}
	w.wake()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (w *leaderConn) add(key string, value []byte, answer chan error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.connErr != nil {
		return w.connErr
	}
	w.frames = binary.BigEndian.AppendUint32(w.frames, uint32(2+len(key)+len(value)))
	w.frames = binary.BigEndian.AppendUint16(w.frames, uint16(len(key)))
	w.frames = append(append(w.frames, key...), value...)
	w.waiting = append(w.waiting, answer)
	return nil
}

func (w *leaderConn) wake() {
	select {
	case w.wakeWriter <- struct{}{}:
	default:
		// A signal is already pending.
	}
}

func (w *leaderConn) write() {
	var batch []byte
	for range w.wakeWriter {
		w.mu.Lock()
		batch, w.frames = w.frames, batch[:0]
		connErr := w.connErr
		w.mu.Unlock()
		if connErr != nil {
			return
		}
		// If this write fails, read fails too and notifies all waiting callers.
		_, _ = w.connection.Write(batch)
	}
}

var errRefused = errors.New("the node refused the write")

func (w *leaderConn) read() {
	answers := make([]byte, 4096)
	for {
		n, err := w.connection.Read(answers)
		w.mu.Lock()
		answered := w.waiting[:n]
		w.waiting = w.waiting[n:]
		if err != nil {
			w.connErr = fmt.Errorf("the connection ended: %w", err)
			for _, answer := range w.waiting {
				answer <- w.connErr
			}
			w.waiting = nil
		}
		w.mu.Unlock()
		for i, answer := range answered {
			if answers[i] == 0 {
				answer <- nil
			} else {
				answer <- errRefused
			}
		}
		if err != nil {
			// Wake the writer, so that it exits too.
			w.wake()
			return
		}
	}
}
