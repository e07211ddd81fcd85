package client

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// mapWithNodes returns a map whose config group is on the nodes 1 to 3.
func mapWithNodes(count int, down ...raft.NodeID) *shardmap.Map {
	m := &shardmap.Map{Groups: []shardmap.Group{{ID: raft.ConfigGroup, Members: []shardmap.Member{{Node: 1}, {Node: 2}, {Node: 3}}}}}
	for id := raft.NodeID(1); int(id) <= count; id++ {
		n := shardmap.Node{ID: id, Addr: fmt.Sprint("node", id)}
		if slices.Contains(down, id) {
			n.State = shardmap.NodeDown
		}
		m.Nodes = append(m.Nodes, n)
	}
	return m
}

func TestWhichNodesAClientListensTo(t *testing.T) {
	choice, now := newListenerChoice(), time.Unix(1e9, 0)
	step := func(when string, m *shardmap.Map, wantStart, wantStop string) (retryAt time.Time) {
		t.Helper()
		nodes, stop, retryAt := choice.next(now, m)
		var start []raft.NodeID
		for _, n := range nodes {
			start = append(start, n.ID)
		}
		slices.Sort(start)
		if fmt.Sprint(start) != wantStart || fmt.Sprint(stop) != wantStop {
			t.Fatalf("%s: streams start at %v and stop at %v, want %s and %s", when, start, stop, wantStart, wantStop)
		}
		return retryAt
	}
	step("at first", mapWithNodes(200), "[1 2 3]", "[]")
	step("when a node is down", mapWithNodes(4, 2), "[]", "[2]")
	choice.recordEnd(now, listenerEnd{node: 2, wasServed: true})
	now = step("at the end of its stream", mapWithNodes(4, 2), "[]", "[]")
	step("after the pause", mapWithNodes(4, 2), "[4]", "[]")

	choice.recordEnd(now, listenerEnd{node: 4})
	now = now.Add(listenRetryMax)
	step("while the only other node is down", mapWithNodes(3, 2), "[]", "[]")

	for range 20 {
		choice.recordEnd(now, listenerEnd{node: 1})
	}
	choice.recordEnd(now, listenerEnd{node: 3})
	now = now.Add(listenRetryAlone)
	step("without any stream", mapWithNodes(3, 2), "[1 2 3]", "[]")
}
