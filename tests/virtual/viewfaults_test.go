package virtual

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

func TestALargeUpdateNeedsOnlyItsGroups(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, kv *client.Client) {
		tags := keyOfEachGroup(c)
		var keys []string
		for i := range 100 {
			keys = append(keys, fmt.Sprint(tags[0], i))
		}
		mustSucceed(t, errorOnly(kv.Put(t.Context(), tags[0], nil)))
		c.Kill(c.LeaderOf(tags[1]))
		for _, timeout := range []time.Duration{800 * time.Millisecond, 250 * time.Millisecond} {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			mustSucceed(t, kv.Update(ctx, func(tx *client.Tx) error {
				tx.Put(keys[0], nil)
				return errors.Join(tx.Prefetch(keys...), errorOnly(tx.Get(tags[0])))
			}))
			cancel()
		}
	})
}

func TestAnUpdateThatLosesItsViewGoesOnWithout(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 2, Replicas: 1})
		kv, attempts := c.Client(), 0
		book := openAccounts(t, kv, 100)
		mustSucceed(t, kv.Update(t.Context(), func(tx *client.Tx) error {
			attempts++
			mustSucceed(t, errors.Join(tx.Prefetch(book[:98]...), errorOnly(tx.Get(book[98]))))
			c.Stop(0)
			c.Start(0)
			c.WaitReady(0)
			return errorOnly(tx.Get(book[99]))
		}))
		if attempts != 2 {
			t.Errorf("the Update took %d attempts, want 2", attempts)
		}
	})
}

func TestCloseReleasesViews(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, kv *client.Client) {
		mustSucceed(t, errors.Join(kv.View(t.Context(), func(*client.View) error { return nil }), kv.Close()))
		time.Sleep(time.Second)
		for i := range c.Nodes {
			if n := c.Metric(i, "flotilla_views"); n != 0 {
				t.Errorf("node %d has %v views of a closed client", i, n)
			}
		}
	})
}

// The condition and the range must hold at one moment. The client has no map when it begins.
func TestAReadOnlyUpdateChecksItsRangesWithItsConditions(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 2, Replicas: 1})
		other, ctx := c.Client(), t.Context()
		var counts []uint64
		mustSucceed(t, clientAt(t, c, benchIP, client.Options{}).Update(ctx, func(tx *client.Tx) error {
			n, err := tx.Count(client.Prefix("{a}"))
			counts = append(counts, n)
			tx.Require(client.Exists("flag"))
			return errors.Join(err, errorOnly(other.Txn().Then(client.PutOp("{a}1", nil), client.PutOp("flag", nil)).Commit(ctx)))
		}))
		if fmt.Sprint(counts) != "[0 1]" {
			t.Errorf("the attempts have counted %v keys, want 0 and then 1", counts)
		}
	})
}

func TestAStepOfAViewTakesNoOperations(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 1, Groups: 1, Replicas: 1})
		admin := connTo(c, 0)
		defer admin.close()
		mustSucceed(t, errorOnly(admin.do("ACL", "SETUSER", "ada", "on", ">password", "+@all", "~a*")))
		addStep := onRequest(func(q *flotillav1.Request) {
			if len(q.Ops) > 0 {
				q.Snapshot = &flotillav1.Snapshot{Step: flotillav1.Snapshot_RENEW}
			}
		})
		kv := clientAt(t, c, benchIP, client.Options{User: "ada", Password: "password"}, addStep)
		if _, err := keysOfScan(kv.Scan(t.Context(), client.NoSnapshot())); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("got %v, want ErrInvalid", err)
		}
	})
}

// Views open while a transaction has locked a key, and extends it after its old expiry.
func TestAViewHasAKeyThatIsExtendedAsItExpires(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, kv *client.Client) {
		tags, reader, ctx := keyOfEachGroup(c), c.Client(), t.Context()
		extended := 0
		for ttl := 20 * time.Millisecond; ttl < 100*time.Millisecond; ttl += 4 * time.Millisecond {
			key := fmt.Sprint(tags[0], ttl) // The highest group decides, and the others lock.
			mustSucceed(t, errorOnly(reader.Put(ctx, key, nil, client.TTL(ttl))))
			var missed atomic.Int64
			var reading sync.WaitGroup
			for i := range 10 {
				reading.Go(func() {
					time.Sleep(time.Duration(i) * 10 * time.Millisecond)
					if err := reader.View(ctx, func(v *client.View) error { return errorOnly(v.Get(ctx, key)) }); err != nil {
						missed.Add(1)
					}
				})
			}
			result, err := kv.Txn().If(client.Exists(key)).Then(client.PutOp(key, nil), client.PutOp(tags[2], nil)).Commit(ctx)
			mustSucceed(t, err)
			if reading.Wait(); result.Succeeded {
				if extended++; missed.Load() > 0 {
					t.Errorf("%d views lack a key that has never expired", missed.Load())
				}
			}
		}
		if extended == 0 {
			t.Error("no key was extended in time")
		}
	})
}

