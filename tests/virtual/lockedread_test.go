package virtual

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// lockForGood returns a key whose group is well, but that a transaction has locked. The group that must decide it is dead.
func lockForGood(t *testing.T, c *nodetest.Cluster) string {
	tags, kv := keyOfEachGroup(c), c.Client()
	mustSucceed(t, setBoth(t.Context(), kv, tags))
	_, home := c.Locate(tags[1])
	m := c.Map()
	var keys []string
	var writing sync.WaitGroup
	for n := range txnCount {
		pair := withSuffix(tags, fmt.Sprint(n))
		keys = append(keys, pair[0])
		writing.Go(func() { setBoth(t.Context(), kv, pair) }) // any outcome is allowed
		time.Sleep(time.Millisecond)
	}
	for _, member := range m.Groups[slices.IndexFunc(m.Groups, func(g *flotillav1.Group) bool { return g.Id == home })].Members {
		name := m.Nodes[slices.IndexFunc(m.Nodes, func(n *flotillav1.Node) bool { return n.Id == member.NodeId })].Name
		c.Kill(slices.IndexFunc(c.Nodes, func(n *cluster.Node) bool { return n.Name == name }))
	}
	writing.Wait()
	mustSucceed(t, errorOnly(kv.Get(t.Context(), tags[0])))
	for _, key := range keys {
		if _, err := kv.Get(t.Context(), key); errors.Is(err, context.DeadlineExceeded) {
			return key
		}
	}
	t.Fatal("no key has stayed locked")
	return ""
}

func TestAReadThatTimesOutAtALockedKeySaysSo(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(6, cluster.Shape{Shards: shards, Groups: 2, Replicas: 3})
		c.WaitForPreferredLeaders = false
		kv := c.Client()
		mustSucceed(t, errorOnly(kv.WaitMap(t.Context())))
		key := lockForGood(t, c)
		var reading sync.WaitGroup
		for name, read := range map[string]func(context.Context) error{
			"Get":      func(ctx context.Context) error { return errorOnly(kv.Get(ctx, key)) },
			"Follower": func(ctx context.Context) error { return errorOnly(kv.Get(ctx, key, client.Follower())) },
			"MultiGet": func(ctx context.Context) error { return errorOnly(kv.MultiGet(ctx, []string{key, key + "2"})) },
			"Do":       func(ctx context.Context) error { return errorOnly(kv.Do(ctx, "STRLEN", key)) },
			"Count":    func(ctx context.Context) error { return errorOnly(kv.Count(ctx, client.Prefix(key))) },
			"Update": func(ctx context.Context) error {
				return kv.Update(ctx, func(tx *client.Tx) error { return tx.Prefetch(key) })
			},
		} {
			for timeout := 300 * time.Millisecond; timeout < 11*time.Second; timeout += 700 * time.Millisecond {
				reading.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), timeout)
					defer cancel()
					if err := read(ctx); !errors.Is(err, client.ErrBusy) || !strings.Contains(err.Error(), "has locked a key") {
						t.Errorf("%s with a timeout of %v: got %v, want ErrBusy and the lock as the cause", name, timeout, err)
					}
				})
			}
		}
		reading.Wait()
	})
}
