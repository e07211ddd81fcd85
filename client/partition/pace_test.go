package partition_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

const loadTime = 500 * time.Millisecond

// loadSerially makes each worker load one partition at a time.
func (f *fleet) loadSerially() {
	var turns sync.Map
	f.setFault(func(worker string, p *partition.Partition) error {
		turn, _ := turns.LoadOrStore(worker, make(chan struct{}, 1))
		select {
		case turn.(chan struct{}) <- struct{}{}:
			time.Sleep(loadTime)
			<-turn.(chan struct{})
		case <-p.Context().Done():
		}
		return p.Err()
	})
}

func TestNoCallWaitsForMoreThanThreeLoads(t *testing.T) {
	withFleet(t, names(3), func(t *testing.T, f *fleet) {
		f.loadSerially()
		stop := f.callAllPartitions(loadTime/5, anything)
		newcomer := f.start("w3")
		wantError(t, newcomer.Ready(), nil, "has not opened its share")
		wait.WithinPromise(t, 26*loadTime, newcomer.Ready)
		if held := f.held()["w3"]; len(held) != 24 {
			t.Errorf("the worker is ready with %d partitions", len(held))
		}
		check(t, f.member("w0").Drain(t.Context()))
		check(t, f.member("w0").Ready())
		if opens := f.awaitReady(3*loadTime, "w1", "w2", "w3"); opens != 48 {
			t.Errorf("%d partitions have moved, want 24 for the join and 24 for the drain", opens)
		}
		if slowest := stop(); slowest > 3*loadTime {
			t.Errorf("a call has taken %v", slowest)
		}
	})
}

func TestAFastLoaderJoinsInFewRounds(t *testing.T) {
	withFleet(t, names(3), func(t *testing.T, f *fleet) {
		var running, rounds atomic.Int64
		f.setFault(func(string, *partition.Partition) error {
			if running.Add(1) == 1 {
				rounds.Add(1)
			}
			time.Sleep(loadTime)
			running.Add(-1)
			return nil
		})
		f.start("w3")
		if opens := f.awaitReady(7*loadTime, names(4)...); opens != 24 || rounds.Load() > 6 {
			t.Errorf("%d partitions have moved in %d rounds", opens, rounds.Load())
		}
	})
}

func TestTheFirstWorkerDoesNotLoadEverything(t *testing.T) {
	for name, c := range map[string]struct {
		maxPartitions int
		loadTime      time.Duration
		loadsMax      uint64
	}{"by default": {0, loadTime, 32}, "long loads": {0, 10 * time.Second, 14}, "with a limit": {16, 0, 16}} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, nil, func(t *testing.T, f *fleet) {
				f.setFault(func(_ string, p *partition.Partition) error {
					select {
					case <-time.After(c.loadTime):
					case <-p.Context().Done():
					}
					return p.Err()
				})
				for _, name := range names(8) {
					f.start(name, func(o *partition.Options) { o.TTL, o.MaxPartitions = 0, c.maxPartitions })
					time.Sleep(300 * time.Millisecond)
				}
				f.awaitReady(30*time.Second, names(8)...)
				if loads := f.member("w0").Stats().Loads; loads > c.loadsMax {
					t.Errorf("the first worker has loaded %d partitions", loads)
				}
			})
		})
	}
}

func TestACallDoesNotWaitForTheStartUp(t *testing.T) {
	withFleet(t, nil, func(t *testing.T, f *fleet) {
		f.setFault(func(string, *partition.Partition) error {
			time.Sleep(loadTime)
			return nil
		})
		w := f.start("w0", func(o *partition.Options) { o.TTL = time.Minute })
		ctx, cancel := context.WithTimeout(t.Context(), loadTime+handOverMax)
		defer cancel()
		check(t, w.DoPartition(ctx, 95, anything))
	})
}

func TestWeightsAndLimits(t *testing.T) {
	withFleet(t, nil, func(t *testing.T, f *fleet) {
		d := f.follow()
		small := f.start("small", func(o *partition.Options) { o.MaxPartitions = 6 })
		wait.WithinPromise(t, handOverMax, small.Ready)
		_, err := d.OwnerOf(95)
		wantError(t, err, partition.ErrNoOwner, "that can take partition 95")
		wantError(t, small.DoPartition(t.Context(), 95, anything), nil, "does not own partition 95")
		f.start("large", func(o *partition.Options) { o.Weight = 2 })
		f.start("plain")
		time.Sleep(ttl)
		if held := f.held(); len(held["small"]) != 6 || len(held["large"]) != 60 || len(held["plain"]) != 30 {
			t.Errorf("the partitions are held as %v", held)
		}
		check(t, f.member("large").Drain(t.Context()))
		wantError(t, f.member("plain").Drain(t.Context()), partition.ErrNoRoom, `worker "plain"`)
	})
}

func TestSmallSetsSpreadOverTheirWorkers(t *testing.T) {
	withSet(t, 1, func(t *testing.T, f *fixture) {
		sets := size.Choose(t, 20, 100)
		var workers [4][]*partition.Worker[string]
		for i, name := range names(4) {
			for set := range sets {
				o := f.options(name)
				o.Set, o.TTL = fmt.Sprint("set", set), time.Minute
				w, err := f.tryJoin(f.client, o)
				check(t, err)
				workers[i] = append(workers[i], w)
			}
		}
		time.Sleep(ttl)
		var open [4]int
		for i := range workers {
			for _, w := range workers[i] {
				check(t, w.Ready())
				open[i] += w.Stats().Open
			}
		}
		if open[0]+open[1]+open[2]+open[3] != sets || max(open[0], open[1], open[2], open[3]) > size.Choose(t, 10, 40) {
			t.Errorf("the workers have %v partitions", open)
		}
	})
}

func TestPartitionsByNumber(t *testing.T) {
	withSet(t, 1000, func(t *testing.T, f *fixture) {
		d := f.follow()
		_, err := d.PartitionOf("a")
		wantError(t, err, partition.ErrNoOwner, "carts")
		o := f.options("a")
		o.MaxPartitions = 1
		w, err := f.tryJoin(f.client, o)
		check(t, err)
		wait.WithinPromise(t, handOverMax, w.Ready)
		// Programs of all releases must agree on the hash.
		for key, want := range map[string]int{"": 0xef46db3751d8e999 % 1000, "a": 0xd24ec4f1a98c6e5b % 1000} {
			if got, err := d.PartitionOf(key); err != nil || got != want || w.PartitionOf(key) != want {
				t.Errorf("key %q is in partition %d or %d (error %v), want %d", key, got, w.PartitionOf(key), err, want)
			}
		}
		if owner, err := d.OwnerOf(0); err != nil || owner.Name != "a" {
			t.Errorf("got the owner %v and the error %v", owner, err)
		}
		for _, id := range []int{-1, 1000} {
			_, err = d.OwnerOf(id)
			wantError(t, err, client.ErrInvalid, "want 0 to 999")
			wantError(t, w.DoPartition(t.Context(), id, anything), client.ErrInvalid, "want 0 to 999")
		}
	})
}