// A large string takes a request of its own, so its page needs a view. Plain gRPC clients get only its type.
func TestEachKindOfScanFindsALargeString(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 2, Replicas: 1})
		const prefix, size = "large/", 1 << 20
		kv, ctx := c.Client(), t.Context()
		mustSucceed(t, errorOnly(kv.Put(ctx, prefix+"{a}", make([]byte, size))))
		for _, option := range []client.ScanOption{client.Prefix(prefix), client.Prefix(prefix + "{a}"), client.Limit(5)} {
			bytes := 0
			for item, err := range kv.Scan(ctx, option) {
				mustSucceed(t, err)
				bytes += len(item.Value)
			}
			if bytes != size {
				t.Errorf("a scan returns %d bytes, want %d", bytes, size)
			}
		}
		scan := &flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{Prefix: []byte(prefix)}}}
		r, err := flotillav1.NewKVClient(c.Conn(0)).Do(ctx, &flotillav1.Request{Ops: []*flotillav1.Op{scan}})
		if mustSucceed(t, err); r.Code != flotillav1.Code_OK || len(r.Results[0].Pairs) != 1 || r.Results[0].Pairs[0].Type != largestring.Type {
			t.Errorf("a scan without routing gets %v %q, or no pair with the type of a large string", r.Code, r.Message)
		}
	})
}

// TestAViewFindsASpare disturbs the followers while a view opens, and then kills the leader.
func TestAViewFindsASpare(t *testing.T) {
	cutFromLeader := func(c *nodetest.Cluster, leader, follower int) {
		c.Net.Cut(c.Nodes[leader].Host, c.Nodes[follower].Host)
	}
	for name, disturb := range map[string]func(c *nodetest.Cluster, leader, first, second int){
		"both answer late": func(c *nodetest.Cluster, _, first, second int) {
			c.Net.SetDelay(c.Nodes[first].Host, benchIP, 700*time.Millisecond)
			c.Net.SetDelay(c.Nodes[second].Host, benchIP, 700*time.Millisecond)
		},
		"the first misses the cut":  func(c *nodetest.Cluster, leader, first, _ int) { cutFromLeader(c, leader, first) },
		"the second misses the cut": func(c *nodetest.Cluster, leader, _, second int) { cutFromLeader(c, leader, second) },
	} {
		t.Run(name, func(t *testing.T) {
			withOneGroup(t, func(t *testing.T, c *nodetest.Cluster, kv *client.Client, leader int) {
				disturb(c, leader, (leader+1)%3, (leader+2)%3)
				mustSucceed(t, kv.View(t.Context(), func(v *client.View) error {
					c.Kill(leader)
					c.Isolate((leader + 1) % 3) // Without a majority, no follower can catch up.
					return errorOnly(v.Get(t.Context(), "key"))
				}))
			})
		})
	}
}

func TestAViewAvoidsAFollowerThatLags(t *testing.T) {
	for distance := range 2 {
		t.Run(fmt.Sprint(distance), func(t *testing.T) {
			withOneGroup(t, func(t *testing.T, c *nodetest.Cluster, kv *client.Client, leader int) {
				c.Net.Cut(c.Nodes[leader].Host, c.Nodes[(leader+1+distance)%3].Host)
				mustSucceed(t, openViewWithin(t, kv, 400*time.Millisecond))
				began := time.Now()
				if mustSucceed(t, openViewWithin(t, kv, time.Minute)); time.Since(began) > 100*time.Millisecond {
					t.Errorf("the second view took %v", time.Since(began))
				}
			})
		})
	}
}

func TestAViewOpensIfNoFollowerTakesIt(t *testing.T) {
	withOneGroup(t, func(t *testing.T, c *nodetest.Cluster, _ *client.Client, _ int) {
		kv := clientAt(t, c, "10.2.0.9", client.Options{}, onRequest(func(q *flotillav1.Request) {
			if q.GetSnapshot().GetSpare() {
				q.Snapshot.Cut = math.MaxInt64 // The follower answers BUSY.
			}
		}))
		for _, timeout := range []time.Duration{time.Hour, 4 * time.Second, 400 * time.Millisecond} {
			began := time.Now()
			mustSucceed(t, openViewWithin(t, kv, timeout))
			if took, want := time.Since(began), min(timeout/2, 5*time.Second); took < want/2 || took > 2*want {
				t.Errorf("with a timeout of %v, the view took %v, want about %v", timeout, took, want)
			}
		}
	})
}

func openViewWithin(t *testing.T, kv *client.Client, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	return kv.View(ctx, func(v *client.View) error { return errorOnly(v.Get(t.Context(), "key")) })
}

// withOneGroup starts three nodes with one key.
func withOneGroup(t *testing.T, test func(t *testing.T, c *nodetest.Cluster, kv *client.Client, leader int)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 1})
		kv := clientAt(t, c, benchIP, client.Options{})
		mustSucceed(t, errorOnly(kv.Put(t.Context(), "key", nil)))
		test(t, c, kv, c.LeaderOf("key"))
	})
}
