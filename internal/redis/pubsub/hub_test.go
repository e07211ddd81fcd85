package pubsub

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestMessagesReachAllNodes(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 3)
		boxes := make([]mailbox, 3)
		for i, n := range w.nodes {
			n.Subscribe(Channels, "news", &boxes[i])
		}
		w.nodes[1].Subscribe(Patterns, "n*", &boxes[1])
		w.nodes[2].Subscribe(ShardChannels, "news", &boxes[2])
		for i, n := range w.nodes {
			if got := n.publish(Channels, "news", fmt.Sprint(i)); got != 4 {
				t.Errorf("node %d reached %d subscriptions, want 4", i+1, got)
			}
			if got := n.publish(Channels, "other", "x"); got != 0 {
				t.Errorf("node %d reached %d subscriptions of a channel without any", i+1, got)
			}
			if got := n.publish(ShardChannels, "news", "s"); got != 1 {
				t.Errorf("node %d reached %d subscriptions of the shard channel, want 1", i+1, got)
			}
		}
		want := [][]string{
			{"news=0", "news=1", "news=2"},
			{"news=0", "n*news=0", "news=1", "n*news=1", "news=2", "n*news=2"},
			{"news=0", "news=s", "news=1", "news=s", "news=2", "news=s"},
		}
		for i := range boxes {
			if got := boxes[i].take(); !slices.Equal(got, want[i]) {
				t.Errorf("node %d got %q, want %q", i+1, got, want[i])
			}
		}
		for i, n := range w.nodes {
			if got := n.Count(Channels, [][]byte{[]byte("news"), []byte("other")}); !slices.Equal(got, []uint64{3, 0}) {
				t.Errorf("node %d counts %v subscribers, want [3 0]", i+1, got)
			}
			if got := n.List(Patterns, []byte("*")); len(got) != 1 || string(got[0]) != "n*" {
				t.Errorf("node %d lists the patterns %q, want only n*", i+1, got)
			}
			messages := []keyspace.Message{{Channel: []byte("other")}, {Channel: []byte("news")}, {Channel: []byte("news"), Shard: true}, {Channel: []byte("nothing")}}
			if got := n.Receivers(messages); !slices.Equal(got, []int{0, 4, 1, 1}) {
				t.Errorf("node %d counts the receivers %v, want [0 4 1 1]", i+1, got)
			}
			if got := n.List(Channels, []byte("x*")); len(got) != 0 {
				t.Errorf("node %d lists the channels %q for x*, want none", i+1, got)
			}
		}
		w.nodes[0].Unsubscribe(Channels, "news", &boxes[0])
		if got := w.nodes[0].publish(Channels, "news", "last"); got != 3 {
			t.Errorf("reached %d subscriptions after the end of one, want 3", got)
		}
		if got := boxes[0].take(); len(got) != 0 {
			t.Errorf("after the end of its subscription a client got %q", got)
		}
		if s := w.nodes[0].Stats(); s.Channels != 0 || s.Dropped != 0 || s.Published != 4 {
			t.Errorf("got the statistics %+v, want no channels, nothing dropped and 4 messages published", s)
		}
	})
}

// TestScriptsOfOtherNodes checks that a node can fetch a script from another node.
func TestScriptsOfOtherNodes(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 3)
		if got := w.nodes[0].Script("a"); got != nil {
			t.Errorf("found %q at nodes without scripts", got)
		}
		w.nodes[2].HandleScripts(func(sha1 string) []byte {
			if sha1 == "a" {
				return []byte("return 1")
			}
			return nil
		})
		if got := w.nodes[0].Script("a"); string(got) != "return 1" {
			t.Errorf("found %q, want the script of the third node", got)
		}
		if got := w.nodes[0].Script("b"); got != nil {
			t.Errorf("found %q, which no node has", got)
		}
	})
}

// TestOrder checks that a publisher that does not wait for results loses no message, and that all nodes receive
// its messages in order.
func TestOrder(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 3)
		var boxes [3]mailbox
		for i, n := range w.nodes {
			n.Subscribe(Channels, "c", &boxes[i])
		}
		// This is more than a queue can hold.
		const messages = 100_000
		var answered, receivers atomic.Int64
		for i := range messages {
			w.nodes[0].Publish(Channels, []byte("c"), fmt.Append(nil, i), func(n int) { receivers.Add(int64(n)); answered.Add(1) })
		}
		wait.For(t, "all results", func() bool { return answered.Load() == messages })
		if dropped := w.nodes[0].Stats().Dropped; dropped != 0 {
			t.Errorf("%d messages were dropped", dropped)
		}
		for i := range boxes {
			got := boxes[i].take()
			if len(got) != messages {
				t.Fatalf("node %d got %d messages of %d", i+1, len(got), messages)
			}
			for j, m := range got {
				if m != fmt.Sprint("c=", j) {
					t.Fatalf("node %d got the message %s at position %d", i+1, m, j)
				}
			}
		}
	})
}

