package main

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"time"
)

// mixedCommands selects pipelines that alternate SET and GET, which redis-benchmark cannot send.
const mixedCommands = "SET and GET"

// measureMixed sends pipelines that alternate SET and GET, with the same settings and keys as
// redis-benchmark.
func measureMixed(ctx context.Context, o options, s *system, before usage) (numbers, error) {
	const connections, pipelineDepth = 64, 16
	callers := make([]caller, connections)
	begin := time.Now()
	var group sync.WaitGroup
	for i := range callers {
		group.Go(func() {
			c := &callers[i]
			if c.err = c.sendMixed(ctx, o, s.resp, max(1, o.requests/connections/pipelineDepth), pipelineDepth); c.err != nil {
				c.failures++
			}
		})
	}
	group.Wait()
	took := time.Since(begin)
	after, err := s.servers.sampleUsage()
	if err != nil {
		return numbers{}, err
	}
	n, err := summarise(callers, took)
	n.recordUsage(before, after, took)
	return n, err
}

// sendMixed sends pipelines on one connection. It reads all replies of a pipeline before it sends the
// next.
func (c *caller) sendMixed(ctx context.Context, o options, addr string, pipelines, pipelineDepth int) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	replies, values := bufio.NewReader(conn), newValues(o.valueSize)
	var out []byte
	for range pipelines {
		out = out[:0]
		for range pipelineDepth / 2 {
			out = fmt.Appendf(out, "*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$%d\r\n%s\r\n",
				rand.IntN(o.keys), o.valueSize, values.next())
			out = fmt.Appendf(out, "*2\r\n$3\r\nGET\r\n$16\r\nkey:%012d\r\n", rand.IntN(o.keys))
		}
		sentAt := time.Now()
		if _, err := conn.Write(out); err != nil {
			return err
		}
		for range pipelineDepth {
			if err := skipReply(replies); err != nil {
				return err
			}
			c.latencies = append(c.latencies, time.Since(sentAt))
		}
	}
	return nil
}

// skipReply reads a status or a string.
func skipReply(replies *bufio.Reader) error {
	line, err := replies.ReadSlice('\n')
	switch {
	case err != nil:
		return err
	case line[0] == '+' || string(line) == "$-1\r\n":
		return nil
	case line[0] != '$' || len(line) < len("$0\r\n"):
		return fmt.Errorf("the reply is %q", line)
	}
	size, err := strconv.Atoi(string(line[1 : len(line)-2]))
	if err == nil {
		_, err = replies.Discard(size + 2)
	}
	return err
}
