package client

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// trickleDialer makes connections on which the response to the first read takes three seconds, and delays all behind it.
// Every node claims to lead.
type trickleDialer struct {
	// bytesPerSecond is the rate at which that response arrives.
	bytesPerSecond int
	reads          atomic.Int32
}

func (d *trickleDialer) Dial(_ context.Context, _ Target, deliver func([]*flotillav1.Response, error)) (Conn, error) {
	return &trickleConn{dialer: d, incoming: inflow{callback: deliver}}, nil
}

type trickleConn struct {
	dialer   *trickleDialer
	incoming inflow
}

func (c *trickleConn) Send(requests []*flotillav1.Request) error {
	for _, q := range requests {
		response := &flotillav1.Response{Id: q.Id, Results: []*flotillav1.Result{{}}}
		if isRead := q.Group != 0 && !wire.IsLeaderProbe(q); isRead && c.dialer.reads.Add(1) == 1 {
			for range 300 {
				time.Sleep(time.Second / 100)
				c.incoming.count(c.dialer.bytesPerSecond / 100)
			}
		}
		c.incoming.deliver([]*flotillav1.Response{response}, nil)
	}
	return nil
}

func (c *trickleConn) Close() error { return nil }

// A follower read leaves a silent node after half a second. At 1 Mbit/s, inflow must report progress before that.
func TestAFollowerReadStaysWhileItsResponseArrives(t *testing.T) {
	for bytesPerSecond, wantReads := range map[int]int32{0: 2, 1e6 / 8: 1} {
		loopback.Virtual(t, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			d := &trickleDialer{bytesPerSecond: bytesPerSecond}
			m, err := mapcodec.Decode(f.wireMap())
			if err != nil {
				t.Fatal(err)
			}
			c := f.client(Options{Dialer: d, Maps: fixedMap{m}})
			if _, err := c.Get(contextWithTimeout(t, 5*time.Second), "k", Follower()); err != nil {
				t.Fatal(err)
			}
			if reads := d.reads.Load(); reads != wantReads {
				t.Errorf("at %d bytes a second, the read was sent %d times, want %d", bytesPerSecond, reads, wantReads)
			}
		})
	}
}
