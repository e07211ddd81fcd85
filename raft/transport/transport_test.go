package transport

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestMessagesArriveInOrder(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		a, b := startPair(t)
		const n = 5000
		for i := 1; i <= n; i += 10 {
			var ms []raft.Message
			for j := i; j < i+10; j++ {
				ms = append(ms, numberedMessage(j))
			}
			a.Send(2, ms)
		}
		wait.For(t, "all messages arrive", func() bool { return b.messageCount(1) == n })
		for i, m := range b.messagesFrom(1) {
			if m.Term != raft.Term(i+1) {
				t.Fatalf("message %d arrived at position %d", m.Term, i+1)
			}
		}
		s := a.Stats()
		if s.MessagesSent != n || s.BatchesSent > n/10+10 {
			t.Errorf("%d messages in %d batches: they are not batched", s.MessagesSent, s.BatchesSent)
		}
	})
}

// TestBothWaysAmongThree checks that each of three nodes reaches the other two, and sends nothing to itself.
func TestBothWaysAmongThree(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		nodes := []*testNode{startNode(t, nodeSpec{id: 1}), startNode(t, nodeSpec{id: 2}), startNode(t, nodeSpec{id: 3})}
		introduce(t, nodes...)
		awaitUp(t, nodes...)
		for _, from := range nodes {
			for _, to := range nodes {
				from.Send(to.id, []raft.Message{numberedMessage(int(from.id))})
			}
		}
		for _, to := range nodes {
			for _, from := range nodes {
				if from != to {
					wait.For(t, "message arrives", func() bool { return to.messageCount(from.id) == 1 })
				}
			}
			if to.messageCount(to.id) != 0 {
				t.Errorf("node %d sent a message to itself", to.id)
			}
		}
		if got := len(nodes[0].Clocks()); got != 3 {
			t.Errorf("%d clocks, want 3", got)
		}
	})
}

// TestWallClock checks that a node uses Options.Wall as its own clock, and reports that time to its peers.
func TestWallClock(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		const wallMs = 1_000_000
		a := startNode(t, nodeSpec{id: 1, editOptions: func(o *Options) { o.Wall = func() int64 { return wallMs } }})
		b := startNode(t, nodeSpec{id: 2})
		introduce(t, a, b)
		awaitUp(t, a, b)
		if ms, ok := a.Clock(1); !ok || ms != wallMs {
			t.Errorf("the node reads its own clock as %d (ok: %v), want the value of Options.Wall", ms, ok)
		}
		if ms, ok := b.Clock(1); !ok || ms < wallMs || ms > wallMs+time.Second.Milliseconds() {
			t.Errorf("the peer reads the node's clock as %d (ok: %v), want about the value of Options.Wall", ms, ok)
		}
	})
}

// A stalled receiver must never block its sender, or cost it more memory than the queues.
func TestStalledReceiverIsBounded(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		const queueBytes, largeBytes = 1 << 20, 100 << 10
		a := startNode(t, nodeSpec{id: 1, editOptions: func(o *Options) { o.Limits.QueueBytes = queueBytes; o.Limits.BatchBytes = 256 << 10 }})
		b := startNode(t, nodeSpec{id: 2})
		introduce(t, a, b)
		awaitUp(t, a, b)
		gate := make(chan struct{})
		b.recorder.mu.Lock()
		b.gate = gate
		b.recorder.mu.Unlock()
		var releaseOnce sync.Once
		release := func() { releaseOnce.Do(func() { close(gate) }) }
		defer release()

		const n = 10_000
		start := time.Now()
		send := func(count, size, queuedMax int) {
			for i := 1; i <= count; i++ {
				a.Send(2, []raft.Message{largeMessage(i, size)})
				if q := a.Peers()[0]; q.QueueBytes > queuedMax {
					t.Fatalf("%d bytes wait in messages of %d, %d are allowed", q.QueueBytes, size, queuedMax)
				}
			}
		}
		send(n, 3<<10, queueBytes)
		if took := time.Since(start); took > 0 {
			t.Errorf("Send blocked: %v for %d messages", took, n)
		}
		wait.For(t, "old messages are dropped", func() bool { return a.Stats().DroppedQueueFull > n/2 })
		if !a.Alive(2) || !b.Alive(1) {
			t.Error("a slow handler made a node look dead, although liveness has its own stream")
		}
		release()
		wait.For(t, "the newest message arrives", func() bool {
			got := b.messagesFrom(1)
			return len(got) > 0 && got[len(got)-1].Term == n
		})

		// Large entries also fill the queue of the detour.
		secondGate := make(chan struct{})
		defer close(secondGate)
		b.recorder.mu.Lock()
		b.gate = secondGate
		b.recorder.mu.Unlock()
		send(1000, largeBytes, 2*queueBytes+2*largeBytes)
	})
}

