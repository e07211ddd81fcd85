package transport

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// startUnpartnered returns nodes that know each other's addresses, but have no partners.
func startUnpartnered(t *testing.T, n int) (nodes []*testNode, networks []*faultyNet) {
	for i := range n {
		network := newFaultyNet(t)
		node := startNode(t, nodeSpec{id: raft.NodeID(i + 1), editOptions: func(o *Options) { o.Dial = network.dial }})
		node.SetPartners(nil)
		node.ForNode.TellFinder(true)
		nodes = append(nodes, node)
		networks = append(networks, network)
	}
	introduce(t, nodes...)
	return nodes, networks
}

// countPings waits for the given number of seconds, and returns how many pings the node sent meanwhile.
func (n *testNode) countPings(seconds time.Duration) uint64 {
	before := n.Stats().PingsSent
	time.Sleep(seconds * time.Second)
	return n.Stats().PingsSent - before
}

func (f *faultyNet) dialCount() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.conns)
}

func TestTheHigherRequestedPingRateApplies(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		nodes, networks := startUnpartnered(t, 2)
		a, b := nodes[0], nodes[1]
		for _, step := range []struct {
			name   string
			action func()
			// pings is how many pings each node sends in three seconds.
			pings uint64
		}{
			{"nobody requests pings", func() {}, 0},
			{"b is a's partner", func() { a.SetPartners([]raft.NodeID{2}) }, 30},
			{"b is a's partner and the watcher", func() { b.ForNode.WatchAll(true) }, 30},
			{"b is only the watcher", func() { a.SetPartners(nil) }, 3},
			{"b stops being the watcher", func() { b.ForNode.WatchAll(false) }, 0},
			{"a becomes the watcher", func() { a.ForNode.WatchAll(true) }, 3},
		} {
			step.action()
			time.Sleep(time.Second + time.Millisecond)
			for _, n := range nodes {
				other := 3 - n.id
				got := n.countPings(3 /* seconds */)
				if got != step.pings || n.Alive(other) != (got > 0) || n.Silent(other) || n.Stats().PeerDowns > 0 {
					t.Errorf("%s: node %d sends %d pings, want %d; its events: %s", step.name, n.id, got, step.pings, n.eventLine())
				}
			}
		}
		if dials := networks[0].dialCount(); dials != 1 {
			t.Errorf("a node has made %d connections, want 1", dials)
		}
	})
}

func TestAMessageOrALivenessQueryWakesAnIdleConnection(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		nodes, networks := startUnpartnered(t, 2)
		a, b := nodes[0], nodes[1]
		a.Send(2, []raft.Message{numberedMessage(1)})
		time.Sleep(50 * ms)
		if b.messageCount(1) != 1 || !a.Alive(2) || !b.Alive(1) {
			t.Fatalf("%d messages have arrived; events: %q and %q; want one message, and both nodes up", b.messageCount(1), a.eventLine(), b.eventLine())
		}
		time.Sleep(askDuration + time.Second)
		if a.countPings(2*idleTime/time.Second) > 0 || b.Alive(1) {
			t.Error("the pings continue after the message was delivered")
		}
		networks[0].mu.Lock()
		_, err := networks[0].conns[0].Write(nil)
		networks[0].mu.Unlock()
		if err == nil {
			t.Error("the connection is still open")
		}
		defer networks[0].stall()()
		a.Ask(2)
		time.Sleep(testSuspectAfter - ms)
		if a.Silent(2) {
			t.Error("a node counts as silent before SuspectAfter has passed")
		}
		time.Sleep(60 * ms)
		if !a.Silent(2) {
			t.Error("a node that does not answer is not silent")
		}
	})
}

// Node 1 watches all nodes, nodes 2 and 3 are partners, and node 4 pings nobody. Node 4 must learn from node 1 which
// nodes serve.
func TestTheWatcherReportsWhichNodesServe(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		nodes, networks := startUnpartnered(t, 4)
		nodes[0].ForNode.WatchAll(true)
		nodes[1].SetPartners([]raft.NodeID{3})
		wantServes := func(delay time.Duration, node raft.NodeID, serves, current bool) {
			t.Helper()
			time.Sleep(delay)
			if s, c := nodes[3].ForNode.Serves(node); s != serves || c != current {
				t.Errorf("after %v, node %d serves: %t, and that is current: %t; want %t and %t", delay, node, s, c, serves, current)
			}
		}
		wantServes(3*time.Second, 3 /* node */, true /* serves */, true /* current */)
		heal := networks[2].stall()
		wantServes(2*testSuspectAfter+150*ms, 3 /* node */, false /* serves */, true /* current */)
		heal()
		wait.For(t, "it serves again", func() bool { serves, _ := nodes[3].ForNode.Serves(3); return serves })
		nodes[1].Leave()
		wantServes(150*ms, 2 /* node */, false /* serves */, true /* current */)
		nodes[0].stop()
		wantServes(100*ms, 3 /* node */, true /* serves */, false /* current */)
	})
}

