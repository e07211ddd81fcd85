package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/internal/routing"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

const bulkBytes = 100_000

// bulkNode is a Dialer like that of a node's own client. A key that is a duration is answered after that time. All values
// are large.
type bulkNode struct {
	t            *testing.T
	kv           *Client
	refusesDials atomic.Bool
	conns        [16]bulkNodeConn
	dials        atomic.Int32
}

type bulkNodeConn struct {
	isSilent, isClosed atomic.Bool
	// requests does not count probes.
	requests, sendNanos atomic.Int64
	mu                  sync.Mutex
	callback            func([]*flotillav1.Response, error)
}

// withBulkNode runs a test with a client whose first connection is open.
func withBulkNode(t *testing.T, test func(*testing.T, *bulkNode)) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		for _, shard := range f.shards {
			shard.group = 2
		}
		m, err := mapcodec.Decode(f.wireMap())
		if err != nil {
			t.Fatal(err)
		}
		n := &bulkNode{t: t}
		n.kv = f.client(Options{Dialer: n, Maps: fixedMap{m}})
		n.put("k", 0)
		test(t, n)
	})
}

func (n *bulkNode) put(key string, bytes int) {
	n.t.Helper()
	if _, err := n.kv.Put(contextWithTimeout(n.t, 8*time.Second), key, make([]byte, bytes)); err != nil {
		n.t.Error(err)
	}
}

func (n *bulkNode) get(key string) {
	n.t.Helper()
	if _, err := n.kv.Get(contextWithTimeout(n.t, 8*time.Second), key); err != nil && !errors.Is(err, ErrNotFound) {
		n.t.Error(err)
	}
}

func (n *bulkNode) Dial(_ context.Context, _ Target, deliver func([]*flotillav1.Response, error)) (Conn, error) {
	if n.refusesDials.Load() {
		return nil, errBroken
	}
	c := &n.conns[n.dials.Add(1)-1]
	c.callback = deliver
	return c, nil
}

func (c *bulkNodeConn) deliver(err error, responses ...*flotillav1.Response) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.isSilent.Load() && !c.isClosed.Load() {
		c.callback(responses, err)
	}
}

func (c *bulkNodeConn) Send(requests []*flotillav1.Request) error {
	for _, q := range requests {
		p := &flotillav1.Response{Id: q.Id}
		var delay time.Duration
		for _, op := range q.Ops {
			c.requests.Add(1)
			p.Results = append(p.Results, new(flotillav1.Result))
			delay, _ = time.ParseDuration(string(op.GetGet().GetKey()) + string(op.GetPut().GetKey()))
			if q.Session == nil {
				p.Results[0].Value = make([]byte, bulkBytes)
			}
		}
		time.AfterFunc(delay, func() { c.deliver(nil, p) })
	}
	time.Sleep(time.Duration(c.sendNanos.Load()))
	return nil
}

func (c *bulkNodeConn) Close() error {
	c.isClosed.Store(true)
	return nil
}

func TestBulkTrafficHidesNoHalfOpenConnection(t *testing.T) {
	for silent := range 2 {
		t.Run(fmt.Sprint(silent), func(t *testing.T) {
			withBulkNode(t, func(t *testing.T, n *bulkNode) {
				n.put("k", bulkBytes)
				n.conns[silent].isSilent.Store(true)
				go func() {
					for tick.Sleep(t.Context(), 90*time.Millisecond) == nil {
						n.conns[1-silent].deliver(nil)
					}
				}()
				n.put("k", silent*bulkBytes)
			})
		})
	}
}

func TestBulkConnectionsFailAlone(t *testing.T) {
	withBulkNode(t, func(t *testing.T, n *bulkNode) {
		n.put("6s", bulkBytes) // A slow response is no failure.
		n.conns[1].deliver(errBroken)
		time.Sleep(time.Millisecond)
		n.put("k", bulkBytes)
		n.conns[2].deliver(errBroken)
		time.Sleep(time.Millisecond)
		n.refusesDials.Store(true)
		n.put("k", bulkBytes)
		for i, want := range []int64{2, 1, 1} {
			if got := n.conns[i].requests.Load(); got != want {
				t.Errorf("connection %d has carried %d requests, want %d", i, got, want)
			}
		}
	})
}

func TestBulkReadsWaitWhileTheirConnectionDelivers(t *testing.T) {
	withBulkNode(t, func(t *testing.T, n *bulkNode) {
		n.get("k")
		go n.get("1.5s")
		time.AfterFunc(time.Second, func() { n.put("0.7s", 0) })
		n.get("3s")
		if got := n.conns[1].requests.Load(); got != 2 {
			t.Errorf("two reads took %d requests", got)
		}
	})
}

func TestBulkReadsFollowAResponseThatCameTooLate(t *testing.T) {
	withBulkNode(t, func(t *testing.T, n *bulkNode) {
		_, _ = n.kv.Get(contextWithTimeout(t, time.Second), "1.5s")
		time.Sleep(time.Second)
		if n.get("k"); n.conns[1].requests.Load() != 1 {
			t.Error("the next read has used the first connection")
		}
	})
}

func TestBulkRequestsExpireInTheQueue(t *testing.T) {
	withBulkNode(t, func(t *testing.T, n *bulkNode) {
		n.conns[1].sendNanos.Store(int64(time.Second))
		n.put("k", bulkBytes)
		_, _ = n.kv.Put(contextWithTimeout(t, time.Second/2), "k", make([]byte, bulkBytes))
		if time.Sleep(2 * time.Second); n.conns[1].requests.Load() != 1 {
			t.Error("a request was sent after its deadline")
		}
	})
}

func TestBulkConnectionToAnotherClusterLeavesWritesInDoubt(t *testing.T) {
	withBulkNode(t, func(t *testing.T, n *bulkNode) {
		n.put("k", bulkBytes)
		n.refusesDials.Store(true)
		time.AfterFunc(time.Millisecond, func() { n.conns[1].deliver(routing.ErrForeign) })
		if _, err := n.kv.Put(contextWithTimeout(t, time.Second), "1h", nil); !errors.Is(err, ErrUnknownOutcome) {
			t.Errorf("got %v, want an unknown outcome", err)
		}
	})
}
