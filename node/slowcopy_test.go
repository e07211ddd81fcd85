package node

import (
	"fmt"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestASlowCopyEndsAtItsFirstAttempt: a group moves to another node over a link on which that takes
// 100 s, while it is written to.
func TestASlowCopyEndsAtItsFirstAttempt(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		const values, valueBytes, seconds = 50, 100_000, 100
		first := cl.foundAs(1, cluster.Shape{Groups: 1})[0]
		kv := cl.Client()
		cl.fillShard(values)
		first.cutLogs()
		cl.Start(cl.Add())
		cl.Settle()
		cl.Net.Limit(cl.Nodes[0].Host, cl.Nodes[1].Host, values*valueBytes/seconds)
		began := time.Now()
		cl.drain(0)
		target := cl.ID(1)
		wait.Within(t, 2*seconds*time.Second, func() error {
			time.Sleep(time.Second)
			if _, err := kv.Incr(t.Context(), "counter", 1); err != nil {
				return wait.Final(err)
			}
			members := cl.Map().Groups[1].Members
			if slices.ContainsFunc(members, func(m *flotillav1.GroupMember) bool { return m.ReplicaId > 2 }) {
				return wait.Final(fmt.Errorf("the copy was begun again after %v: %v", time.Since(began), members))
			}
			if len(members) != 1 || members[0].NodeId != target {
				return fmt.Errorf("the group has the members %v", members)
			}
			return nil
		})
		if took := time.Since(began); took < seconds*time.Second {
			t.Errorf("the copy took only %v: the test proves nothing", took)
		}
	})
}