func TestReconnectsToARestartedPeer(t *testing.T) {
	for _, newPort := range []bool{false, true} {
		t.Run(fmt.Sprintf("newPort=%v", newPort), func(t *testing.T) {
			loopback.Virtual(t, func(t *testing.T) {
				a, b := startPair(t)
				b.stop()
				wait.For(t, "the death is noticed", func() bool { return !a.Alive(2) })
				spec := nodeSpec{id: 2, boot: 2}
				if !newPort {
					spec.addr = b.addr
				}
				b2 := startNode(t, spec)
				introduce(t, a, b2)
				awaitUp(t, a, b2)
				a.Send(2, []raft.Message{numberedMessage(7)})
				wait.For(t, "message arrives at the new process", func() bool { return b2.messageCount(1) > 0 })
				wait.For(t, "events", func() bool { return a.eventLine() == "up 2/1, down 2, up 2/2" })
				if boot, _ := a.Boot(2); boot != 2 {
					t.Errorf("boot %d, want 2", boot)
				}
			})
		})
	}
}

// A reset connection must mark the peer as down at once, without waiting for SuspectAfter. This saves an election
// timeout.
func TestAResetConnectionMarksThePeerDownAtOnce(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		longTimeout := func(o *Options) { o.Timing.SuspectAfter = time.Hour }
		a, b := startNode(t, nodeSpec{id: 1, editOptions: longTimeout}), startNode(t, nodeSpec{id: 2, editOptions: longTimeout})
		introduce(t, a, b)
		awaitUp(t, a, b)
		b.stop()
		wait.For(t, "the reset is noticed", func() bool { return a.eventLine() == "up 2/1, down 2" })
	})
}

// A reset of the peer's connection to this node must count too, because it may be the only sign of a failure.
func TestAResetIncomingConnectionMarksThePeerDown(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		longTimeout := func(o *Options) { o.Timing.SuspectAfter = time.Hour }
		network := newFaultyNet(t)
		a := startNode(t, nodeSpec{id: 1, editOptions: func(o *Options) { longTimeout(o); o.Dial = network.dial }})
		b := startNode(t, nodeSpec{id: 2, editOptions: longTimeout})
		introduce(t, a, b)
		awaitUp(t, a, b)
		network.refuse(true)
		network.cut() // Cut a's connections, and leave b's open.
		wait.For(t, "b notices", func() bool { return b.eventLine() == "up 1/1, down 1" })
		network.refuse(false)
		wait.For(t, "b sees a again", func() bool { return b.eventLine() == "up 1/1, down 1, up 1/1" })
	})
}

func TestASilentPeerIsMarkedDown(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		network := newFaultyNet(t)
		a := startNode(t, nodeSpec{id: 1, editOptions: func(o *Options) { o.Dial = network.dial }})
		b := startNode(t, nodeSpec{id: 2})
		introduce(t, a, b)
		awaitUp(t, a, b)
		// Stall a's connections, so that b receives nothing from a, while a still receives from b.
		heal := network.stall()
		defer heal()
		timing := a.opts.Timing
		time.Sleep(timing.SuspectAfter + timing.PingInterval)
		if b.Alive(1) {
			t.Error("b does not suspect a, which is silent")
		}
		wait.For(t, "a suspects b, which receives nothing", func() bool { return !a.Alive(2) })
		heal()
		awaitUp(t, a, b)
	})
}

// A connection may silently stop carrying data. The nodes must reconnect without waiting for the keepalive to notice.
func TestHalfOpenConnections(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		network := newFaultyNet(t)
		dial := func(o *Options) { o.Dial = network.dial }
		a, b := startNode(t, nodeSpec{id: 1, editOptions: dial}), startNode(t, nodeSpec{id: 2, editOptions: dial})
		introduce(t, a, b)
		awaitUp(t, a, b)
		start := time.Now()
		network.makeHalfOpen()
		wait.For(t, "the silence is noticed", func() bool { return !a.Alive(2) && !b.Alive(1) })
		awaitUp(t, a, b)
		if took := time.Since(start); took > keepaliveTime/2 {
			t.Errorf("the nodes took %v to reconnect", took)
		}
		a.Send(2, []raft.Message{numberedMessage(1)})
		wait.For(t, "messages flow again", func() bool { return b.messageCount(1) > 0 })
	})
}

