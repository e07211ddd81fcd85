//go:build process && long

package process

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestDevRegroupsAndRepairs follows the suggestions of flotilla dev, in a cluster that may add groups and replace nodes.
// Without the flags, neither would happen within wait.Deadline.
func TestDevRegroupsAndRepairs(t *testing.T) {
	shape := cluster.Shape{Shards: 256, Groups: 4}
	d := processes.NewDev(t, 3, shape)
	d.Adjust = func(_ int, line []string) []string {
		return append(line, "--load", "--auto-groups", "--replace-after", "10s")
	}
	d.StartAll()
	d.Process(0).WaitLine("http://"+d.HTTP(0), wait.Deadline)
	d.Process(0).WaitLine("the finder port "+d.FinderAddr(0), wait.Deadline)
	follow := func(suggestion string) {
		t.Helper()
		d.Process(0).WaitLine("flotilla "+suggestion, wait.Deadline)
		d.MustRun(strings.Fields(suggestion)...)
	}
	follow("shard move 7 3")

	for range 3 {
		follow("dev add")
	}
	began := time.Now()
	wait.For(t, "each of the six nodes can lead a data group", func() bool { return len(d.Map().Groups) > 6 })
	t.Logf("the groups were added after %v", time.Since(began).Round(time.Second))

	lost := d.ID(1)
	follow("dev kill node2")
	began = time.Now()
	wait.NoError(t, func() error {
		for _, g := range d.Map().Groups {
			isUnfinished := slices.ContainsFunc(g.Members, func(m *flotillav1.GroupMember) bool { return m.NodeId == lost || m.Learner })
			if isUnfinished || len(g.Members) < 3 {
				return fmt.Errorf("group %d has the members %v, want three voters without node %d", g.Id, g.Members, lost)
			}
		}
		return nil
	})
	t.Logf("the lost node was replaced after %v", time.Since(began).Round(time.Second))
	d.MustRun("get", "sample:user:7")
}
