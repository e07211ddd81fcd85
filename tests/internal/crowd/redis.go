package crowd

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"
)

func redisCrowds() []Crowd {
	huge, large, medium, message := make([]byte, 16e6), make([]byte, 5e6), make([]byte, 250e3), make([]byte, 34e3)
	putLarge := func(s *Site) error { return errorOf(s.kv.Put(s.ctx, "large", large)) }
	return []Crowd{
		{Name: "requests", Size: 16, keyExists: keyExists, member: withRedisConn(func(m *member, c *redisConn) error {
			m.gather()
			return c.call(0, "SET "+m.key, huge)
		})},
		{Name: "writers", Size: 400, keyExists: keyExists, member: withRedisConn(func(m *member, c *redisConn) error {
			// The first command gives the kernel a reason to enlarge the socket's buffer.
			if err := c.call(2<<20, "ECHO", huge[:2<<20]); err != nil {
				return err
			}
			m.gather()
			return c.call(0, "SET "+m.key, huge[:2<<20])
		})},
		{Name: "replies", Size: 150, prepare: putLarge, member: withRedisConn(func(m *member, c *redisConn) error {
			m.gather()
			return repeat(func() error { return c.call(len(large), "GET large") })
		})},
		// This value has no pages, so it is read in frames.
		{Name: "frames", Size: 2000, prepare: func(s *Site) error { return errorOf(s.kv.Put(s.ctx, "medium", medium)) },
			member: withRedisConn(func(m *member, c *redisConn) error {
				m.gather()
				return repeat(func() error { return c.call(len(medium), "GET medium") })
			})},
		{Name: "slow", Size: 150, prepare: putLarge, member: readLate(len(large), "GET large")},
		{Name: "transactions", Size: 150, prepare: putLarge, member: readLate(len(large), "MULTI", "GET large", "INCR {large}.read", "EXEC")},
		{Name: "scripts", Size: 150, prepare: putLarge,
			member: readLate(len(large), "EVAL redis.call('incr',KEYS[2]);return(redis.call('get',KEYS[1])) 2 large {large}.read")},
		{Name: "connections", Size: 1000, keyExists: keyExists, member: withRedisConn(func(m *member, c *redisConn) error {
			m.gather()
			return c.call(0, "SET "+m.key, message)
		})},
		{Name: "watchers", Size: 1000,
			trigger: func(s *Site) error {
				c, err := dialRedis(s.ctx, s.OtherRESP)
				if err != nil {
					return err
				}
				defer c.Close()
				return c.call(0, "PUBLISH news", message)
			},
			member: withRedisConn(func(m *member, c *redisConn) error {
				if err := c.call(len("subscribenews"), "SUBSCRIBE news"); err != nil {
					return err
				}
				m.gather()
				return c.expect(len("messagenews") + len(message))
			})},
		{Name: "impatient", Size: 50, prepare: fillHash, member: func(m *member) error {
			return repeat(func() error { return withRedisConn(giveUpOnHash)(m) })
		}},
	}
}

// readLate returns a member that sends commands, and reads the replies after a while. Only the last reply is long.
func readLate(replyBytes int, commands ...string) func(*member) error {
	return withRedisConn(func(m *member, c *redisConn) error {
		m.gather()
		for _, command := range commands {
			c.send(command)
		}
		time.Sleep(stayTime)
		for range commands[1:] {
			if err := c.expect(0); err != nil {
				return err
			}
		}
		return c.expect(replyBytes)
	})
}

func keyExists(s *Site, key string) (bool, error) {
	reply, err := s.kv.Do(s.ctx, "EXISTS", key)
	if err != nil {
		return false, err
	}
	n, err := reply.Int()
	return n == 1, err
}

func fillHash(s *Site) error {
	args := []any{"hash"}
	for i := range 50_000 {
		args = append(args, i, "value")
	}
	return errorOf(s.kv.Do(s.ctx, "HSET", args...))
}

func giveUpOnHash(_ *member, c *redisConn) error {
	c.SetDeadline(time.Now().Add(500 * time.Millisecond))
	c.send("HGETALL hash")
	if _, err := c.skip(); !errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	return nil
}

// redisConn is a Redis client that keeps no values, so that thousands of them fit into one process.
type redisConn struct {
	net.Conn
	in *bufio.Reader
}

// dialRedis returns a connection that has the deadline of ctx.
func dialRedis(ctx context.Context, addr string) (*redisConn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	return &redisConn{conn, bufio.NewReaderSize(conn, 32<<10)}, nil
}

// withRedisConn returns a member that calls f with a connection that the node has accepted.
func withRedisConn(f func(*member, *redisConn) error) func(*member) error {
	return func(m *member) error {
		c, err := dialRedis(m.ctx, m.RESP)
		if err != nil {
			return err
		}
		defer c.Close()
		if err := c.call(0, "PING"); err != nil {
			return refusal{err}
		}
		return f(m, c)
	}
}

func (c *redisConn) call(replyBytes int, words string, values ...[]byte) error {
	c.send(words, values...)
	return c.expect(replyBytes)
}

// send writes a command. The next read reports its errors.
func (c *redisConn) send(words string, values ...[]byte) {
	fields := strings.Fields(words)
	out := net.Buffers{fmt.Appendf(nil, "*%d\r\n", len(fields)+len(values))}
	for _, word := range fields {
		out = append(out, fmt.Appendf(nil, "$%d\r\n%s\r\n", len(word), word))
	}
	for _, value := range values {
		out = append(out, fmt.Appendf(nil, "$%d\r\n", len(value)), value, []byte("\r\n"))
	}
	out.WriteTo(c.Conn)
}

// expect reads a reply whose strings must have the given total length.
func (c *redisConn) expect(wantBytes int) error {
	got, err := c.skip()
	if err != nil {
		return err
	}
	return wantLength(got, wantBytes)
}

// skip reads a reply, and returns the length of its strings.
func (c *redisConn) skip() (bytes int, err error) {
	line, err := c.in.ReadString('\n')
	if err != nil {
		return 0, err
	}
	text := strings.TrimSpace(line[1:])
	n, _ := strconv.Atoi(text)
	switch {
	case strings.HasPrefix(line, "-NOTAPPLIED"), strings.HasPrefix(line, "-OOM"):
		return 0, refusal{errors.New(text)}
	case line[0] == '-':
		return 0, errors.New(text)
	case line[0] == '$' && n >= 0:
		return n, errorOf(c.in.Discard(n + 2))
	case line[0] == '*':
		for range n {
			elementBytes, err := c.skip()
			if err != nil {
				return 0, err
			}
			bytes += elementBytes
		}
	}
	return bytes, nil
}