// A node that learns of a failure from a reset, not from silence, must also replace its own half-open connection.
func TestHalfOpenAfterAReset(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		netA, netB := newFaultyNet(t), newFaultyNet(t)
		a := startNode(t, nodeSpec{id: 1, editOptions: func(o *Options) { o.Dial = netA.dial }})
		b := startNode(t, nodeSpec{id: 2, editOptions: func(o *Options) { o.Dial = netB.dial }})
		introduce(t, a, b)
		awaitUp(t, a, b)
		start := time.Now()
		netB.makeHalfOpen()
		netA.cut()
		wait.For(t, "b notices", func() bool { return b.eventLine() == "up 1/1, down 1" })
		awaitUp(t, a, b)
		if took := time.Since(start); took > keepaliveTime*3/4 {
			t.Errorf("the nodes took %v to reconnect", took)
		}
	})
}

// A peer counts as alive only if messages pass in both directions. Here b can send to a, but a cannot reach b.
func TestOneWayIsNotAlive(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		network := newFaultyNet(t)
		network.refuse(true)
		a := startNode(t, nodeSpec{id: 1, editOptions: func(o *Options) { o.Dial = network.dial }})
		b := startNode(t, nodeSpec{id: 2})
		introduce(t, a, b)
		wait.For(t, "a hears b", func() bool { l, _ := a.Liveness(2); return l.Boot == 1 && a.Stats().PingsReceived > 10 })
		if a.Alive(2) || b.Alive(1) {
			t.Fatalf("a considers b alive: %v, and b considers a alive: %v; want neither, because only b's messages arrive", a.Alive(2), b.Alive(1))
		}
		if got := a.eventLine() + b.eventLine(); got != "" {
			t.Errorf("the handlers saw the events %q, want none", got)
		}
		network.refuse(false)
		awaitUp(t, a, b)
	})
}

// A send that is blocked on a dead peer must be canceled, so that messages flow again as soon as the peer is back.
func TestSuspicionCancelsABlockedSend(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		network := newFaultyNet(t)
		a := startNode(t, nodeSpec{id: 1, editOptions: func(o *Options) { o.Dial = network.dial }})
		b := startNode(t, nodeSpec{id: 2})
		introduce(t, a, b)
		awaitUp(t, a, b)
		heal := network.stall()
		defer heal()
		for i := 1; i <= 100; i++ {
			a.Send(2, []raft.Message{largeMessage(i, 200<<10)})
		}
		wait.For(t, "the stream is cancelled", func() bool { return a.Stats().StreamsCancelled > 0 })
		wait.For(t, "the queued messages are dropped", func() bool { return a.Peers()[0].QueueMessages == 0 })
		heal()
		awaitUp(t, a, b)
		wait.For(t, "messages flow again", func() bool {
			a.Send(2, []raft.Message{numberedMessage(1000)})
			got := b.messagesFrom(1)
			return len(got) > 0 && got[len(got)-1].Term == 1000
		})
	})
}

func TestStrangersAreRefused(t *testing.T) {
	for _, c := range []struct {
		name string
		spec nodeSpec
		// expectedID is the node ID that a expects at the address.
		expectedID raft.NodeID
		wantText   string
	}{
		{name: "another cluster", spec: nodeSpec{id: 2, cluster: "another"}, expectedID: 2, wantText: "cluster"},
		{name: "another node at the address", spec: nodeSpec{id: 3}, expectedID: 2, wantText: "node 3 listens at this address"},
		{name: "a second node with our id", spec: nodeSpec{id: 1, boot: 9}, expectedID: 2, wantText: "node 1 listens at this address"},
	} {
		t.Run(c.name, func(t *testing.T) {
			loopback.Virtual(t, func(t *testing.T) {
				a, b := startNode(t, nodeSpec{id: 1}), startNode(t, c.spec)
				if err := errors.Join(a.SetAddr(c.expectedID, b.addr), b.SetAddr(1, a.addr)); err != nil {
					t.Fatal(err)
				}
				a.Send(c.expectedID, []raft.Message{numberedMessage(1)})
				wait.For(t, "b refuses", func() bool { return b.Stats().StreamsRefused >= 2 })
				wait.For(t, "a knows why", func() bool {
					conn := a.peer(c.expectedID).currentConn()
					conn.mu.Lock()
					defer conn.mu.Unlock()
					return strings.Contains(conn.lastLogged, c.wantText)
				})
				if b.messageCount(1) != 0 || a.Alive(c.expectedID) || a.eventLine() != "" {
					t.Errorf("%d messages arrived, the peer is alive: %v, and the events are %q; want no contact at all", b.messageCount(1), a.Alive(c.expectedID), a.eventLine())
				}
			})
		})
	}
}

