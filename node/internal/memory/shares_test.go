package memory

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// TestTheBlockCacheFollowsTheBudget also pins that Pebble accepts a negative reservation.
func TestTheBlockCacheFollowsTheBudget(t *testing.T) {
	const rows, rowBytes = 4000, 10_000
	gate := admit.New(admit.Options{Budget: admit.Budget{Bytes: 128 << 20}})
	cache := NewBlockCache(gate)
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

// A small container may run on a machine with many cores.
func TestTheInboxesOfAllWorkersFitTheBudget(t *testing.T) {
	for _, c := range []struct{ memoryMiB, cores, workers, inboxMiB int }{
		{memoryMiB: 128, cores: 1, workers: 1, inboxMiB: 16},
		{memoryMiB: 128, cores: 128, workers: 2, inboxMiB: 8},
		{memoryMiB: 512, cores: 128, workers: 4, inboxMiB: 8},
		{memoryMiB: 1024, cores: 2, workers: 2, inboxMiB: 32},
	} {
		budget := admit.Budget{Bytes: c.memoryMiB << 20}
		workers := HostWorkers(budget, c.cores)
		inboxMiB := int(HostLimits(budget, workers).InboxBytes >> 20)
		if workers != c.workers || inboxMiB != c.inboxMiB {
			t.Errorf("got %d workers with %d MiB each, want %+v", workers, inboxMiB, c)
		}
	}
}
