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

// startHashicorp builds the program in o.hashiraftDir, starts three nodes of it, and connects a client to their leader.
func startHashicorp(ctx context.Context, o options, dir string, s *system) error {
	program, err := filepath.Abs(filepath.Join(dir, "hashiraft"))
	if err != nil {
		return err
	}
	build := exec.CommandContext(ctx, "go", "build", "-o", program, ".")
	build.Dir = o.hashiraftDir
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("building the nodes in %s: %w\n%s", o.hashiraftDir, err, out)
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

// connsMax is the number of connections that the callers share. With two, one batch of commands is in flight while
// the next is collected. More connections only make the batches smaller.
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

func (pool connPool) put(ctx context.Context, key string, value []byte) error {
	return pool[int(nextConn.Add(1))%len(pool)].put(ctx, key, value)
}

func (pool connPool) close() {
	for _, conn := range pool {
		conn.connection.Close()
	}
}

// leaderConn is one connection to the leader. A frame is one command with its length. Frames that are added during a write to
// the connection go out together in the next write. Responses arrive in the order of the frames.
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
	leaderFlag := make([]byte, 1)
	if _, err := connection.Read(leaderFlag); err != nil || leaderFlag[0] != 1 {
		connection.Close()
		return nil, errors.Join(fmt.Errorf("%s does not lead", address), err)
	}
	c := &leaderConn{connection: connection, wakeWriter: make(chan struct{}, 1)}
	go c.write()
	go c.read()
	return c, nil
}

func (c *leaderConn) put(ctx context.Context, key string, value []byte) error {
	answer := make(chan error, 1)
	if err := c.add(key, value, answer); err != nil {
		return err
	}
	c.wake()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *leaderConn) add(key string, value []byte, answer chan error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.connErr != nil {
		return c.connErr
	}
	c.frames = binary.BigEndian.AppendUint32(c.frames, uint32(2+len(key)+len(value)))
	c.frames = binary.BigEndian.AppendUint16(c.frames, uint16(len(key)))
	c.frames = append(append(c.frames, key...), value...)
	c.waiting = append(c.waiting, answer)
	return nil
}

func (c *leaderConn) wake() {
	select {
	case c.wakeWriter <- struct{}{}:
	default:
		// A signal is already pending.
	}
}

func (c *leaderConn) write() {
	var batch []byte
	for range c.wakeWriter {
		c.mu.Lock()
		batch, c.frames = c.frames, batch[:0]
		connErr := c.connErr
		c.mu.Unlock()
		if connErr != nil {
			return
		}
		// If this write fails, read fails too and notifies all waiting callers.
		_, _ = c.connection.Write(batch)
	}
}

var errRefused = errors.New("the node refused the write")

func (c *leaderConn) read() {
	answers := make([]byte, 4096)
	for {
		n, err := c.connection.Read(answers)
		c.mu.Lock()
		answered := c.waiting[:n]
		c.waiting = c.waiting[n:]
		if err != nil {
			c.connErr = fmt.Errorf("the connection ended: %w", err)
			for _, answer := range c.waiting {
				answer <- c.connErr
			}
			c.waiting = nil
		}
		c.mu.Unlock()
		for i, answer := range answered {
			if answers[i] == 0 {
				answer <- nil
			} else {
				answer <- errRefused
			}
		}
		if err != nil {
			// Wake the writer, so that it exits too.
			c.wake()
			return
		}
	}
}
