package virtual

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestAnOutboxRecoversFromABacklog sends payments at a fixed rate, as the users of a service do. All add to one stream,
// so an outage leaves many waiting for it. The stream is in the lowest group, which is the home of hardly any payment.
func TestAnOutboxRecoversFromABacklog(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 256, Groups: 6})
		c.SetDelay(20 * time.Millisecond)
		stream := "feed"
		for _, group := c.Locate(stream); group != 2; _, group = c.Locate(stream) {
			stream += "x"
		}
		kv := c.Client()
		var payments sync.WaitGroup
		defer payments.Wait()
		var inFlight atomic.Int64
		pay := func() {
			defer inFlight.Add(-1)
			accounts := rand.Perm(2000)[:2]
			err := kv.Update(t.Context(), func(tx *client.Tx) error {
				for _, account := range accounts {
					key := fmt.Sprint("account-", account)
					_, _ = tx.Get(key) // A failed read fails the Update.
					tx.Put(key, nil)
				}
				tx.Stream(stream).Add(map[string][]byte{"payment": nil})
				return nil
			})
			if err != nil {
				t.Error(err)
			}
		}
		// payFor returns the mean number of payments in flight.
		payFor := func(seconds int64) (mean int64) {
			const perSecond = 20
			for range seconds * perSecond {
				mean += inFlight.Add(1)
				payments.Go(pay)
				time.Sleep(time.Second / perSecond)
			}
			return mean / (seconds * perSecond)
		}
		payFor(2)
		c.Isolate(0)
		c.Isolate(1)
		payFor(4)
		c.Heal()
		payFor(8)
		// A payment takes about half a second. If their homes abort each other, it takes three.
		if mean := payFor(10); mean > 25 {
			t.Errorf("%d payments are in flight on average, want about 10", mean)
		}
	})
}

func TestAConsumerOutlastsAnOutage(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 8, Groups: 1})
		kv, ctx := c.Client(), t.Context()
		feed := kv.Stream("feed")
		id, err := feed.Add(ctx, map[string][]byte{"payment": nil})
		mustSucceed(t, err)
		c.Kill(0)
		c.Kill(1)
		var consumer sync.WaitGroup
		defer consumer.Wait()
		consumer.Go(func() {
			if entries, err := feed.Read(ctx, "0", 10); err != nil || len(entries) != 1 || entries[0].ID != id {
				t.Errorf("the consumer got %v and the error %v, want the entry %s", entries, err, id)
			}
		})
		const timeout = 2 * wait.Deadline // longer than the outage
		consumer.Go(func() {
			began := time.Now()
			r, err := kv.Do(ctx, "XREAD", "BLOCK", timeout.Milliseconds(), "STREAMS", "feed", "$")
			if took := time.Since(began); err != nil || !r.IsNull() || took.Round(time.Second) != timeout {
				t.Errorf("a read of new entries got %v and the error %v after %v, want nothing after %v", r, err, took, timeout)
			}
		})
		// A command's own timeout still ends it.
		if _, err := kv.Do(ctx, "XREAD", "BLOCK", 15_000, "STREAMS", "feed", "0"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a read with a timeout has the error %v, want that it has timed out", err)
		}
		c.Start(0)
	})
}
