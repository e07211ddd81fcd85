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
	// usesFinderPort is true if the connection uses the finder port.
	usesFinderPort bool
	// netConn is nil while disconnected. The next command then dials.
	netConn net.Conn
	reader  *bufio.Reader
}

// refusal is an error reply. Any other error closes the connection.
type refusal string

func (r refusal) Error() string { return string(r) }

// push is a message that is not a reply.
type push []any

func connTo(c *nodetest.Cluster, node int) *conn { return &conn{cluster: c, node: node} }

func (c *conn) String() string { return c.cluster.Nodes[c.node].Name }

func (c *conn) close() {
	if c.netConn != nil {
		c.netConn.Close()
		c.netConn = nil
	}
}

func (c *conn) send(args ...any) error {
	if c.netConn == nil {
		ctx, cancel := context.WithTimeout(context.Background(), readTimeout)
		defer cancel()
		addr := c.cluster.RESP(c.node)
		if c.usesFinderPort {
			addr = c.cluster.FinderAddr(c.node)
		}
		nc, err := c.cluster.Dial(ctx, "tcp", addr)
		if err != nil {
			return err
		}
		c.netConn, c.reader = nc, bufio.NewReader(nc)
	}
	_, err := fmt.Fprintln(c.netConn, args...)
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
	c.netConn.SetReadDeadline(time.Now().Add(timeout))
	v, err := parseReply(c.reader)
	if r, refused := v.(refusal); refused {
		return nil, r
	}
	if err != nil {
		c.close()
	}
	return v, err
}

func parseReply(reader *bufio.Reader) (any, error) {
	line, err := reader.ReadString('\n')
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
		_, err := io.ReadFull(reader, data)
		return string(data[:n]), err
	case kind == '%':
		n *= 2
	}
	list := make([]any, n)
	for i := range list {
		if list[i], err = parseReply(reader); err != nil {
			return nil, err
		}
	}
	if kind == '>' {
		return push(list), nil
	}
	return list, nil
}

// mustDo is like conn.do, but fails the test on an error. Only the test's goroutine may call it.
func (s *scenario) mustDo(c *conn, args ...any) any {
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
	s.mustDo(c, "PING")
	return c
}

// checkServed reports whether a call succeeded. An error fails the test, unless the call went to the victim, the node
// that the fault affects.
func (s *scenario) checkServed(c *conn, err error) bool {
	if err != nil && c.node != s.victim {
		s.t.Errorf("a command at %v has failed, %s: %v", c, s.formatFaultOffset(time.Now()), err)
	}
	return err == nil
}
