package resp

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/routing/nodeapi"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// flakyCluster puts the model behind the real client. It has two nodes, which respond in any order.
type flakyCluster struct {
	*model
	shardMap *shardmap.Map
	// answer returns the response to a request, or nil if the request never gets one.
	answer func(*flotillav1.Request) *flotillav1.Response
}

func newFlakyCluster(m *model, answer func(*flotillav1.Request) *flotillav1.Response) *flakyCluster {
	members := []shardmap.Member{{Replica: 1, Node: 1}, {Replica: 2, Node: 2}}
	c := &flakyCluster{model: m, answer: answer, shardMap: &shardmap.Map{
		ClusterID: "test", Revision: 1,
		Shards: make([]shardmap.Assignment, len(m.shards)),
		Groups: []shardmap.Group{{ID: 2, Members: members}},
		Nodes:  []shardmap.Node{{ID: 1, Addr: "one:1"}, {ID: 2, Addr: "two:2"}},
	}}
	for i := range c.shardMap.Shards {
		c.shardMap.Shards[i] = shardmap.Assignment{Group: raft.GroupID(2), Generation: 1}
	}
	return c
}

func (c *flakyCluster) Current() *shardmap.Map   { return c.shardMap }
func (c *flakyCluster) Changed() <-chan struct{} { return nil }
func (c *flakyCluster) Refresh(uint64)           {}

// Dial connects to one of the nodes.
func (c *flakyCluster) Dial(_ context.Context, _ client.Target, deliver func([]*flotillav1.Response, error)) (client.Conn, error) {
	return &flakyConn{cluster: c, deliver: deliver}, nil
}

type flakyConn struct {
	cluster *flakyCluster
	// mu is held while deliver runs.
	mu      sync.Mutex
	closed  bool
	deliver func([]*flotillav1.Response, error)
}

func (k *flakyConn) Send(requests []*flotillav1.Request) error {
	for _, req := range requests {
		k.cluster.work <- func() {
			var resp *flotillav1.Response
			answer := func(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
				if r := k.cluster.answer(q); r != nil {
					done(r, nil)
				}
			}
			opsLane(answer).Submit(req, func(r *flotillav1.Response, _ error) { resp = r })
			if resp == nil {
				return
			}
			resp.Id = req.Id
			k.mu.Lock()
			defer k.mu.Unlock()
			if !k.closed {
				k.deliver([]*flotillav1.Response{resp}, nil)
			}
		}
	}
	return nil
}

func (k *flakyConn) Close() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.closed = true
	return nil
}

// clientBackend adapts a client to the Backend interface.
type clientBackend struct {
	*client.Client
	info func() Info
}

func (b clientBackend) Info() Info                      { return b.info() }
func (b clientBackend) Identity() Info                  { return b.info() }
func (b clientBackend) Leader(raft.GroupID) raft.NodeID { return 1 }
func (b clientBackend) NewLane() Lane                   { return nodeapi.NewLane(b.Client) }

// startClient starts a server whose backend is a real client of the model.
func startClient(t testing.TB, m *model, answer func(*flotillav1.Request) *flotillav1.Response, adjust func(*Options)) *Server {
	t.Helper()
	cluster := newFlakyCluster(m, answer)
	c, err := client.New(client.Options{Maps: cluster, Dialer: cluster})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return start(t, clientBackend{c, m.Info}, adjust)
}

func busyResponse() *flotillav1.Response { return &flotillav1.Response{Code: flotillav1.Code_BUSY} }

// TestOrderThroughRetries sends a pipeline through the real client, while a tenth of all requests are refused and
// retried later. No command may overtake an earlier one on its shard, and none may take effect twice.
func TestOrderThroughRetries(t *testing.T) {
	m := newModel(8, 4)
	t.Cleanup(m.close)
	s := startClient(t, m, func(req *flotillav1.Request) *flotillav1.Response {
		if rand.IntN(10) == 0 {
			return busyResponse()
		}
		return m.do(req)
	}, nil)
	c := dial(t, s.Addr().String())
	const rounds, keys = 600, 20
	var in, want bytes.Buffer
	for i := range rounds {
		for _, key := range []string{"n", "m", "o" + strconv.Itoa(i%keys)} {
			n := strconv.Itoa(i + 1)
			if key[0] == 'o' {
				n = strconv.Itoa(i/keys + 1)
			}
			in.WriteString(array("INCR", key) + array("GET", key))
			fmt.Fprintf(&want, ":%s\r\n$%d\r\n%s\r\n", n, len(n), n)
		}
	}
	go c.nc.Write(in.Bytes())
	got := make([]byte, want.Len())
	if _, err := io.ReadFull(c.r, got); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want.Bytes()) {
		t.Fatal("a command overtook another of its shard, or took effect twice")
	}
}

