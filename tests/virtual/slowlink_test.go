package virtual

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/embedded"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

func errorOnly[T any](_ T, err error) error { return err }

// checkLargeWrites sends a value with each kind of call over a link of 4 MiB/s. The transfer takes longer than the
// client's timeout.
func checkLargeWrites(t *testing.T, nodes, bytes int, timeout time.Duration) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(nodes, cluster.Shape{Shards: 4, Groups: 2, Replicas: 1})
		entryNode := (c.LeaderOf("key") + 1) % nodes
		kv := forwardedClient(t, c.ForwardingDialer(entryNode, nodetest.DialRefused), client.Options{Timeout: timeout})
		from, to := embedded.ClientHost, c.Nodes[entryNode].Host
		c.Net.SetRateLimit(from, to, 4<<20)
		ctx, value := t.Context(), make([]byte, bytes)
		ops := []client.Op{client.PutOp("key", value), client.IncrOp("a", 1), client.IncrOp("b", 1), client.IncrOp("c", 1)}
		for name, write := range map[string]func() error{
			"Put":          func() error { return errorOnly(kv.Put(ctx, "key", value)) },
			"Do":           func() error { return errorOnly(kv.Do(ctx, "SET", "key", value)) },
			"Batch":        func() error { return errorOnly(kv.Batch(ctx, ops...)) },
			"Txn":          func() error { return errorOnly(kv.Txn().Then(ops...).Commit(ctx)) },
			"AllOrNothing": func() error { return errorOnly(kv.Txn().AllOrNothing().Then(ops...).Commit(ctx)) },
			"Update":       func() error { return kv.Update(ctx, func(tx *client.Tx) error { tx.Put("key", value); return nil }) },
		} {
			mustSucceed(t, errorOnly(kv.Delete(ctx, "key")))
			before := c.Net.SentBytes(from, to)
			err := write()
			if sent := c.Net.SentBytes(from, to) - before; err != nil || sent > bytes*11/10 {
				t.Errorf("%s sent %d bytes for a value of %d (error %v), want at most 10 %% more", name, sent, bytes, err)
			}
		}
	})
}

// checkLargeReads fetches values with each kind of call over a link that needs 6 seconds for them.
func checkLargeReads(t *testing.T, nodes, values, bytes int) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(nodes, cluster.Shape{Shards: 4, Groups: 2, Replicas: 1})
		entryNode := (c.LeaderOf("key0") + 1) % nodes
		kv := forwardedClient(t, c.ForwardingDialer(entryNode, nodetest.DialRefused), client.Options{Timeout: 2 * time.Second})
		ctx, txn := t.Context(), kv.Txn().Then(client.GetOp("a"), client.GetOp("b"), client.GetOp("c"))
		var keys []string
		for i := range values {
			keys = append(keys, fmt.Sprint("key", i))
			txn.Then(client.GetOp(keys[i]))
			mustSucceed(t, errorOnly(kv.Put(ctx, keys[i], make([]byte, bytes))))
		}
		c.Net.SetRateLimit(c.Nodes[entryNode].Host, embedded.ClientHost, values*bytes/6)
		for name, read := range map[string]func() error{
			"Get":      func() error { return errorOnly(kv.Get(ctx, keys[0])) },
			"Do":       func() error { return errorOnly(kv.Do(ctx, "GET", keys[0])) },
			"MultiGet": func() error { return errorOnly(kv.MultiGet(ctx, keys)) },
			"Txn":      func() error { return errorOnly(txn.Commit(ctx)) },
			"Update":   func() error { return kv.Update(ctx, func(tx *client.Tx) error { return tx.Prefetch(keys...) }) },
			"Scan": func() (last error) {
				for _, err := range kv.Scan(ctx) {
					last = err
				}
				return last
			},
			"Mirror": func() error {
				m, err := kv.Mirror(ctx, "key")
				if err != nil {
					return err
				}
				return m.Close()
			},
			"Subscribe": func() error {
				s, err := kv.Subscribe(ctx, "news")
				mustSucceed(t, err)
				defer s.Close()
				mustSucceed(t, errorOnly(kv.Publish(ctx, "news", make([]byte, min(bytes, 1<<20)))))
				return errorOnly(s.Next(ctx))
			},
		} {
			if err := read(); err != nil {
				t.Errorf("%s of %d values: %v", name, values, err)
			}
		}
		shortCtx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if _, err := kv.MultiGet(shortCtx, keys); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("with a deadline, MultiGet returns %v, want DeadlineExceeded", err)
		}
	})
}

func TestLargeWritesPassASlowLink(t *testing.T) {
	t.Parallel()
	checkLargeWrites(t, 1 /* nodes */, 2<<20 /* bytes */, 300*time.Millisecond)
}

func TestLargeReadsPassASlowLink(t *testing.T) {
	t.Parallel()
	checkLargeReads(t, 1 /* nodes */, 1 /* values */, 900_000 /* bytes */)
	checkLargeReads(t, 1 /* nodes */, 100 /* values */, 10_000 /* bytes */)
}
