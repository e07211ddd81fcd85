//go:build process && long

package process

import (
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestOnceExamples runs the programs in examples/once through a proxy that loses replies. Each increment must count
// exactly once, and get its own reply.
func TestOnceExamples(t *testing.T) {
	const increments = 40
	var want strings.Builder
	for i := range increments {
		fmt.Fprintln(&want, i+1)
	}
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	for _, l := range []library{
		python("redis-py", "once_example.py", "python3-redis", "redis"),
		withRedisRB("once_example.rb"),
		javaScript("ioredis", "once_example.js", "ioredis"),
		withPHPRedis("once_example.php"),
	} {
		t.Run(l.name, func(t *testing.T) {
			l.skipIfMissing(t)
			proxy := startReplyDropper(t, c.RESP(0), c.RESP(1), c.RESP(2))
			out, err := runProgram(t, slices.Concat(l.program, []string{l.name, fmt.Sprint(increments)}), []string{proxy.addr})
			if err != nil || out != want.String() {
				t.Errorf("want the replies 1 to %d, got (%v):\n%s", increments, err, out)
			}
			if got, err := c.Redis(0).Get(t.Context(), l.name).Int(); got != increments {
				t.Errorf("the counter is %d (%v), want %d", got, err, increments)
			}
			if droppedReplies := proxy.integerReplies.Load() / dropEvery; droppedReplies < increments/dropEvery {
				t.Errorf("only %d replies were lost", droppedReplies)
			}
		})
	}
}

const dropEvery = 10

// replyDropper is a proxy that closes the connection instead of relaying every tenth integer reply. It assigns
// connections to nodes round-robin. Clients must not pipeline, so that each read returns one reply.
type replyDropper struct {
	addr string
	// integerReplies counts the integer replies, including the dropped ones.
	integerReplies atomic.Int64
}

func startReplyDropper(t *testing.T, nodes ...string) *replyDropper {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	d := &replyDropper{addr: listener.Addr().String()}
	var running sync.WaitGroup
	running.Go(func() {
		for i := 0; ; i++ {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			node, err := net.Dial("tcp", nodes[i%len(nodes)])
			if err != nil {
				client.Close()
				continue
			}
			running.Go(func() { io.Copy(node, client); node.Close() })
			running.Go(func() { d.relayReplies(client, node); client.Close() })
		}
	})
	t.Cleanup(func() { listener.Close(); running.Wait() })
	return d
}

func (d *replyDropper) relayReplies(client, node net.Conn) {
	for buffer := make([]byte, 64<<10); ; {
		n, err := node.Read(buffer)
		if err != nil {
			return
		}
		if buffer[0] == ':' && d.integerReplies.Add(1)%dropEvery == 0 {
			return
		}
		if _, err := client.Write(buffer[:n]); err != nil {
			return
		}
	}
}
