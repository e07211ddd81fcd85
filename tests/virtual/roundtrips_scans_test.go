package virtual

import (
	"cmp"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestRoundTripsOfScans has the default number of shards, on which the counts depend.
func TestRoundTripsOfScans(t *testing.T) { checkRoundTripsWithShards(t, 1024, scanTrips) }

var scanTrips = []tripRow{
	{"Client.Scan, 10 keys", 1, 2, withKeys(10, secondTime(scans(10)))},
	{"Client.Scan, 1,000 keys", 2, 4, withKeys(1000, secondTime(scans(1000)))},
	{"Client.Scan, 1,000 keys, after writes", 2, 4, withKeys(1000, scans(1000))},
	{"Client.Scan, 20 of 1,000 keys", 1, 2, withKeys(1000, secondTime(scans(20, client.Limit(20))))},
	{"Client.Scan, 20 of 1,000 keys, after writes", 2, 4, withKeys(1000, scans(20, client.Limit(20)))},
	{"Client.Count, 1,000 keys", 1, 2, withKeys(1000, secondTime(func(l *tripLab) { l.ok(l.kv.Count(l.ctx, client.Prefix(l.prefix))) }))},
	{"Client.View", 4, 5, secondTime(func(l *tripLab) { l.ok(l.zoned.View(l.ctx, func(*client.View) error { return nil })) })},
	{"View.Get", 0, 1, inView(func(l *tripLab, v *client.View) { l.ok(v.Get(l.ctx, l.numberedKey(0))) })},
	{"View.MultiGet", 0, 1, inView(func(l *tripLab, v *client.View) { l.ok(v.MultiGet(l.ctx, []string{l.a, l.b})) })},
	{"View.Count", 0, 1, inView(func(l *tripLab, v *client.View) { l.ok(v.Count(l.ctx, client.Prefix(l.prefix))) })},
	{"View.Scan", 0, 2, inView(func(l *tripLab, v *client.View) { l.ok(keysOfScan(v.Scan(l.ctx, client.Prefix(l.prefix)))) })},
	{"Client.Clear, 100 keys", 2, 4, withKeys(100, func(l *tripLab) { l.ok(l.kv.Clear(l.ctx, client.Prefix(l.prefix))) })},
	{"KEYS, 1,000 keys", 1, 1, withKeys(1000, secondTime(sends("KEYS $p*")))},
	{"SCAN, 10 keys", 2, 2, withKeys(10, sends("SCAN 0 MATCH $p* COUNT 100"))},
	{"DBSIZE", 1, 1, secondTime(sends("DBSIZE"))},
}

// TestLargeScansFetchPagesTogether scans so many keys that most shards have a second page. The counts depend on the order
// in which the requests leave, so they only have limits.
func TestLargeScansFetchPagesTogether(t *testing.T) {
	t.Parallel()
	const shards, keys, roundTripsMax = 1024, 20_000, 50
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		l := newTripLab(t, c, shards, 0 /* local */)
		var sent atomic.Int64
		l.kv = clientAt(t, c, "10.2.0.1", client.Options{}, countRequests[*flotillav1.Op_Scan](&sent))
		l.measure(tripRow{name: "large", run: withKeys(keys, func(*tripLab) {})})
		for _, x := range []struct{ limit, requestsMax int }{{0, 1100}, {15_000, 700}, {10_000, 180}} {
			sent.Store(0)
			got := l.measure(tripRow{name: "large", run: scans(cmp.Or(x.limit, keys), client.Limit(x.limit))})
			t.Logf("limit %d: %.0f round trips, %d requests", x.limit, got, sent.Load())
			if got > roundTripsMax || int(sent.Load()) > x.requestsMax {
				t.Errorf("want at most %d round trips and %d requests", roundTripsMax, x.requestsMax)
			}
		}
	})
}

// withKeys returns an operation that finds n keys with the row's prefix.
func withKeys(n int, run func(*tripLab)) func(*tripLab) {
	return func(l *tripLab) {
		puts := make([]client.Op, n)
		for i := range puts {
			puts[i] = client.PutOp(l.numberedKey(i), make([]byte, 10))
		}
		l.ok(l.kv.Batch(l.ctx, puts...))
		l.begin()
		run(l)
	}
}

// secondTime returns an operation that has run before, so that the client has its connections, and the positions of the
// groups.
func secondTime(run func(*tripLab)) func(*tripLab) {
	return func(l *tripLab) {
		run(l)
		l.begin()
		run(l)
	}
}

// inView returns an operation in a view that is open already.
func inView(run func(*tripLab, *client.View)) func(*tripLab) {
	return withKeys(10, func(l *tripLab) {
		l.ok(l.kv.View(l.ctx, func(v *client.View) error {
			l.began = time.Now()
			run(l, v)
			return nil
		}))
	})
}

func (l *tripLab) numberedKey(i int) string { return fmt.Sprintf("%s%05d", l.prefix, i) }

// scans returns an operation that scans the row's prefix, and must find its first keys.
func scans(wantKeys int, options ...client.ScanOption) func(*tripLab) {
	return func(l *tripLab) {
		found := 0
		for item, err := range l.kv.Scan(l.ctx, append(options, client.Prefix(l.prefix))...) {
			if item.Key != l.numberedKey(found) {
				l.t.Fatalf("%s: key %d is %q (error %v)", l.row, found, item.Key, err)
			}
			found++
		}
		if found != wantKeys {
			l.t.Errorf("%s: found %d keys", l.row, found)
		}
	}
}
