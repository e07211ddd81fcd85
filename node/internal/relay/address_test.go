package relay

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestAnAddressLeadsToTheSuccessorOfALostNode(t *testing.T) {
	m := &shardmap.Map{Nodes: []shardmap.Node{{ID: 3, Addr: "a:1", State: shardmap.NodeDown}, {ID: 4, Addr: "a:1", State: shardmap.NodeUp}}}
	r := &Relay{options: Options{Identity: func() (string, raft.NodeID) { return "cluster", 1 }, Map: func() *shardmap.Map { return m }}}
	if id, _ := r.peerAt("a:1"); id != 4 {
		t.Errorf("got node %d, want 4", id)
	}
}
