package multiraft

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestConsecutiveNodesFlushAtDifferentTimes(t *testing.T) {
	const limit = 10 * time.Second
	for node := raft.NodeID(1); node < 200; node++ {
		age := flushAge(limit, node)
		// distance is how close this node's flush is to that of the next two nodes.
		distance := min((age - flushAge(limit, node+1)).Abs(), (age - flushAge(limit, node+2)).Abs())
		if age > limit || age < limit*3/4 || distance < time.Second/2 {
			t.Errorf("node %d flushes after %v, %v away from one of the next two nodes; want 7.5 s to 10 s, and at least 0.5 s away", node, age, distance)
		}
	}
}
