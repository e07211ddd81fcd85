package door

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// slowConn pauses before each read.
type slowConn struct {
	net.Conn
	pause time.Duration
}

func (c slowConn) Read(b []byte) (int, error) {
	time.Sleep(c.pause)
	return c.Conn.Read(b[:min(len(b), 16<<10)])
}

// largeBytes is the size of a response for which dial leaves room once.
const largeBytes = 1 << 20

// dial connects a client that takes only 64 KiB of a response until it is asked to receive it.
func (c *stuckCluster) dial(pause time.Duration) *grpc.ClientConn {
	c.server.room.free, c.server.room.limit = largeBytes/16, largeBytes*3/2
	cc, err := grpc.NewClient("passthrough:///a.etcd.test", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			near, far := net.Pipe()
			c.server.options.Listener.(*branch).give(far)
			return slowConn{near, pause}, nil
		}))
	if err != nil {
		c.Fatal(err)
	}
	c.Cleanup(func() {
		cc.Close()
		time.Sleep(pause)
	})
	return cc
}

func (c *stuckCluster) withLargeRange() {
	c.others = func(op string, _ []byte) (reply.Reply, bool) {
		if op != "range" {
			return reply.Reply{}, false
		}
		args, _ := encode(&pb.RangeResponse{Header: store.Header(1, 2),
			Kvs: []*mvccpb.KeyValue{{Key: []byte("a"), Value: make([]byte, largeBytes)}}})
		return reply.Bulk(args[3]), true
	}
}

func (c *stuckCluster) roomIsTaken() bool {
	synctest.Wait()
	r := c.server.room
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.first != nil || r.shared != 0
}

func TestARangeHoldsItsRoomUntilItIsSent(t *testing.T) {
	for _, then := range []string{"reads", "cancels", "leaves", "stays silent"} {
		withPort(t, func(c *stuckCluster) {
			c.withLargeRange()
			cc := c.dial(0)
			ctx, cancel := context.WithCancel(c.Context())
			defer cancel()
			s, err := cc.NewStream(ctx, new(grpc.StreamDesc), pb.KV_Range_FullMethodName)
			if err != nil || s.SendMsg(virtual.All(0)) != nil {
				c.Fatal("the call does not begin: ", err)
			}
			time.Sleep(sendTimeout - time.Second)
			if err := c.get(c.caller(idleGroup, "b")); !errors.Is(err, errNoRoom) {
				c.Fatalf("a range beside one that is not read: %v", err)
			}
			a := new(pb.RangeResponse)
			switch then {
			case "reads":
				if err := s.RecvMsg(a); err != nil || len(a.Kvs[0].Value) != largeBytes {
					c.Errorf("the response: %v", err)
				}
			case "cancels":
				cancel()
			case "leaves":
				cc.Close()
			case "stays silent":
				if time.Sleep(2 * time.Second); s.RecvMsg(a) == nil {
					c.Error("the node has kept the response")
				}
			}
			if c.roomIsTaken() {
				c.Errorf("the client %s, and the room is still taken", then)
			}
		})
	}
}

func TestASlowClientGetsALargeRange(t *testing.T) {
	withPort(t, func(c *stuckCluster) {
		c.withLargeRange()
		began := time.Now()
		_, err := pb.NewKVClient(c.dial(time.Second/2)).Range(c.Context(), virtual.All(0))
		if took := time.Since(began); err != nil || took <= sendTimeout || c.roomIsTaken() {
			c.Errorf("after %v: %v; the room is taken: %v", took, err, c.roomIsTaken())
		}
	})
}

func TestALargeRevisionHoldsItsRoomUntilItIsSent(t *testing.T) {
	withPort(t, func(c *stuckCluster) {
		p := &past{perRead: 1}
		p.add(0, "-")
		p.add(0, "-")
		p.add(largeBytes, "k1", "k2", "k3", "k4", "k5") // more than one read of the history completes
		c.withPast(p)
		cc := c.dial(0)
		c.server.room.limit = 8 * largeBytes
		s, err := pb.NewWatchClient(cc).Watch(c.Context(), grpc.MaxCallRecvMsgSize(8*largeBytes))
		q := &pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: true, StartRevision: 2}
		create := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: q}}
		if err != nil || s.Send(create) != nil {
			c.Fatal("the call does not begin: ", err)
		}
		if time.Sleep(time.Second); !c.roomIsTaken() {
			c.Error("a revision that is not read takes no room")
		}
		for _, events := range []int{0, 5} {
			if a, err := s.Recv(); err != nil || len(a.Events) != events {
				c.Fatalf("%d events (%v), want %d", len(a.GetEvents()), err, events)
			}
		}
		if c.roomIsTaken() {
			c.Error("the room is still taken")
		}
	})
}
