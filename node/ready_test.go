package node

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// A restarted node is ready only when it has applied what was committed while it was away, so that
// the next node of a rolling restart may be stopped.
func TestReadyMeansCaughtUp(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.found(3)
		nodes[2].stop()
		c := nodes[0].client()
		value := bytes.Repeat([]byte("v"), 256<<10)
		for i := range 100 {
			if _, err := c.Put(t.Context(), fmt.Sprint("key-", i), value); err != nil {
				t.Fatal(err)
			}
		}
		committed := make(map[raft.GroupID]raft.Index)
		for _, status := range nodes[0].host.Load().Statuses() {
			committed[status.Key.Group] = status.Commit
		}
		if len(committed) != 5 {
			t.Fatalf("node 1 has replicas of %d groups, want 5", len(committed))
		}
		cl.Delay(50 * time.Millisecond) // so that catching up takes many checks
		again := cl.start(2)
		cl.WaitReady(2)
		for group, index := range committed {
			if status, _ := again.host.Load().Status(group); status.Applied < index {
				t.Errorf("the node is ready, but its replica of group %d has applied %d of %d entries", group, status.Applied, index)
			}
		}
	})
}
