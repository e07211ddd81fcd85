package virtual

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// scanCost is what the first node has done for scans of several shards.
type scanCost struct{ merged, declined, seeks int }

func costOf(c *nodetest.Cluster, work func()) scanCost {
	read := func() scanCost {
		metric := func(name string) int { return int(c.Metric(0, "flotilla_"+name)) }
		return scanCost{metric("scans_merged_total"), metric("scans_declined_total"), metric("scan_seeks_total")}
	}
	before := read()
	work()
	after := read()
	return scanCost{after.merged - before.merged, after.declined - before.declined, after.seeks - before.seeks}
}

// TestWhatAScanCosts counts the requests and seeks of each kind of scan.
func TestWhatAScanCosts(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const shards, groups, prefix = 256, 2, "orders/0123"
		c.Bootstrap(1, cluster.Shape{Shards: shards, Groups: groups})
		var sent atomic.Int64
		kv := clientAt(t, c, "10.2.0.1", client.Options{}, countRequests[*flotillav1.Op_Scan](&sent))
		restricted := clientOfUser(t, c, "10.2.0.2", "~orders/*5")
		var keys []string
		var puts []client.Op
		for i := range 3000 {
			keys = append(keys, fmt.Sprintf("orders/%05d", i))
			puts = append(puts, client.PutOp(keys[i], nil))
		}
		_, err := kv.Batch(t.Context(), puts...)
		mustSucceed(t, err)
		scan := func(kv *client.Client, want []string, options ...client.ScanOption) func() {
			return func() {
				var got []string
				for item, err := range kv.Scan(t.Context(), options...) {
					mustSucceed(t, err)
					got = append(got, item.Key)
				}
				if !slices.Equal(got, want) {
					t.Errorf("got %q, want %q", got, want)
				}
			}
		}
		count := func(kv *client.Client, want uint64) func() {
			return func() {
				if got, err := kv.Count(t.Context(), client.Prefix(prefix)); got != want {
					t.Errorf("counted %d keys (%v), want %d", got, err, want)
				}
			}
		}
		redis := connTo(c, 0)
		defer redis.close()
		command := func(want string, args ...any) func() {
			return func() {
				if got, err := redis.do(args...); len(fmt.Sprint(got)) != len(want) {
					t.Errorf("%v returned %v (%v), want %s in any order", args, got, err, want)
				}
			}
		}
		withPrefix, newest := keys[1230:1240], slices.Clone(keys[2980:])
		slices.Reverse(newest)

		// A long scan must cost no more than it would without the cache, and must not fill it.
		if cost := costOf(c, scan(kv, keys, client.Prefix("orders/"))); cost.merged > 0 || cost.seeks > shards+shards/16 {
			t.Errorf("a scan of all keys costs %+v", cost)
		}
		if bytes := c.Metric(0, "flotilla_name_cache_bytes"); bytes > 0 {
			t.Errorf("a scan of all keys has left %v bytes in the cache", bytes)
		}
		for _, x := range []struct {
			name string
			work func()
			// requests is the number that the Go client without a user sends, and pages the number of merged pages.
			requests, pages int
		}{
			{"a prefix", scan(kv, withPrefix, client.Prefix(prefix)), groups, groups},
			{"a prefix with a large limit", scan(kv, withPrefix, client.Prefix(prefix), client.Limit(10_000)), groups, groups},
			{"the first keys", scan(kv, keys[:20], client.Prefix("orders/"), client.Limit(20)), groups, groups},
			{"the last keys", scan(kv, newest, client.Prefix("orders/"), client.Limit(20), client.Reverse()), groups, groups},
			{"Count", count(kv, 10), groups, groups},
			{"a restricted user's prefix", scan(restricted, keys[1235:1236], client.Prefix(prefix)), 0, groups},
			{"a restricted user's Count", count(restricted, 1), 0, groups},
			{"KEYS", command(fmt.Sprint(withPrefix), "KEYS", prefix+"*"), 0, groups},
			{"SCAN", command(fmt.Sprint([]any{0, withPrefix}), "SCAN", 0, "MATCH", prefix+"*", "COUNT", 20), 0, groups},
			{"Mirror", func() {
				m, err := kv.Mirror(t.Context(), prefix)
				mustSucceed(t, err)
				defer m.Close()
				if items := m.Items(); len(items) != 10 {
					t.Errorf("the mirror has %v", items)
				}
			}, 0, 0},
		} {
			if cost := costOf(c, x.work); cost.seeks > shards+groups {
				t.Errorf("%s costs %+v at first, want no more than a seek for each shard", x.name, cost)
			}
			sent.Store(0)
			if cost := costOf(c, x.work); cost != (scanCost{merged: x.pages}) || int(sent.Load()) != x.requests {
				t.Errorf("%s costs %d requests and %+v, want %d and %d merged pages", x.name, sent.Load(), cost, x.requests, x.pages)
			}
		}

		// All first keys are in one group, which therefore needs further pages.
		var tagged []string
		for i := range 100 {
			tagged = append(tagged, fmt.Sprintf("a{tag}%03d", i))
			_, err := kv.Put(t.Context(), tagged[i], nil)
			mustSucceed(t, err)
		}
		count(kv, 10)() // The client's positions are from before these writes.
		if cost := costOf(c, scan(kv, slices.Concat(tagged, keys[:10]), client.Limit(110))); cost.merged != groups+1 {
			t.Errorf("a scan of keys with one tag costs %+v, want one further page", cost)
		}
		// SCAN may exceed its COUNT with merged pages, and must not return their keys again.
		var found []string
		for cursor := any(nil); cursor != "0"; {
			reply, err := redis.do("SCAN", cmp.Or(cursor, "0"), "MATCH", prefix+"*", "COUNT", 1)
			mustSucceed(t, err)
			cursor = reply.([]any)[0]
			for _, key := range reply.([]any)[1].([]any) {
				found = append(found, fmt.Sprint(key))
			}
		}
		if slices.Sort(found); !slices.Equal(found, withPrefix) {
			t.Errorf("SCAN found %q, want %q", found, withPrefix)
		}
	})
}

// TestAMergedScanMeetsDamage flips a bit of one value. The names around it can still be cached, and a page with that key
// must fail or, if other replicas can help, be right.
func TestAMergedScanMeetsDamage(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{1, 3} {
		nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
			c.Bootstrap(nodes, cluster.Shape{Shards: 16, Groups: 1})
			r, kv := &coldRows{Cluster: c, t: t}, c.Client()
			for i := range 30 {
				key := fmt.Sprintf("cold%02d", i)
				_, err := kv.Put(t.Context(), key, coldValue(key))
				mustSucceed(t, err)
			}
			for i := range nodes {
				r.restart(i)
			}
			r.flipBit(c.LeaderOf("cold15"), "cold15")
			for _, prefix := range []string{"cold0", "cold1", "cold2"} {
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				found, lastErr := 0, error(nil)
				for item, err := range kv.Scan(ctx, client.Prefix(prefix)) {
					if lastErr = err; err == nil && slices.Equal(item.Value, coldValue(item.Key)) {
						found++
					}
				}
				cancel()
				if mustFail := prefix == "cold1" && nodes == 1; (lastErr != nil) != mustFail || (!mustFail && found != 10) {
					t.Errorf("with %d nodes, the scan of %s found %d keys (%v)", nodes, prefix, found, lastErr)
				}
			}
		})
	}
}
