package multiraft

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestAStuckWorkerOverTheRealTransport blocks a worker. Its node must look dead to the others until the worker
// continues. The node must still respond to local calls, and log where the worker is stuck.
func TestAStuckWorkerOverTheRealTransport(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		var log syncedBuffer
		c := newCluster(t, 3, func(o *Options) {
			o.Workers = 2
			o.Timing.StuckAfter = 2 * time.Second
			if o.Self == 1 {
				o.Logger = slog.New(slog.NewTextHandler(&log, nil))
			}
		})
		c.group(3, 1, 2, 3)
		c.mustPropose(3, "a")
		wait.For(c.t, "node 1 leads", func() bool {
			leader := c.currentLeader(3)
			if leader != nil && leader != c.node(1) {
				_ = leader.host.Transfer(3, 1) // Another node won the election, so move the leadership to replica 1.
			}
			return leader == c.node(1)
		})
		wait.For(c.t, "its group sleeps", func() bool { return c.node(1).host.Stats().Awake == 0 })
		release := make(chan struct{})
		resume := sync.OnceFunc(func() { close(release) })
		t.Cleanup(resume)
		c.node(1).host.workerOf(3).inbox.call(func() { <-release })
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if start, err := time.Now(), c.node(1).host.Drain(ctx); err == nil || time.Since(start) > 200*time.Millisecond {
			t.Errorf("with a stuck worker, Drain took %v and returned %v; want an error within 200 ms", time.Since(start), err)
		}
		wait.For(c.t, "another node leads", func() bool {
			m, _, ok := c.node(2).host.Leader(3)
			return ok && m.Node != 1
		})
		if c.node(2).tr.Alive(1) {
			t.Error("node 2 considers node 1 alive, although a worker of node 1 is stuck")
		}
		if stats := c.node(1).host.Stats(); stats.Standstills != 1 {
			t.Errorf("the host was stuck %d times, want once", stats.Standstills)
		}
		if _, ok := c.node(1).host.Status(3); ok {
			t.Error("a stuck worker has answered")
		}
		wait.For(c.t, "the log says where it hangs", func() bool {
			return strings.Contains(log.String(), "TestAStuckWorkerOverTheRealTransport") && strings.Contains(log.String(), `what="worker 1`)
		})
		resume()
		wait.For(c.t, "the node is alive again", func() bool { return c.node(2).tr.Alive(1) && c.node(1).tr.Alive(2) })
		c.mustPropose(3, "b")
		c.waitForAgreement(3, 2)
	})
}

// syncedBuffer is a log that can be read while it is written.
type syncedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *syncedBuffer) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.Write(p)
}

func (s *syncedBuffer) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.String()
}
