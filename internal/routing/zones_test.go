package routing

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/localread"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// zonedMap is like testMap, with zones. Each letter of zones is the zone of one node.
func zonedMap(revision uint64, zones string) *shardmap.Map {
	m := testMap(revision)
	for i := range m.Nodes {
		m.Nodes[i].Zone = zones[i : i+1]
	}
	return m
}

// zoneBench has a router in zone c that is connected to all nodes. It knows that node 1 leads group 2, and that node 2
// leads group 3.
func zoneBench(t *testing.T, zones string) *bench {
	b := emptyBench(t)
	b.r = New(Options{Rand: b.r.options.Rand, PreferZone: "c"})
	b.do(func() { b.r.MapChanged(b.now, zonedMap(10, zones)) })
	b.expectReadAt(0 /* shard */, 1 /* node */)
	b.expectReadAt(1 /* shard */, 2 /* node */)
	b.do(func() { b.r.connect(b.r.link(Target{3, addrOf(3)})) })
	return b
}

// expectReadAt reads a shard, and checks which node is asked.
func (b *bench) expectReadAt(shard shardmap.ShardID, node raft.NodeID) *flotillav1.Request {
	b.t.Helper()
	b.submit(get(shard))
	return b.serveAt(node)
}

func (b *bench) serveAt(node raft.NodeID) *flotillav1.Request {
	b.t.Helper()
	q := b.takeRequest(node)
	b.answer(q, flotillav1.Code_OK)
	b.expectSuccess()
	return q
}

// refuseLocalRead makes node 3 refuse a read of shard 0, and then lets the leader answer it.
func (b *bench) refuseLocalRead(edits ...func(*flotillav1.Response)) {
	b.t.Helper()
	b.submit(get(0))
	b.answer(b.takeRequest(3), flotillav1.Code_NOT_LEADER, append(edits, leaderIs(1))...)
	if b.serveAt(1).Nearby {
		b.t.Error("the leader gets a nearby read")
	}
}

func TestWhichReadsStayInTheZone(t *testing.T) {
	run := func(keys ...[]byte) *flotillav1.Request {
		run := &flotillav1.Run{Args: append([][]byte{[]byte("sunion")}, keys...), Reads: true}
		for i := range keys {
			run.Keys = append(run.Keys, uint32(i+1))
		}
		return &flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Run{Run: run}}}}
	}
	lease, stale, follower := get(0), get(0), get(0)
	lease.Consistency = flotillav1.Consistency_LEASE
	stale.Consistency = flotillav1.Consistency_STALE
	follower.Follower = true
	// The router is in zone c. A case has the zones of nodes 1 to 3, the request, the node that must get it, and whether
	// it must be marked Nearby.
	for name, c := range map[string]struct {
		zones  string
		q      *flotillav1.Request
		node   raft.NodeID
		nearby bool
	}{
		"a get":                         {"abc", get(0), 3, true},
		"several shards of a group":     {"abc", gets(0, 2), 3, true},
		"a command":                     {"abc", run(keyIn(0), keyIn(2)), 3, true},
		"a stale read":                  {"abc", stale, 3, false},
		"a follower read":               {"abc", follower, 3, false},
		"a command on several groups":   {"abc", run(keyIn(0), keyIn(1)), 2, false},
		"a lease read":                  {"abc", lease, 1, false},
		"a write":                       {"abc", put(0), 1, false},
		"the leader is in the zone":     {"cbc", get(0), 1, false},
		"the zone has no replica":       {"abd", get(0), 1, false},
		"the cluster has a single zone": {"ccc", get(0), 1, false},
	} {
		t.Run(name, func(t *testing.T) {
			b := zoneBench(t, c.zones)
			// A write in flight makes no difference.
			b.submit(put(0))
			b.takeRequest(1)
			b.submit(c.q)
			// The router must not turn a local read into a follower read.
			if q := b.takeRequest(c.node); q.Nearby != c.nearby || q.Follower != c.q.Follower {
				t.Errorf("sent %v, want Nearby %t and an unchanged Follower", q, c.nearby)
			}
		})
	}
}

// TestLeadersCheckWhatTheZoneHasRead reads two groups. The values come from node 3, which is in the router's zone. The
// checks for changed keys go to the leaders, nodes 1 and 2.
func TestLeadersCheckWhatTheZoneHasRead(t *testing.T) {
	b := zoneBench(t, "abc")
	b.submit(gets(0, 3))
	for _, nodes := range [][2]raft.NodeID{{3, 3}, {1, 2}} {
		sends := b.sends
		b.sends = nil
		if len(sends) != 2 || sends[0].To.Node != nodes[0] || sends[1].To.Node != nodes[1] {
			t.Fatalf("sent %v, want to the nodes %v", sends, nodes)
		}
		b.answer(sends[0].Request, flotillav1.Code_OK, withVersion(7, 0))
		b.answer(sends[1].Request, flotillav1.Code_OK, withVersion(7, 3))
	}
	b.expectSuccess()
}