func TestASlowPeerKeepsItsConnectionAndGetsMoreTime(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		nodes, networks := startUnpartnered(t, 2)
		a := nodes[0]
		a.SetPartners([]raft.NodeID{2})
		awaitUp(t, nodes...)
		stallRepeatedly := func(times int) {
			for range times {
				heal := networks[0].stall()
				time.Sleep(900 * ms)
				heal()
				time.Sleep(300 * ms)
			}
		}
		stallRepeatedly(3)
		downs := a.Stats().PeerDowns
		stallRepeatedly(20)
		if downsAfter := a.Stats().PeerDowns; downs == 0 || downsAfter > downs || networks[0].dialCount()+networks[1].dialCount() > 2 {
			t.Errorf("the peer was down %d times at first, and %d in all, with %d connections; want it down only at first, and no new connection", downs, downsAfter, networks[0].dialCount())
		}
		time.Sleep(time.Minute)
		if lateness := a.Lateness(); lateness != 0 {
			t.Errorf("a minute later, the peer's timeout is still extended by %v", lateness)
		}
	})
}

func TestConnectionsToASilentPeerAreReplacedMoreAndMoreRarely(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		nodes, networks := startUnpartnered(t, 2)
		nodes[0].SetPartners([]raft.NodeID{2})
		awaitUp(t, nodes...)
		defer networks[0].stall()()
		time.Sleep(time.Minute)
		if dials := networks[0].dialCount(); dials < 5 || dials > 10 {
			t.Errorf("the node made %d connections in a minute, want 5 to 10", dials)
		}
	})
}

// TestALateNodeWaitsLonger checks that a node extends its timeouts if its own timer is late repeatedly, but hardly
// after a single pause.
func TestALateNodeWaitsLonger(t *testing.T) {
	w, now := pauseWatch{suspectAfter: testSuspectAfter, lastCheck: timeAt(0)}, time.Hour
	w.mayMarkDown(timeAt(now))
	if lateness := w.delays.lateness(timeAt(now)); lateness > delayFactor*delayStep {
		t.Errorf("after a single pause, timeouts are extended by %v", lateness)
	}
	for range 5 {
		now += 500 * ms
		w.mayMarkDown(timeAt(now))
	}
	if lateness := w.delays.lateness(timeAt(now)); lateness < time.Second {
		t.Errorf("with ticks that take 500 ms, timeouts are extended by only %v", lateness)
	}
}

// Bulk data that node a sends delays a's pings for seconds. Neither node may consider the other dead.
func TestLinkBytesAreASignOfLife(t *testing.T) {
	a, b := newUpLinks(t)
	now := 30 * ms
	for range 50 {
		now += 100 * ms
		a.nextPing(timeAt(now), 0 /* clock */)
		b.inboundReadAt = timeAt(now)
		sendPing(b, a, now+ms, ms)
		if a.expire(timeAt(now+90*ms), testSuspectAfter) || b.expire(timeAt(now+90*ms), testSuspectAfter) {
			t.Fatalf("after %v, a considers b up: %t, and b considers a up: %t", now, a.up, b.up)
		}
	}
	// Now b's pings are lost, while a's pings arrive.
	for range 6 {
		now += 100 * ms
		b.nextPing(timeAt(now), 0 /* clock */)
		b.inboundReadAt = timeAt(now)
		sendPing(a, b, now, ms)
		b.expire(timeAt(now+2*ms), testSuspectAfter)
	}
	if b.up {
		t.Error("a peer that receives no pings stays up because its bytes arrive")
	}
}

func TestPeersThatAreLateInTurnGiveAllMoreTime(t *testing.T) {
	for name, c := range map[string]struct {
		latePeers    []raft.NodeID
		interval     time.Duration
		wantLateness time.Duration
	}{
		"one peer":                     {latePeers: []raft.NodeID{2, 2, 2}, interval: time.Second, wantLateness: 0},
		"three peers at the same time": {latePeers: []raft.NodeID{2, 3, 4}, interval: time.Millisecond, wantLateness: 0},
		"three peers minutes apart":    {latePeers: []raft.NodeID{2, 3, 4}, interval: time.Minute, wantLateness: 0},
		"two peers in turn":            {latePeers: []raft.NodeID{2, 3}, interval: time.Second, wantLateness: 300 * time.Millisecond},
		"several peers repeatedly":     {latePeers: []raft.NodeID{2, 3, 2, 4, 3, 2}, interval: time.Second, wantLateness: 3 * time.Second},
	} {
		w := pauseWatch{suspectAfter: 500 * time.Millisecond, lastCheck: time.Unix(1e9, 0)}
		for _, peer := range c.latePeers {
			w.lastCheck = w.lastCheck.Add(c.interval)
			w.recordPeerDelay(peer, delay{w.lastCheck, time.Second})
		}
		if got := w.delays.lateness(w.lastCheck); got != c.wantLateness {
			t.Errorf("%s: the timeouts of all peers are extended by %v, want %v", name, got, c.wantLateness)
		}
	}
}
