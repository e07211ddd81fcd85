package pubsub

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// fakeStream is a fake Subscribe stream. If stalled is true, the client does not read. Like gRPC, the stream then still
// accepts one non-empty response.
type fakeStream struct {
	flotillav1.Channels_SubscribeServer
	access.OnBehalfOf
	ctx context.Context
	// users is nil if permissions are not checked.
	users   *access.Users
	owner   *admit.Owner
	stalled bool
	// receivedBytes counts the bytes received.
	receivedBytes int
	err           error
}

func (c *fakeStream) Context() context.Context { return c.ctx }

func (c *fakeStream) User() *access.User {
	if c.users == nil {
		return nil
	}
	return c.users.Table().UserOrNobody("app")
}

func (c *fakeStream) SendMsg(m any) error {
	if c.stalled && c.receivedBytes > 0 {
		<-c.ctx.Done()
		return c.ctx.Err()
	}
	c.receivedBytes += mem.BufferSlice(m.(wire.Encoded)).Len()
	return nil
}

func (c *fakeStream) subscribe(t *testing.T, h *Hub, pattern string) *fakeStream {
	ctx, cancel := context.WithCancel(t.Context())
	c.ctx = access.WithCaller(admit.WithOwner(ctx, c.owner), c)
	go func() {
		defer cancel()
		c.err = channelService{hub: h}.Subscribe(&flotillav1.SubscribeRequest{Patterns: [][]byte{[]byte(pattern)}}, c)
	}()
	synctest.Wait()
	return c
}

func singleNodeHub(t *testing.T) *Hub {
	m := &shardmap.Map{ClusterID: "c"}
	h := New(Options{Identity: func() (string, raft.NodeID) { return "c", 1 }, Map: func() *shardmap.Map { return m }})
	t.Cleanup(h.Close)
	return h
}

func publishAndWait(h *Hub, channel string, payload []byte) {
	h.Publish(Channels, []byte(channel), payload, func(int) {})
	synctest.Wait()
}

func TestListenersShareAMessage(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h, payload := singleNodeHub(t), make([]byte, 4<<20)
		var calls []*fakeStream
		for i := range 200 {
			calls = append(calls, (&fakeStream{stalled: true}).subscribe(t, h, fmt.Sprintf("[n%d]ews", i/2)))
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		publishAndWait(h, "news", payload)
		runtime.ReadMemStats(&after)
		if n := after.TotalAlloc - before.TotalAlloc; n > uint64(10*len(payload)) {
			t.Errorf("%d bytes were allocated for one message, want at most 10 times its size", n)
		}
		for _, c := range calls {
			if c.err != nil || c.receivedBytes < len(payload) {
				t.Fatalf("a listener got %d bytes and the error %v, want the whole message and no error", c.receivedBytes, c.err)
			}
		}
	})
}

// TestStalledListenersMakeRoom checks that the oldest stalled listeners are dropped first
// when memory runs out. Messages that are being sent count towards the limit.
func TestStalledListenersMakeRoom(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h, payload := singleNodeHub(t), make([]byte, 30<<20)
		healthy := new(fakeStream).subscribe(t, h, "*")
		var stalled []*fakeStream
		for i := range 10 {
			stalled = append(stalled, (&fakeStream{stalled: true}).subscribe(t, h, fmt.Sprint(i)))
			publishAndWait(h, fmt.Sprint(i), payload)
		}
		for i, c := range stalled {
			if wantEnded := i < 2; (c.err != nil) != wantEnded || c.receivedBytes == 0 {
				t.Errorf("stalled listener %d got %d bytes and the error %v, want some bytes, and an error only for the two oldest", i, c.receivedBytes, c.err)
			}
		}
		if healthy.err != nil || healthy.receivedBytes < len(stalled)*len(payload) {
			t.Errorf("the healthy listener got %d bytes and the error %v, want all messages and no error", healthy.receivedBytes, healthy.err)
		}
		h.stop()
		synctest.Wait()
		if s := &h.backlogs; s.bytes != 0 || len(s.openBacklogs) != 0 {
			t.Errorf("%d listeners are left, with %d bytes", len(s.openBacklogs), s.bytes)
		}
	})
}

func TestListenersReserveMemory(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h, gate := singleNodeHub(t), admit.NewCounted(16*listenerOverheadBytes, func() int { return 0 }, nil)
		defer gate.Close()
		greedy := gate.Connect(admit.GRPC, "greedy", nil)
		var last *fakeStream
		for range 16 {
			last = (&fakeStream{owner: greedy}).subscribe(t, h, "*")
		}
		if last.err != errNoRoom {
			t.Errorf("the last of many listeners got %v, want errNoRoom", last.err)
		}
		if other := (&fakeStream{owner: gate.Connect(admit.GRPC, "other", nil)}).subscribe(t, h, "*"); other.err != nil {
			t.Errorf("the listener of another connection got %v", other.err)
		}
		h.stop()
		synctest.Wait()
		if n := gate.Stats().Standing; n != 0 {
			t.Errorf("%d bytes are still reserved", n)
		}
	})
}

func TestAStalledListenerEnds(t *testing.T) {
	for name, c := range map[string]struct {
		cause func(*Hub, *access.Users)
		want  codes.Code
	}{
		"time": {func(*Hub, *access.Users) { time.Sleep(sendTimeMax) }, codes.ResourceExhausted},
		"backlog": {func(h *Hub, _ *access.Users) {
			publishAndWait(h, "news", nil)
			publishAndWait(h, "news", make([]byte, listenerBytesMax))
		}, codes.ResourceExhausted},
		"stop":       {func(h *Hub, _ *access.Users) { h.stop() }, codes.Unavailable},
		"suspension": {func(_ *Hub, u *access.Users) { u.Suspend(true) }, codes.Unavailable},
		"revocation": {func(_ *Hub, u *access.Users) {
			u.Follow(&shardmap.Map{Revision: 2, Access: shardmap.Access{Revision: 2}})
		}, codes.PermissionDenied},
	} {
		bubble.Test(t, func(t *testing.T) {
			h, users := singleNodeHub(t), access.NewUsers()
			app := shardmap.User{Name: "app", Rules: "on\n+@all\n&*", Revision: 1}
			users.Follow(&shardmap.Map{Revision: 1, Access: shardmap.Access{Revision: 1, Users: []shardmap.User{app}}})
			l := (&fakeStream{stalled: true, users: users}).subscribe(t, h, "*")
			publishAndWait(h, "news", make([]byte, sendAheadBytes))
			if h.Stats().Patterns != 1 {
				t.Fatalf("%s: the listener is not subscribed: %v", name, l.err)
			}
			c.cause(h, users)
			time.Sleep(listenerHeartbeat)
			synctest.Wait()
			if status.Code(l.err) != c.want {
				t.Errorf("%s: got %v, want %v", name, l.err, c.want)
			}
		})
	}
}
