package partition_test

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// reviveLater returns a function that stores the present entries of some workers again.
func (f *fleet) reviveLater(workers ...string) (revive func()) {
	var puts []client.Op
	for _, name := range workers {
		item, err := f.client.Get(f.t.Context(), "carts/{carts}/table/worker/"+name)
		check(f.t, err)
		puts = append(puts, client.PutOp(item.Key, item.Value))
	}
	return func() {
		_, err := f.client.Txn().Then(puts...).Commit(f.t.Context())
		check(f.t, err)
	}
}

func TestWorkersDeleteEntriesThatHaveReturned(t *testing.T) {
	withFleet(t, names(4), func(t *testing.T, f *fleet) {
		d, revive := f.follow(), f.reviveLater("w0", "w3")
		check(t, f.member("w0").Leave())
		check(t, f.member("w3").Leave())
		f.awaitReady(ttl, "w1", "w2")
		revive()
		time.Sleep(handOverMax)
		check(t, d.Err())
		if members, opens := d.Members(), f.takeOpens(); len(members) != 2 || opens > 0 {
			t.Errorf("the table has %d workers, and %d partitions were opened again", len(members), opens)
		}
		f.wantLog("conflicting entries")
	})
}

func TestJoinRepairsATableWithoutWorkers(t *testing.T) {
	withFleet(t, names(1), func(t *testing.T, f *fleet) {
		revive := f.reviveLater("w0")
		f.start("w1")
		check(t, f.member("w0").Leave())
		f.awaitReady(ttl, "w1")
		f.member("w1").client.Close()
		time.Sleep(2 * ttl)
		revive()
		f.start("w2")
		f.awaitReady(ttl, "w2")
	})
}

// TestALeaseThatHasReturnedCostsNoLiveWorkerItsEntry puts an old place ahead of the lease of a live worker, until it expires.
func TestALeaseThatHasReturnedCostsNoLiveWorkerItsEntry(t *testing.T) {
	withFleet(t, names(2), func(t *testing.T, f *fleet) {
		d, revive := f.follow(), f.reviveLater("w0")
		check(t, f.member("w0").Leave())
		f.awaitReady(ttl, "w1")
		_, err := f.client.Put(t.Context(), "carts/{carts}/lease/w1/lock/AAAAAAAAAAAAAAAAAAAAAAAAAA", []byte("1 2s"), client.TTL(ttl))
		check(t, err)
		revive()
		time.Sleep(handOverMax)
		wait.NoError(t, d.Err)
		if stats, opens := f.member("w1").Stats(), f.takeOpens(); stats.Open != 96 || opens > 0 {
			t.Errorf("the worker has %+v, and has opened %d partitions again", stats, opens)
		}
	})
}
