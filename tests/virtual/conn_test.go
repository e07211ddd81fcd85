package virtual

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// readTimeout is the timeout that docs/redis.md, Timeouts and retries, recommends to clients.
const readTimeout = 3 * time.Second

// conn is a connection to a Redis port. It is not safe for concurrent use. Unlike a client library, it never retries,
// can leave a reply unread, and returns invalidations as soon as they arrive.
type conn struct {
	cluster *nodetest.Cluster
	node    int
	// finder is true if the connection uses the finder port.
	finder bool
	// nc is nil while disconnected. The next command then dials.
	nc net.Conn
	in *bufio.Reader
}

// refusal is an error reply. Any other error closes the connection.
type refusal string

func (r refusal) Error() string { return string(r) }

// push is a message that is not a reply.
type push []any

func connTo(c *nodetest.Cluster, node int) *conn { return &conn{cluster: c, node: node} }

func (c *conn) String() string { return c.cluster.Nodes[c.node].Name }

func (c *conn) close() {
	if c.nc != nil {
		c.nc.Close()
		c.nc = nil
	}
}

func (c *conn) send(args ...any) error {
	if c.nc == nil {
		ctx, cancel := context.WithTimeout(context.Background(), readTimeout)
		defer cancel()
		addr := c.cluster.RESP(c.node)
		if c.finder {
			addr = c.cluster.Finder(c.node)
		}
		nc, err := c.cluster.Dial(ctx, "tcp", addr)
		if err != nil {
			return err
		}
		c.nc, c.in = nc, bufio.NewReader(nc)
	}
	_, err := fmt.Fprintln(c.nc, args...)
	if err != nil {
		c.close()
	}
	return err
}

// do sends an inline command and returns its reply. Spaces within args separate further arguments.
func (c *conn) do(args ...any) (any, error) {
	if err := c.send(args...); err != nil {
		return nil, err
	}
	return c.receive(readTimeout)
}

// receive returns nil, an int, a string, a []any or a push.
func (c *conn) receive(timeout time.Duration) (any, error) {
	c.nc.SetReadDeadline(time.Now().Add(timeout))
	v, err := parse(c.in)
	if r, refused := v.(refusal); refused {
		return nil, r
	}
	if err != nil {
		c.close()
	}
	return v, err
}

func parse(in *bufio.Reader) (any, error) {
	line, err := in.ReadString('\n')
	if err != nil {
		return nil, err
	}
	kind, text := line[0], strings.TrimSpace(line[1:])
	n, _ := strconv.Atoi(text)
	switch {
	case kind == '+':
		return text, nil
	case kind == '-':
		return refusal(text), nil
	case kind == ':':
		return n, nil
	case kind == '_' || n < 0:
		return nil, nil
	case kind == '$':
		data := make([]byte, n+len("\r\n"))
		_, err := io.ReadFull(in, data)
		return string(data[:n]), err
	case kind == '%':
		n *= 2
	}
	list := make([]any, n)
	for i := range list {
		if list[i], err = parse(in); err != nil {
			return nil, err
		}
	}
	if kind == '>' {
		return push(list), nil
	}
	return list, nil
}

// must is like do, but fails the test on an error. Only the test's goroutine may call it.
func (s *scenario) must(c *conn, args ...any) any {
	s.t.Helper()
	v, err := c.do(args...)
	if err != nil {
		s.t.Fatalf("%v at %v: %v", args, c, err)
	}
	return v
}

// dial returns a connection that is already open.
func (s *scenario) dial(node int) *conn {
	s.t.Helper()
	c := connTo(s.Cluster, node)
	s.must(c, "PING")
	return c
}

// served reports whether a call succeeded. An error fails the test, unless the call went to the victim.
func (s *scenario) served(c *conn, err error) bool {
	if err != nil && c.node != s.victim {
		s.t.Errorf("a command at %v has failed, %s: %v", c, s.when(time.Now()), err)
	}
	return err == nil
}