// TestANodeThatReturns checks that a restarted node receives messages as soon as it serves again, even after a
// long outage.
func TestANodeThatReturns(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 2)
		local, remote := w.nodes[0], w.nodes[1]
		for round := range 5 {
			box := new(mailbox)
			remote.Subscribe(Channels, "c", box)
			wait.For(t, "publishers wait for the node's answers again", func() bool { return local.publish(Channels, "c", "x") == 1 })
			if got := box.take(); len(got) == 0 {
				t.Fatalf("round %d: the node has not got the message", round)
			}
			remote.stop()
			local.publish(Channels, "c", "lost")
			for range 100 {
				// These calls must not wait for the stopped node.
				local.publish(Channels, "c", "lost")
			}
			// Vary the outage, to hit different phases of the reconnect backoff.
			time.Sleep(time.Duration(round) * 300 * time.Millisecond)
			w.start(remote, nil)
			firstBox := new(mailbox)
			remote.Subscribe(Channels, "first", firstBox)
			local.publish(Channels, "first", "x")
			wait.For(t, "the first message after the restart arrives", func() bool { return len(firstBox.take()) == 1 })
		}
	})
}

// silentService accepts messages but never acknowledges them.
type silentService struct {
	flotillav1.UnimplementedPubSubServer
}

func (silentService) Publish(stream flotillav1.PubSub_PublishServer) error {
	stream.Recv()
	stream.Send(new(flotillav1.PublishReply))
	<-stream.Context().Done()
	return nil
}

// TestANodeThatDoesNotAnswer checks that a silent node delays a publisher only once, and that its queue stays
// bounded.
func TestANodeThatDoesNotAnswer(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 2)
		local, remote := w.nodes[0], w.nodes[1]
		remote.stop()
		w.start(remote, func(s *grpc.Server) { flotillav1.RegisterPubSubServer(s, silentService{}) })
		start := time.Now()
		const messages = 100
		payload, done := make([]byte, 1<<20), make(chan int, 1)
		for range messages {
			local.Publish(Channels, []byte("c"), payload, func(receivers int) { done <- receivers })
			<-done
		}
		if elapsed := time.Since(start); elapsed < responseTimeout || elapsed > responseTimeout+100*time.Millisecond {
			t.Errorf("the publisher has waited for %v, want about responseTimeout", elapsed)
		}
		p := local.peers()[0]
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.bytes > queueBytesMax || local.Stats().Dropped == 0 {
			t.Errorf("%d bytes wait, and %d messages were dropped; want at most queueBytesMax, and some dropped", p.bytes, local.Stats().Dropped)
		}
	})
}

// hangingService never responds to GetScript.
type hangingService struct {
	flotillav1.UnimplementedPubSubServer
	queries *atomic.Int32
}

func (s hangingService) GetScript(ctx context.Context, _ *flotillav1.GetScriptRequest) (*flotillav1.GetScriptResponse, error) {
	s.queries.Add(1)
	<-ctx.Done()
	return nil, ctx.Err()
}

// TestADeafNode checks that a node that failed to respond to a query is skipped by the next one.
func TestADeafNode(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 2)
		local, remote := w.nodes[0], w.nodes[1]
		remote.stop()
		var queries atomic.Int32
		w.start(remote, func(s *grpc.Server) { flotillav1.RegisterPubSubServer(s, hangingService{queries: &queries}) })
		wait.For(t, "the node is asked", func() bool { local.Script("a"); return queries.Load() > 0 })
		for range 3 {
			local.Script("b")
		}
		if n := queries.Load(); n != 1 {
			t.Errorf("the unresponsive node was queried %d times, want 1", n)
		}
	})
}

// TestPrograms checks that the messages of programs (transactions and scripts) arrive in commit order, and before the
// programs complete.
func TestPrograms(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 2)
		var box, shardBox mailbox
		w.nodes[1].Subscribe(Channels, "c", &box)
		w.nodes[1].Subscribe(ShardChannels, "c", &shardBox)
		var pending sync.WaitGroup
		var wrongCounts atomic.Int64
		const programCount = 1000
		var want []string
		for i := range programCount {
			first, second := fmt.Append(nil, i), fmt.Append(nil, i, "b")
			want = append(want, fmt.Sprintf("c=%s", first), fmt.Sprintf("c=%s", second))
			messages := []keyspace.Message{{Channel: []byte("c"), Payload: first}, {Channel: []byte("c"), Shard: true}, {Channel: []byte("none")}, {Channel: []byte("c"), Payload: second}}
			pending.Add(1)
			w.nodes[0].PublishAll(messages, func(receivers []int) {
				defer pending.Done()
				if !slices.Equal(receivers, []int{1, 1, 0, 1}) {
					wrongCounts.Add(1)
				}
			})
		}
		pending.Wait()
		if wrongCounts.Load() > 0 {
			t.Errorf("%d programs were told a wrong number of receivers", wrongCounts.Load())
		}
		if got := box.take(); !slices.Equal(got, want) {
			t.Errorf("%d messages, want %d in order: %.300q", len(got), len(want), got)
		}
		if got := shardBox.take(); len(got) != programCount {
			t.Errorf("%d shard messages, want %d", len(got), programCount)
		}
	})
}

