package node

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"sync/atomic"
	"testing"
	"testing/fstest"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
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
				return nodes[0].admission.Stats().Limit == limitMiB<<20 && nodes[1].gossip.memory.smallest().Peak == limitMiB<<20
			})
		}
	})
}

// TestTheBlockCacheFollowsTheBudget also pins that Pebble accepts a negative reservation.
func TestTheBlockCacheFollowsTheBudget(t *testing.T) {
	const rows, rowBytes = 4000, 10_000
	gate := admit.New(admit.Options{Budget: admit.Budget{Bytes: 128 << 20}})
	cache := newBlockCache(gate)
	defer cache.Unref()
	store, err := statestore.Open(statestore.Options{
		Dir: t.TempDir(), Cache: cache, MemTableBytes: 1 << 20, HotBytes: 1, OnFatal: func(err error) { t.Error(err) },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	replica := store.Replica(raft.ReplicaKey{Group: 2, Replica: 1})
	b := replica.NewBatch()
	for i := range rows {
		b.Set(fmt.Append(nil, i), []byte(strings.Repeat("v", rowBytes)))
	}
	b.SetApplied(1, 1, raft.Membership{})
	if err := errors.Join(b.Commit(), store.Flush()); err != nil {
		t.Fatal(err)
	}
	for _, cacheMiB := range []int{32, 8, 24} {
		gate.SetBudget(admit.Budget{Bytes: 8 * cacheMiB << 20})
		for i := range rows {
			if _, ok, err := replica.Get(fmt.Append(nil, i)); err != nil || !ok {
				t.Fatalf("reading key %d: found is %v, error %v", i, ok, err)
			}
		}
		if got := int(cache.Size() >> 20); got > cacheMiB || got < cacheMiB-6 {
			t.Errorf("the cache holds %d MiB, want nearly %d", got, cacheMiB)
		}
	}
}
