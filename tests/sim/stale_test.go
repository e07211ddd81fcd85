package sim

import (
	"cmp"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// TestStaleFetches has two clients that write, and six that only read several keys: at the leaders, in a zone, or on a
// node. Slow links and disks make the followers lag, and all faults and moves happen.
func TestStaleFetches(t *testing.T) {
	var total Counts
	for i := range uint64(cmp.Or(*seedsFlag, size.Choose(t, 8, 80))) {
		seed := *firstFlag + i
		w := newWorld(Options{Seed: seed, Transactions: true})
		p := &w.profile
		p.clients = 8
		p.openCallsMax = 1
		p.delay *= 2
		p.opEvery = time.Duration(10+seed%4*30) * time.Millisecond
		p.duration = 2 * time.Second
		w.txns.onlookers = 6
		r := w.run()
		if r.Violation != nil {
			t.Fatalf("%v\nreplay: go test ./tests/sim -run StaleFetches -first %d -seeds 1", r.Violation, seed)
		}
		total.Add(r.Counts)
	}
	s := total.Stale
	t.Logf("%+v, %d moves", s, total.Moved)
	if *seedsFlag == 0 && (s.Nearby == 0 || s.Nearby == s.Fetches || s.Passed == 0 || s.Failed == 0 || total.Moved == 0) {
		t.Error("want stale fetches at followers and at leaders, checks that pass and fail, and moves")
	}
}