func TestBroadcast(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 3)
		var got [3]atomic.Int64
		for i, n := range w.nodes {
			n.Handle("load", func(payload []byte) { got[i].Add(int64(len(payload))) })
		}
		if missed := w.nodes[2].Broadcast("load", []byte("abc")); missed != 0 {
			t.Errorf("%d nodes have missed the broadcast, want 0", missed)
		}
		w.nodes[1].stop()
		if missed := w.nodes[2].Broadcast("load", []byte("d")); missed != 1 {
			t.Errorf("%d nodes have missed the broadcast, want only the one that is down", missed)
		}
		for i, want := range []int64{4, 3, 4} {
			if got[i].Load() != want {
				t.Errorf("node %d got %d bytes, want %d", i+1, got[i].Load(), want)
			}
		}
	})
}

// TestTheMapChanges checks that messages reach nodes that join the map, and that publishers do not wait for
// removed ones.
func TestTheMapChanges(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 3)
		fullMap := w.shardMap.Load()
		reducedMap := *fullMap
		reducedMap.Revision, reducedMap.Nodes = 2, slices.Clone(fullMap.Nodes)
		reducedMap.Nodes[2].State = shardmap.NodeRemoved
		var boxes [3]mailbox
		for i, n := range w.nodes {
			n.Subscribe(Channels, "c", &boxes[i])
		}
		local := w.nodes[0]
		if got := local.publish(Channels, "c", "1"); got != 3 {
			t.Errorf("%d receivers, want 3", got)
		}
		w.shardMap.Store(&reducedMap)
		if got := local.publish(Channels, "c", "2"); got != 2 {
			t.Errorf("%d receivers, want 2", got)
		}
		restoredMap := *fullMap
		restoredMap.Revision = 3
		w.shardMap.Store(&restoredMap)
		if got := local.publish(Channels, "c", "3"); got != 3 {
			t.Errorf("%d receivers, want 3", got)
		}
		if got := boxes[2].take(); !slices.Equal(got, []string{"c=1", "c=3"}) {
			t.Errorf("the node got %q, want only the messages from when it was in the map", got)
		}
	})
}

// TestAnOlderStreamEnds checks that a replaced stream is closed. Otherwise its remaining messages could
// interleave with those of the new stream.
func TestAnOlderStreamEnds(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 1)
		h, older, newer := w.nodes[0].Hub, new(inbound), new(inbound)
		// Both streams come from node 7.
		h.senders.adopt(7, older)
		if _, err := h.receiveAll(older, new(flotillav1.PublishBatch)); err != nil {
			t.Error(err)
		}
		h.senders.adopt(7, newer)
		if _, err := h.receiveAll(older, new(flotillav1.PublishBatch)); err == nil {
			t.Error("the replaced stream still delivers messages")
		}
		h.senders.remove(7, older)
		if _, err := h.receiveAll(newer, new(flotillav1.PublishBatch)); err != nil || h.senders.streams[7] != newer {
			t.Errorf("removing the replaced stream has affected the new one (error %v)", err)
		}
	})
}

// A publisher that waits for a slow node would wait forever if its message were dropped.
func TestAMessageThatIsWaitedForDoesNotExpire(t *testing.T) {
	p := newPeer(new(Hub), 2 /* id */, func() {})
	message, longAgo := outgoing{Publication: new(flotillav1.Publication)}, time.Now().Add(-2*queuedTimeMax)
	p.queue = []entry{{message: message, queuedAt: longAgo}, {message: message, queuedAt: longAgo, tally: new(tally)}}
	p.expire(time.Now())
	if len(p.queue) != 1 || p.queue[0].tally == nil {
		t.Errorf("the queue is %+v, want only the message for which a publisher waits", p.queue)
	}
}

func TestTheQueuesOfAllPeersShareALimit(t *testing.T) {
	const peers, messageBytes = 16, 1 << 20
	share := Options{}.Admission.Share(16)
	for _, test := range []struct{ silentPeers, queuedMin, queuedMax int }{
		{silentPeers: 1, queuedMin: queueBytesMax - 2*messageBytes, queuedMax: queueBytesMax},
		{silentPeers: peers, queuedMin: share - peers*messageBytes, queuedMax: 2 * share},
	} {
		loopback.Virtual(t, func(t *testing.T) {
			w := newWorld(t, 1+peers)
			for _, remote := range w.nodes[1 : 1+test.silentPeers] {
				remote.stop()
			}
			local, payload, done := w.nodes[0], make([]byte, messageBytes), make(chan int, 1)
			for range 2 * queueBytesMax / messageBytes {
				local.Publish(Channels, []byte("c"), payload, func(receivers int) { done <- receivers })
				<-done
			}
			if queued := int(local.queuedBytes.Load()); queued < test.queuedMin || queued > test.queuedMax {
				t.Errorf("%d bytes are queued, want %+v", queued, test)
			}
			local.Close()
			if queued := local.queuedBytes.Load(); queued != 0 {
				t.Errorf("%d bytes are still counted after Close", queued)
			}
		})
	}
}