// TestATransactionAsksLeadersWhetherTheyAnswer checks that a probe goes to the leader. A follower's response would not
// count, so the transaction would probe forever.
func TestATransactionAsksLeadersWhetherTheyAnswer(t *testing.T) {
	b := zoneBench(t, "abc")
	b.now = b.now.Add(2 * answerAgeMax)
	b.submit(puts(0, 3))
	if q := b.stepToShard(3, flotillav1.Txn_READ); q.Nearby {
		t.Errorf("sent %v, want a probe of the leader", q)
	}
}

func TestAReplicaThatHasFailedGetsOneProbe(t *testing.T) {
	b := zoneBench(t, "abc")
	b.submit(get(0))
	earlyRead := b.takeRequest(3)
	for pause := localread.PauseMin; pause < 4*localread.PauseMax; pause *= 2 {
		b.refuseLocalRead()
		if pause == localread.PauseMin {
			// A read that was sent before the failure does not end the pause.
			b.answer(earlyRead, flotillav1.Code_OK)
			b.expectSuccess()
		}
		// The pause does not affect other groups.
		b.expectReadAt(1, 3)
		b.now = b.now.Add(min(pause, localread.PauseMax) - 1)
		b.expectReadAt(0, 1)
		b.now = b.now.Add(1)
	}
	b.submit(get(0))
	probe := b.takeRequest(3)
	b.expectReadAt(0, 1)
	b.answer(probe, flotillav1.Code_OK)
	b.expectSuccess()
	b.expectReadAt(0, 3)
}

func TestAReadThatNeedsTheLeaderCausesNoPause(t *testing.T) {
	b := zoneBench(t, "abc")
	b.refuseLocalRead(func(p *flotillav1.Response) { p.LeaderOnly = true })
	b.expectReadAt(0, 3)
}

func TestAnotherReplicaInTheZoneTakesOver(t *testing.T) {
	b := zoneBench(t, "acc")
	b.r.zoneStartIndex = 1
	b.refuseLocalRead()
	b.expectReadAt(0, 2)
	b.now = b.now.Add(localread.PauseMin)
	b.expectReadAt(0, 3)
	// The router's own node is preferred to others in the zone.
	b.r.options.Self = func() raft.NodeID { return 2 }
	b.expectReadAt(0, 2)
}

func TestNoReadWaitsForASilentNodeInTheZone(t *testing.T) {
	b := zoneBench(t, "abc")
	b.submit(get(0))
	b.takeRequest(3)
	began := b.now
	b.advanceTime()
	if q := b.serveAt(1); b.now.Sub(began) != localread.Timeout || q.TimeoutMs != 1000 {
		t.Errorf("after %v, the leader got %d ms; want half of the attempt's time each", b.now.Sub(began), q.TimeoutMs)
	}
	b.now = b.now.Add(time.Minute)
	b.expectReadAt(0, 1)
	b.expectReadAt(1, 2)
	b.r.Heard(b.now, addrOf(3))
	b.expectReadAt(0, 3)
}

func TestTheLeaderGetsHalfOfAShortDeadline(t *testing.T) {
	b := zoneBench(t, "abc")
	b.do(func() { b.r.Submit(b.now, &Call{Request: get(0), Deadline: b.now.Add(200 * time.Millisecond)}) })
	b.takeRequest(3)
	b.advanceTime()
	if q := b.serveAt(1); q.TimeoutMs != 100 {
		t.Errorf("the leader got %d ms, want 100", q.TimeoutMs)
	}
}

func TestNoReadWaitsForAConnectionInTheZone(t *testing.T) {
	b := zoneBench(t, "abc")
	b.do(func() { b.r.LinkDown(b.now, addrOf(3), nil, nil) })
	b.expectReadAt(0, 1)
	b.now = b.now.Add(reconnectMin)
	// This read also makes the router reconnect.
	b.expectReadAt(0, 1)
	b.expectReadAt(0, 3)
}

func TestReadsFollowTheMembersInTheZone(t *testing.T) {
	b := zoneBench(t, "abc")
	b.refuseLocalRead()
	m := zonedMap(11, "abc")
	m.Groups[0].Members = m.Groups[0].Members[:2]
	b.do(func() { b.r.MapChanged(b.now, m) })
	b.expectReadAt(0, 1)
	if replicas := b.r.routes.group(2).local.replicas; len(replicas) != 2 {
		t.Errorf("former members are remembered: %v", replicas)
	}
	b.do(func() { b.r.MapChanged(b.now, zonedMap(12, "acb")) })
	b.expectReadAt(0, 2)
}
