//go:build process

package process

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// rawConn is a plain connection to a Redis port. Unlike a client library, it can send without waiting for replies, and
// it is fast.
type rawConn struct {
	t    testing.TB
	conn net.Conn
	in   *bufio.Reader
	out  *bufio.Writer
}

func dialRaw(t testing.TB, addr string) *rawConn {
	t.Helper()
	conn, err := net.DialTimeout("tcp", addr, wait.Deadline)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return &rawConn{t: t, conn: conn, in: bufio.NewReaderSize(conn, 1<<16), out: bufio.NewWriterSize(conn, 1<<16)}
}

// send sends one command immediately.
func (c *rawConn) send(args ...string) {
	c.t.Helper()
	c.bufferCommand(args...)
	c.conn.SetWriteDeadline(time.Now().Add(wait.Deadline))
	if err := c.out.Flush(); err != nil {
		c.t.Fatal(err)
	}
}

// bufferCommand buffers one command.
func (c *rawConn) bufferCommand(args ...string) {
	fmt.Fprintf(c.out, "*%d\r\n", len(args))
	for _, arg := range args {
		fmt.Fprintf(c.out, "$%d\r\n%s\r\n", len(arg), arg)
	}
}

// reply reads a reply, and fails the test if none arrives.
func (c *rawConn) reply() string {
	c.t.Helper()
	text, err := c.readReply()
	if err != nil {
		c.t.Fatalf("no reply of %s: %v", c.conn.RemoteAddr(), err)
	}
	return text
}

// readReply reads a reply. It returns the contents of a bulk string, and the first line of any other reply, including the
// type byte.
func (c *rawConn) readReply() (string, error) {
	c.conn.SetReadDeadline(time.Now().Add(wait.Deadline))
	line, err := c.in.ReadString('\n')
	if err != nil {
		return "", err
	}
	line = strings.TrimSuffix(line, "\r\n")
	size, isBulk := strings.CutPrefix(line, "$")
	if !isBulk || size == "-1" {
		return line, nil
	}
	n, err := strconv.Atoi(size)
	if err != nil {
		return "", err
	}
	text := make([]byte, n+2)
	_, err = io.ReadFull(c.in, text)
	return string(text[:n]), err
}

// sendPipelined sends n commands without waiting for replies, and passes each reply to onReply, in order. It stops at the
// first error.
func (c *rawConn) sendPipelined(n int, command func(i int) []string, onReply func(i int, reply string) error) error {
	var sending sync.WaitGroup
	var sendErr error
	sending.Go(func() {
		for i := range n {
			c.bufferCommand(command(i)...)
			if c.out.Buffered() > 1<<15 || i == n-1 {
				c.conn.SetWriteDeadline(time.Now().Add(wait.Deadline))
				if sendErr = c.out.Flush(); sendErr != nil {
					return
				}
			}
		}
	})
	defer sending.Wait()
	for i := range n {
		reply, err := c.readReply()
		if err == nil {
			err = onReply(i, reply)
		}
		if err != nil {
			c.conn.Close() // unblocks the sender
			sending.Wait()
			if sendErr != nil {
				return fmt.Errorf("reply %d of %d: %w (sending: %w)", i, n, err, sendErr)
			}
			return fmt.Errorf("reply %d of %d: %w", i, n, err)
		}
	}
	return nil
}

// rows is a data set of keys with incompressible values. A value depends only on the row's number and the seed.
type rows struct {
	count int
	seed  uint64
	// isStarved is true if the nodes are short of CPU even with -soak, so that failed commands must be retried.
	isStarved bool
}

const rowBytes = 256

func rowKey(i int) string { return fmt.Sprintf("row:%08d", i) }

func (r rows) value(i int) string {
	var seed [32]byte
	copy(seed[:], fmt.Sprintf("%d of %d", i, r.seed))
	value := make([]byte, rowBytes)
	rand.NewChaCha8(seed).Read(value)
	value[0] = 'v' // so that no value looks like an error reply
	return string(value)
}

// rowConns is the number of connections that load or read rows.
const rowConns = 4

// sendForEachRow sends a command for every row, in one pipeline per connection. Commands may be refused or have an
// unknown outcome if other work on the machine starves the nodes. It retries those, as any client would. With -soak,
// the test has the machine to itself, so such an error is a failure unless r.isStarved is set.
func (r rows) sendForEachRow(t testing.TB, addr string, command func(i int) []string, isGood func(i int, reply string) bool) {
	t.Helper()
	errs := make([]error, rowConns)
	var running sync.WaitGroup
	var mu sync.Mutex // guards retries
	var retries []int
	for part := range rowConns {
		first, end := r.count*part/rowConns, r.count*(part+1)/rowConns
		conn := dialRaw(t, addr)
		running.Go(func() {
			defer conn.conn.Close()
			errs[part] = conn.sendPipelined(end-first, func(i int) []string { return command(first + i) }, func(i int, reply string) error {
				switch {
				case isGood(first+i, reply):
					return nil
				case !strings.HasPrefix(reply, "-"), *soak > 0 && !r.isStarved:
					return fmt.Errorf("%s %s: %.200q", command(first + i)[0], rowKey(first+i), reply)
				}
				mu.Lock()
				defer mu.Unlock()
				retries = append(retries, first+i)
				if len(retries) == 1 {
					t.Logf("%s %s: %q", command(first + i)[0], rowKey(first+i), reply)
				}
				return nil
			})
		})
	}
	running.Wait()
	for _, err := range errs {
		if err != nil {
			t.Fatalf("%d rows through %s: %v", r.count, addr, err)
		}
	}
	if len(retries) == 0 {
		return
	}
	t.Logf("%d of %d rows are sent again", len(retries), r.count)
	conn := dialRaw(t, addr)
	// Keep the pipelines short, so that a busy machine can finish them in time.
	for pending := range slices.Chunk(retries, 200) {
		wait.NoError(t, func() (refusal error) {
			sentRows := pending
			pending = nil
			if err := conn.sendPipelined(len(sentRows), func(i int) []string { return command(sentRows[i]) }, func(i int, reply string) error {
				if isGood(sentRows[i], reply) {
					return nil
				}
				pending = append(pending, sentRows[i])
				refusal = fmt.Errorf("%s %s: %.200q", command(sentRows[i])[0], rowKey(sentRows[i]), reply)
				if !strings.HasPrefix(reply, "-") {
					return refusal
				}
				return nil
			}); err != nil {
				return wait.Permanent(err)
			}
			return refusal
		})
	}
}

// load writes the rows through a node.
func (r rows) load(t testing.TB, addr string) {
	t.Helper()
	r.sendForEachRow(t, addr, func(i int) []string { return []string{"SET", rowKey(i), r.value(i)} },
		func(_ int, reply string) bool { return reply == "+OK" })
}

// check reads the rows through a node and compares their values.
func (r rows) check(t testing.TB, addr string) {
	t.Helper()
	r.sendForEachRow(t, addr, func(i int) []string { return []string{"GET", rowKey(i)} },
		func(i int, reply string) bool { return reply == r.value(i) })
}

func TestRowsDiffer(t *testing.T) {
	r := rows{count: 2, seed: 1}
	if a, b := r.value(0), r.value(1); len(a) != rowBytes || a == b || bytes.Equal([]byte(a), make([]byte, rowBytes)) || a == (rows{seed: 2}).value(0) {
		t.Errorf("rows 0 and 1 are %q and %q, want random values that depend on the row and the seed", a, b)
	}
}