// If two processes run as the same node, its peers keep the one that they are connected to, and tell the other to stop.
// Once the first process is gone, they accept the second.
func TestTwins(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		twinErrors := make(chan error, 100)
		a := startNode(t, nodeSpec{id: 1})
		first := startNode(t, nodeSpec{id: 2, boot: 5, editOptions: func(o *Options) {
			o.OnTwin = func(err error) { t.Errorf("OnTwin was called for the first process: %v", err) }
		}})
		introduce(t, a, first)
		awaitUp(t, a, first)
		second := startNode(t, nodeSpec{id: 2, boot: 6, editOptions: func(o *Options) {
			o.Timing.TwinAfter = 200 * time.Millisecond
			o.OnTwin = func(err error) {
				select {
				case twinErrors <- err:
				default:
				}
			}
		}})
		if err := second.SetAddr(1, a.addr); err != nil {
			t.Fatal(err)
		}
		select {
		case err := <-twinErrors:
			if !strings.Contains(err.Error(), "node 2 is already running: node 1 is connected") {
				t.Error(err)
			}
		case <-time.After(10 * time.Second):
			t.Fatal("OnTwin was not called for the second process")
		}
		if boot, _ := a.Boot(2); boot != 5 || !a.Alive(2) || a.eventLine() != "up 2/5" {
			t.Errorf("the peer knows boot number %d and saw the events %s, want only the first process with boot number 5", boot, a.eventLine())
		}
		first.stop()
		introduce(t, a, second)
		awaitUp(t, a, second)
		if boot, _ := a.Boot(2); boot != 6 {
			t.Errorf("after the first process has stopped, the peer knows boot number %d, want 6", boot)
		}
	})
}

func TestAPeerThatLeavesSaysSo(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		a, b := startPair(t)
		if a.Leaving(2) || b.Leaving(1) {
			t.Fatal("a node counts as leaving before Leave was called")
		}
		b.Leave()
		wait.For(t, "a knows that b is leaving", func() bool { return a.Leaving(2) })
		if !a.Alive(2) || b.Leaving(1) {
			t.Error("want b still alive, and a not leaving")
		}
	})
}

// A refused node keeps retrying as long as it runs. Each side must log its own reason once, and the other side's reason
// once.
func TestRefusalsAreLoggedOnce(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		// The logger writes under a lock. Read each log only after its node has stopped.
		var logs [2]bytes.Buffer
		var nodes [2]*testNode
		for i := range nodes {
			nodes[i] = startNode(t, nodeSpec{id: raft.NodeID(i + 1), cluster: fmt.Sprint("cluster-", i), editOptions: func(o *Options) {
				o.Logger = slog.New(slog.NewTextHandler(&logs[i], nil))
				o.Timing.RefusedPause = time.Millisecond
			}})
		}
		introduce(t, nodes[:]...)
		for _, n := range nodes {
			wait.For(t, "refusals", func() bool { return n.Stats().StreamsRefused > 10 })
		}
		for i, n := range nodes {
			n.stop()
			for _, line := range []string{"stream refused", "peer refuses this node"} {
				if got := strings.Count(logs[i].String(), line); got != 1 {
					t.Errorf("node %d has logged %q %d times, want once:\n%s", n.id, line, got, logs[i].String())
				}
			}
		}
	})
}

func TestRemovedPeer(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		a, b := startPair(t)
		a.RemovePeer(2)
		wait.For(t, "the handler is told", func() bool { return a.eventLine() == "up 2/1, down 2" })
		before := a.Stats().DroppedUnknownPeer
		a.Send(2, []raft.Message{numberedMessage(1)})
		if a.Stats().DroppedUnknownPeer != before+1 {
			t.Error("a message to a removed peer was not dropped")
		}
		wait.For(t, "b hears nothing any more", func() bool { return !b.Alive(1) })
		if a.Alive(2) || len(a.Peers()) != 0 {
			t.Error("a removed peer is still there")
		}
		introduce(t, a, b)
		awaitUp(t, a, b)
		wait.For(t, "it can come back", func() bool { return a.eventLine() == "up 2/1, down 2, up 2/1" })
	})
}

