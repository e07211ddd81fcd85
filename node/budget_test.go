package node

import (
	"fmt"
	"io/fs"
	"sync/atomic"
	"testing"
	"testing/fstest"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// container is a machine whose limit of memory the test sets.
type container struct{ limitMiB atomic.Int64 }

func (c *container) Open(name string) (fs.File, error) {
	return fstest.MapFS{
		"proc/self/cgroup":         {Data: []byte("0::/\n")},
		"sys/fs/cgroup/memory.max": {Data: fmt.Append(nil, c.limitMiB.Load()<<20)},
	}.Open(name)
}

func TestANodeFollowsTheLimitOfItsContainer(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		var machine container
		machine.limitMiB.Store(512)
		cl.adjust = func(i int, o *Options) {
			if i == 0 {
				o.machine = &machine
			}
		}
		nodes := cl.createCluster(3)
		for _, limitMiB := range []int{128, 1024} {
			machine.limitMiB.Store(int64(limitMiB))
			wait.For(t, "the node and its peers to know the new limit", func() bool {
				return nodes[0].admission.Stats().Limit == limitMiB<<20 && nodes[1].peerMemory.Smallest().Peak == limitMiB<<20
			})
		}
	})
}
