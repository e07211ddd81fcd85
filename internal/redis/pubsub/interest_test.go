package pubsub

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// TestBitsAreThoseOfTheProtocol pins the interest bits, because nodes of different releases must agree on them.
func TestBitsAreThoseOfTheProtocol(t *testing.T) {
	got := []uint32{bitOf(Channels, []byte("news")), bitOf(ShardChannels, []byte("news")), bitOf(Patterns, []byte("news*"))}
	if want := []uint32{15967, 4557, 66638}; !slices.Equal(got, want) {
		t.Errorf("the bits are %v, want %v", got, want)
	}
}

func TestAPatternWantsWhatItMatches(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	text := func(letters string) []byte {
		b := slices.Repeat([]byte("x"), r.IntN(2)*(prefixBytesMax-2))
		for range r.IntN(5) {
			b = append(b, letters[r.IntN(len(letters))])
		}
		return b
	}
	for range 20_000 {
		pattern, channel := text(`aab*?[]\`), text("aab*")
		var i interest
		i.flip(bitOf(Patterns, pattern))
		if glob.Match(pattern, channel) && !i.wants(newOutgoing(&flotillav1.Publication{Channel: channel})) {
			t.Fatalf("%q does not want %q", pattern, channel)
		}
	}
}

// tap intercepts the Publish streams to a node.
type tap struct {
	service
	// old makes each side treat the other as release 0.3.0.
	old bool
	// delay is added to each reply.
	delay time.Duration
	// cut drops all replies.
	cut               atomic.Bool
	batches, messages atomic.Int64
}

type tappedStream struct {
	flotillav1.PubSub_PublishServer
	*tap
}

func (t *tap) Publish(stream flotillav1.PubSub_PublishServer) error {
	return t.service.Publish(tappedStream{stream, t})
}

func (s tappedStream) Recv() (*flotillav1.PublishBatch, error) {
	batch, err := s.PubSub_PublishServer.Recv()
	if err == nil {
		batch.Ask = batch.Ask && !s.old
		s.batches.Add(1)
		s.messages.Add(int64(len(batch.Messages)))
	}
	return batch, err
}

func (s tappedStream) Send(r *flotillav1.PublishReply) error {
	time.Sleep(s.delay)
	if s.cut.Load() {
		return nil
	}
	return s.PubSub_PublishServer.Send(r)
}

// tap restarts a node with a tap, and waits until the leases of its previous process have expired.
func (w *world) tap(n *testNode, t *tap) *tap {
	n.stop()
	w.start(n, func(s *grpc.Server) {
		t.hub = n.Hub
		flotillav1.RegisterPubSubServer(s, t)
	})
	time.Sleep(grantTime)
	return t
}

func TestMessagesGoOnlyToNodesWithSubscribers(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 3)
		here, there := w.nodes[0], w.nodes[1]
		seen, old := w.tap(there, new(tap)), w.tap(w.nodes[2], &tap{old: true})
		box := new(mailbox)
		there.Subscribe(Channels, "news", box)
		there.Subscribe(ShardChannels, "orders", box)
		there.Subscribe(Patterns, "user:7:*", box)
		published := int64(0)
		publish := func(space Space, channel string, want int) {
			t.Helper()
			published++
			before := seen.messages.Load()
			receivers := here.publish(space, channel, "x")
			if sent := seen.messages.Load() - before; receivers != want || sent != int64(want) {
				t.Fatalf("%s: %d receivers of %d messages, want %d", channel, receivers, sent, want)
			}
		}
		for _, pause := range []time.Duration{0, 10 * leaseTime} {
			time.Sleep(pause)
			publish(Channels, "orders", 0)
			publish(ShardChannels, "orders", 1)
			publish(Channels, "news", 1)
			publish(ShardChannels, "news", 0)
			publish(Channels, "user:7:mail", 1)
			publish(Channels, "user:8:mail", 0)
			publish(ShardChannels, "user:7:mail", 0)
		}
		there.Unsubscribe(Channels, "news", box)
		time.Sleep(leaseTime)
		publish(Channels, "other", 0)
		before := seen.batches.Load()
		for range 300 {
			publish(Channels, "news", 0)
			time.Sleep(10 * time.Millisecond)
		}
		if n := seen.batches.Load() - before; n > 5 {
			t.Errorf("%d batches in three seconds", n)
		}
		before = seen.batches.Load()
		time.Sleep(time.Minute)
		if seen.batches.Load() > before+1 {
			t.Error("an idle node renews its lease")
		}
		if got := old.messages.Load(); got != published || here.Stats().Dropped != 0 {
			t.Errorf("an old node has got %d messages of %d: %+v", got, published, here.Stats())
		}
	})
}

// TestNoMessageAfterASubscriptionIsLost subscribes at random points of a lease, while updates of subscriptions
// reach the publishers with a delay.
func TestNoMessageAfterASubscriptionIsLost(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		const delay = 20 * time.Millisecond
		w := newWorld(t, 3)
		there := w.nodes[2]
		w.tap(there, &tap{delay: delay})
		var clients sync.WaitGroup
		for client := range 4 {
			clients.Go(func() {
				r, box := rand.New(rand.NewPCG(uint64(client), 1)), new(mailbox)
				for range 100 {
					time.Sleep(time.Duration(r.IntN(3)*r.IntN(1500)) * time.Millisecond)
					channel, began := fmt.Sprint("c", r.IntN(3)), time.Now()
					there.Subscribe(Channels, channel, box)
					if took := time.Since(began); took > 10*delay {
						t.Errorf("a subscription took %v", took)
					}
					payload := fmt.Sprint(r.Int())
					w.nodes[r.IntN(2)].publish(Channels, channel, payload)
					if !slices.Contains(box.take(), channel+"="+payload) {
						t.Errorf("a message on %s was lost", channel)
					}
					there.Unsubscribe(Channels, channel, box)
				}
			})
		}
		clients.Wait()
	})
}

// TestASubscriptionOutwaitsLeases checks that Subscribe waits for a lease to expire if it cannot notify the
// holder. The holder may be unreachable, may have ended its stream, or may have got the lease before this node
// restarted.
func TestASubscriptionOutwaitsLeases(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 2)
		here, there := w.nodes[0], w.nodes[1]
		seen := w.tap(there, new(tap))
		subscribe := func(what string, want time.Duration) {
			t.Helper()
			began := time.Now()
			there.Subscribe(Channels, what, new(mailbox))
			if took := time.Since(began); (took - want).Abs() > 10*time.Millisecond {
				t.Errorf("%s: a subscription took %v, want %v", what, took, want)
			}
		}
		subscribe("no publisher", 0)
		here.publish(Channels, "other", "x")
		seen.cut.Store(true)
		subscribe("deaf", grantTime)
		if len(here.interested([]keyspace.Message{{Channel: []byte("deaf")}})) == 0 {
			t.Error("a message is left out after the lease")
		}
		// Publishing requests a new lease.
		here.publish(Channels, "deaf", "x")
		here.stop()
		subscribe("ended", grantTime-answerTime)
		subscribe("long ended", 0)
		there.stop()
		w.start(there, nil)
		subscribe("restarted", grantTime)
	})
}

// TestProgramsAskOnlyNodesWithSubscribers checks that only interested nodes are asked for their number of
// receivers.
func TestProgramsAskOnlyNodesWithSubscribers(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 3)
		here := w.nodes[0]
		w.nodes[1].Subscribe(Patterns, "n*", new(mailbox))
		here.publish(Channels, "news", "x")
		messages := []keyspace.Message{{Channel: []byte("other")}, {Channel: []byte("news")}}
		if asked := here.interested(messages); len(asked) != 1 || asked[0].node != 2 {
			t.Errorf("%d nodes are asked", len(asked))
		}
		if got := here.Receivers(messages); !slices.Equal(got, []int{0, 1}) {
			t.Errorf("the receivers are %v", got)
		}
	})
}
