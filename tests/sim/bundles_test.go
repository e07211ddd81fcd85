package sim

import (
	"cmp"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// TestBundles runs bursts of transactions on a few accounts, with all faults.
func TestBundles(t *testing.T) {
	var total Counts
	c := &total.Bundles
	lacksACase := func() bool { return *seedsFlag == 0 && min(c.Reads, c.Writes, c.Alone, c.Lost, c.InDoubt) == 0 }
	// Some cases are rare, so further seeds run until each has occurred.
	for i := 0; i < cmp.Or(*seedsFlag, size.Choose(t, 10, 200)) || (lacksACase() && i < 200); i++ {
		total.Add(runBundles(t, *firstFlag+uint64(i)))
	}
	t.Logf("%+v", *c)
	if lacksACase() {
		t.Errorf("got %+v, want some of each", *c)
	}
}

// TestUndoneBundles is like TestBundles, but each cluster has the level at which transactions can be undone.
func TestUndoneBundles(t *testing.T) {
	undone := 0
	for i := range uint64(cmp.Or(*seedsFlag, size.Choose(t, 10, 200))) {
		w := newWorldWithBursts(*firstFlag + i)
		w.rollout = rollout{release: newRelease, level: newRelease}
		r := w.run()
		if r.Violation != nil {
			t.Fatalf("%v\nreplay: go test ./tests/sim -run UndoneBundles -first %d -seeds 1", r.Violation, *firstFlag+i)
		}
		undone += r.Counts.Bundles.Undone
	}
	t.Logf("%d members of bundles were undone", undone)
	if *seedsFlag == 0 && undone == 0 {
		t.Error("no member of a bundle was undone")
	}
}

// TestPagedReadAfterBursts replays a seed that once failed. After the bursts, a read-only program reads large values of
// two groups, and the log is too slow for it to lock their pages.
func TestPagedReadAfterBursts(t *testing.T) { runBundles(t, 1180) }

func newWorldWithBursts(seed uint64) *world {
	w := newWorld(Options{Seed: seed, Transactions: true})
	w.profile.openCallsMax = 6
	w.profile.duration *= 2
	w.txns.leaderFaultRate /= 4
	w.txns.clientFaultRate /= 4
	w.txns.burstPercent = 50
	return w
}

func runBundles(t *testing.T, seed uint64) Counts {
	r := newWorldWithBursts(seed).run()
	if r.Violation != nil {
		t.Fatalf("%v\nreplay: go test ./tests/sim -run Bundles -first %d -seeds 1", r.Violation, seed)
	}
	return r.Counts
}