// TestTooLargeForAnyPeer checks that a message above messageBytesMax is dropped, and that the others of the same Send
// arrive.
func TestTooLargeForAnyPeer(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		a, b := startPair(t)
		a.Send(2, []raft.Message{numberedMessage(1), largeMessage(2, messageBytesMax+1), numberedMessage(3), largeMessage(4, 12<<20)})
		wait.For(t, "the others arrive", func() bool { return b.messageCount(1) == 3 })
		if a.Stats().DroppedTooLarge != 1 {
			t.Errorf("%d dropped as too large, want 1", a.Stats().DroppedTooLarge)
		}
	})
}

func TestLifeCycle(t *testing.T) {
	tr, err := New(Options{})
	if err != nil {
		t.Fatal(err)
	}
	tr.Send(2, []raft.Message{numberedMessage(1)}) // A message sent before Start is dropped.
	if err := tr.SetAddr(2, "127.0.0.1:1"); !errors.Is(err, ErrNotStarted) {
		t.Errorf("SetAddr before Start returned %v, want ErrNotStarted", err)
	}
	for _, id := range []Identity{{}, {ClusterID: "x", Self: 1}, {ClusterID: "x", Boot: 1}, {Self: 1, Boot: 1}} {
		if tr.Start(id, newRecorder()) == nil {
			t.Errorf("identity %+v was accepted", id)
		}
	}
	id := Identity{ClusterID: "x", Self: 1, Boot: 1}
	if err := tr.Start(id, newRecorder()); err != nil {
		t.Fatal(err)
	}
	if tr.Start(id, newRecorder()) == nil {
		t.Error("a second Start succeeded")
	}
	tr.Close()
	tr.Close()
	if err := tr.SetAddr(2, "127.0.0.1:1"); !errors.Is(err, ErrClosed) {
		t.Errorf("SetAddr after Close returned %v, want ErrClosed", err)
	}
	if err := tr.SendSnapshot(t.Context(), 2, SnapshotHeader{}, nil); !errors.Is(err, ErrClosed) {
		t.Errorf("SendSnapshot after Close returned %v, want ErrClosed", err)
	}
	for _, bad := range []Options{
		{Limits: Limits{QueueBytes: -1}},
		{Limits: Limits{BatchBytes: 16 << 20}},
		{Timing: Timing{SuspectAfter: 150 * time.Millisecond}},
		{Timing: Timing{PingInterval: -1}},
	} {
		if _, err := New(bad); err == nil {
			t.Errorf("options %+v were accepted", bad)
		}
	}
}

func TestNoGoroutineIsLeft(t *testing.T) {
	wantNoGoroutineLeft(t, func() {
		// This test runs in real time, where a busy machine can delay pings.
		overTCP := func(o *Options) { o.Dial, o.Timing.SuspectAfter = nil, time.Hour }
		a, b, c := startNode(t, nodeSpec{id: 1, editOptions: overTCP}), startNode(t, nodeSpec{id: 2, editOptions: overTCP}), startNode(t, nodeSpec{id: 3, editOptions: overTCP})
		introduce(t, a, b, c)
		awaitUp(t, a, b, c)
		a.SetAddr(4, porttest.ClosedAddr(t))
		a.Send(2, []raft.Message{numberedMessage(1)})
		a.Send(4, []raft.Message{numberedMessage(1)})
		wait.For(t, "arrival", func() bool { return b.messageCount(1) == 1 })
		c.Close() // c's gRPC server keeps running.
		wait.For(t, "the end of c is noticed", func() bool { return !a.Alive(3) && !b.Alive(3) })
		a.RemovePeer(2)
		a.stop()
		b.stop()
		c.stop()
	})
}

// A node must stay up even if its ping timer does not fire: when a peer's ping arrives, it sends its own overdue ping.
// Here b's timer is set to an hour and never fires. But b's clock runs so fast that an hour passes in 36 ms, so its
// pings are overdue.
func TestLatePingsAreSentWithoutATimer(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		start := time.Now()
		a := startNode(t, nodeSpec{id: 1})
		b := startNode(t, nodeSpec{id: 2, editOptions: func(o *Options) {
			o.Timing.PingInterval = time.Hour
			o.Timing.SuspectAfter = 10_000 * time.Hour
			o.Clock = func() time.Time { return start.Add(100_000 * time.Since(start)) }
		}})
		introduce(t, a, b)
		wait.For(t, "ten pings", func() bool { return a.counters.pingsReceived.Load() >= 10 && a.Alive(b.id) })
		if sent, limit := a.counters.pingsSent.Load(), 5+2*uint64(time.Since(start)/a.opts.Timing.PingInterval); sent > limit {
			t.Errorf("the other node has sent %d pings, want at most %d: it answers pings although its own are in time", sent, limit)
		}
	})
}
