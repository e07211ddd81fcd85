package partition_test

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func (f *fleet) checkReady() {
	f.t.Helper()
	for _, name := range names(4) {
		check(f.t, f.member(name).Ready())
	}
}

func TestAnOutageMovesNothing(t *testing.T) {
	withFleet(t, names(4), func(t *testing.T, f *fleet) {
		before, movesBefore := f.held(), f.moves()
		f.cluster.Kill(0)
		if unserved := f.observe(3*ttl, f.checkReady); unserved != f.partitions {
			t.Errorf("%d partitions are served without a lease", f.partitions-unserved)
		}
		f.cluster.Start(0)
		f.observe(5*ttl, f.checkReady)
		if moves := f.moves() - movesBefore; moves > 0 || !maps.EqualFunc(f.held(), before, slices.Equal) {
			t.Errorf("after %d moves, the partitions are held as %v, want %v", moves, f.held(), before)
		}
		if lost := f.member("w0").Stats().LeasesLost; lost != 1 {
			t.Errorf("the worker has lost %d leases", lost)
		}
	})
}

func (f *fleet) moves() (n uint64) {
	for _, name := range names(4) {
		n += f.member(name).Stats().MovesIn
	}
	return n
}

func TestAnUnreadableTableEndsNoWorker(t *testing.T) {
	withFleet(t, names(4), func(t *testing.T, f *fleet) {
		const key = "carts/{carts}/table/worker/junk"
		d := f.follow()
		stop := f.callAllPartitions(ttl/10, anything)
		_, err := f.client.Put(t.Context(), key, []byte("junk"))
		check(t, err)
		f.observe(3*ttl, f.checkReady)
		wantError(t, d.Err(), client.ErrInvalid, key)
		_, err = f.tryJoin(f.client, f.options("w4"))
		wantError(t, err, client.ErrInvalid, key)
		if slowest, warnings := stop(), f.log.count("cannot read the set's table"); slowest > 0 || warnings != 4 {
			t.Errorf("a call has waited for %v, and the workers have warned %d times", slowest, warnings)
		}
		_, err = f.client.Delete(t.Context(), key)
		check(t, err)
		f.start("w4")
		if opens := f.awaitReady(ttl, names(5)...); opens != 19 || d.Err() != nil {
			t.Errorf("%d partitions have moved, and the directory has the error %v", opens, d.Err())
		}
	})
}

func TestASetSurvivesJunkInItsOtherKeys(t *testing.T) {
	withFleet(t, names(2), func(t *testing.T, f *fleet) {
		for i, key := range []string{"table/wishes", "state/failures", "state/worker/w0", "state/worker/w1", "state/worker/nobody"} {
			_, err := f.client.Put(t.Context(), "carts/{carts}/"+key, []byte("junk"))
			check(t, err)
			time.Sleep(ttl)
			// Only a planned set follows a limit.
			name := fmt.Sprint("small", i)
			wait.WithinPromise(t, ttl, f.start(name, func(o *partition.Options) { o.MaxPartitions = 1 }).Ready)
			if held := f.held()[name]; len(held) != 1 {
				t.Errorf("after junk in %s, the newcomer has %v", key, held)
			}
		}
		f.wantLog("ignoring the operator's drains and pins")
	})
}

// TestOthersStepInForADeadPlanner shows that moves between other workers do not wait for the planner's lease.
func TestOthersStepInForADeadPlanner(t *testing.T) {
	withFleet(t, nil, func(t *testing.T, f *fleet) {
		const longTTL = 20 * time.Second
		planner := f.start("w0", func(o *partition.Options) { o.TTL, o.MaxPartitions = longTTL, 1 })
		wait.WithinPromise(t, ttl, f.start("w1").Ready)
		planner.client.Close()
		wait.WithinPromise(t, longTTL/4, f.start("w2").Ready)
		if held := f.held()["w2"]; len(held) != 47 {
			t.Errorf("the newcomer has %v", held)
		}
	})
}

func TestAWorkerWhoseLeaseOutlastsAnOutageRemovesNobody(t *testing.T) {
	withFleet(t, nil, func(t *testing.T, f *fleet) {
		f.start("w0", func(o *partition.Options) { o.TTL = 6 * ttl })
		f.start("w1")
		f.awaitReady(ttl, "w0", "w1")
		for _, name := range []string{"w0", "w1"} {
			defer func(before uint64) {
				if stats := f.member(name).Stats(); stats.MovesIn != before || stats.Open != 48 {
					t.Errorf("%s has %+v", name, stats)
				}
			}(f.member(name).Stats().MovesIn)
		}
		f.cluster.Kill(0)
		time.Sleep(3 * ttl)
		f.cluster.Start(0)
		time.Sleep(3 * ttl)
		if lost := f.member("w0").Stats().LeasesLost; lost > 0 {
			t.Errorf("w0 has lost %d leases", lost)
		}
	})
}

func TestLeaveSaysThatAnOutageHasLostTheState(t *testing.T) {
	withHandOver(t, noHook, func(t *testing.T, h *handOver) {
		h.cluster.Kill(0)
		time.Sleep(2 * ttl)
		wantError(t, h.old.Leave(), client.ErrNotHeld, "the state of 1 partitions was not saved")
	})
}