// TestClientErrors sends commands through the client to a cluster that is always busy, and to one that never responds.
// A command without effect must get an error that says so. A write with an unknown outcome must not.
func TestClientErrors(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		m := newModel(8, 4)
		t.Cleanup(m.close)
		var isSilent atomic.Bool
		s := startClient(t, m, func(*flotillav1.Request) *flotillav1.Response {
			if isSilent.Load() {
				return nil
			}
			return busyResponse()
		}, func(o *Options) { o.RequestTimeout = 100 * time.Millisecond })
		c := dial(t, s.Addr().String())
		isNotApplied := func(reply string) bool { return strings.HasPrefix(reply, "-NOTAPPLIED ") }
		isUnknown := func(reply string) bool { return strings.HasPrefix(reply, "-"+errUnknownOutcome) }
		for _, args := range [][]string{{"GET", "k"}, {"DBSIZE"}} {
			if got := c.do(args...); !isNotApplied(got) {
				t.Errorf("%q at a busy cluster got %q, want NOTAPPLIED", args, got)
			}
		}
		// An attempt of the write may be in flight when it times out.
		if got := c.do("INCR", "n"); !isNotApplied(got) && !isUnknown(got) {
			t.Errorf("INCR at a busy cluster got %q, want NOTAPPLIED or UNKNOWN", got)
		}
		isSilent.Store(true)
		if got := c.do("GET", "k"); !isNotApplied(got) {
			t.Errorf("GET at a silent cluster got %q, want NOTAPPLIED", got)
		}
		if got := c.do("INCR", "n"); !isUnknown(got) {
			t.Errorf("INCR at a silent cluster got %q, want UNKNOWN", got)
		}
	})
}

// lateWrites is a cluster that can hold writes back without a response. It applies them long after their callers have
// timed out, unless the client has closed their sequence numbers, which forbids them to take effect.
type lateWrites struct {
	model *model

	mu        sync.Mutex
	holdsBack bool
	heldBack  []*flotillav1.Request
	// closed holds the closed sequence numbers. The tests have only one shard and one session.
	closed map[uint64]bool
}

func (l *lateWrites) answer(req *flotillav1.Request) *flotillav1.Response {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case req.GetOutcome() != nil:
		l.closed[req.GetOutcome().GetSeq()] = true
		return &flotillav1.Response{Outcome: flotillav1.OutcomeState_NOT_APPLIED}
	case l.holdsBack && req.GetSession() != nil:
		l.heldBack = append(l.heldBack, req)
		return nil
	}
	return l.model.do(req)
}

func (l *lateWrites) setHoldBack(on bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.holdsBack = on
}

// apply applies the requests that were held back.
func (l *lateWrites) apply(t *testing.T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.heldBack) == 0 {
		t.Fatal("no write was kept back")
	}
	for _, req := range l.heldBack {
		if !l.closed[req.GetSession().GetSeq()] {
			l.model.do(req)
		}
	}
	l.heldBack = nil
}

// TestALateWriteOvertakesNothing lets a write time out, runs later commands on the same connection and shard, and then
// tries to apply the write.
func TestALateWriteOvertakesNothing(t *testing.T) {
	for _, test := range []struct {
		name string
		// Each of these fields holds inline commands and their expected replies. The first runs before the late write
		// is applied, and the second afterwards.
		beforeApply, afterApply [2]string
	}{
		{"write", [2]string{"SET k new\r\nGET k", "+OK\r\n$3\r\nnew\r\n"}, [2]string{"GET k", "$3\r\nnew\r\n"}},
		{"read", [2]string{"GET k", "$-1\r\n"}, [2]string{"GET k", "$-1\r\n"}},
		{"transaction", [2]string{"MULTI\r\nEXISTS k\r\nEXEC", "+OK\r\n+QUEUED\r\n*1\r\n:0\r\n"}, [2]string{"EXISTS k", ":0\r\n"}},
		{"in steps", [2]string{"DBSIZE", ":0\r\n"}, [2]string{"DBSIZE", ":0\r\n"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			loopback.Virtual(t, func(t *testing.T) {
				m := newModel(1, 4)
				t.Cleanup(m.close)
				cluster := &lateWrites{model: m, closed: make(map[uint64]bool), holdsBack: true}
				s := startClient(t, m, cluster.answer, func(o *Options) { o.RequestTimeout = 100 * time.Millisecond })
				c := dial(t, s.Addr().String())
				if got := c.do("SET", "k", "late"); !strings.HasPrefix(got, "-"+errUnknownOutcome) {
					t.Fatalf("the write was answered %q, want UNKNOWN", got)
				}
				cluster.setHoldBack(false)
				c.exchange(test.beforeApply)
				cluster.apply(t)
				c.exchange(test.afterApply)
			})
		})
	}
}

// exchange sends the inline commands in the first element at once, and compares their replies with the second.
func (c *rawClient) exchange(commandsAndReplies [2]string) {
	c.t.Helper()
	c.send(commandsAndReplies[0] + "\r\n")
	got := make([]byte, len(commandsAndReplies[1]))
	if _, err := io.ReadFull(c.r, got); err != nil || string(got) != commandsAndReplies[1] {
		c.t.Errorf("%q was answered %q (%v), want %q", commandsAndReplies[0], got, err, commandsAndReplies[1])
	}
}
