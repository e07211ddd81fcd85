package routing

import (
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestANodeReconnectsWhileItAsksAnotherMember(t *testing.T) {
	b := newBench(t)
	b.r.options.Self = func() raft.NodeID { return 0 }
	b.submit(put(0))
	reconnects := func() bool {
		var out Output
		b.r.LinkDown(b.now, addrOf(1), nil, nil)
		b.r.Take(&out)
		return slices.ContainsFunc(out.Connect, func(to Target) bool { return to.Addr == addrOf(1) })
	}
	if !reconnects() {
		t.Error("the router does not reconnect after a busy connection has broken")
	}
	if reconnects() {
		t.Error("the router reconnects at once after the reconnection has failed, want a pause")
	}
}

func TestALinkFollowsItsAddressToAnotherNode(t *testing.T) {
	for _, state := range []shardmap.NodeState{shardmap.NodeRemoved, shardmap.NodeUp} {
		b := newBench(t)
		b.submit(put(0))
		b.answer(b.takeRequest(1), flotillav1.Code_OK)
		b.do(func() { b.r.LinkDown(b.now, addrOf(1), nil, nil) })
		m := testMap(11)
		m.Nodes[0].State = state
		m.Nodes = append(m.Nodes, shardmap.Node{ID: 4, Addr: addrOf(1)})
		m.Groups[0].Members = []shardmap.Member{{Replica: 4, Node: 4}}
		b.now = b.now.Add(reconnectMax)
		b.do(func() { b.r.MapChanged(b.now, m) })
		b.submit(put(0))
		if to := b.sends[0].To; to.Node != 4 {
			t.Errorf("the old node is %v: connected to %v, want node 4", state, to)
		}
	}
}

func swappedMap() *shardmap.Map {
	m := testMap(11)
	m.Nodes[0].Addr, m.Nodes[1].Addr = addrOf(2), addrOf(1)
	return m
}

func TestSwappedAddressesEndAConnection(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	b.do(func() { b.r.MapChanged(b.now, swappedMap()) })
	if !slices.Equal(b.closedAddrs, []string{addrOf(1)}) {
		t.Errorf("closed %v, want the connection to node 1", b.closedAddrs)
	}
	if to := b.r.Leader(b.now, 2); to != (Target{Node: 1, Addr: addrOf(2)}) {
		t.Errorf("a watch goes to %v, want node 1 at its new address", to)
	}
}

func TestAddressesAreSwappedWhileConnecting(t *testing.T) {
	b := newBench(t)
	b.do(func() {
		b.r.Submit(b.now, &Call{Request: put(0), Deadline: b.now.Add(reconnectMax)})
		b.r.MapChanged(b.now, swappedMap())
	})
	if !slices.Equal(b.closedAddrs, []string{addrOf(1)}) {
		t.Errorf("closed %v, want the connection to node 1", b.closedAddrs)
	}
}
