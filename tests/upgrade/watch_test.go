//go:build process && long

package upgrade

import (
	"errors"
	"fmt"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestWatchAsksOldLeaders uses WATCH on missing keys at the only new node of a cluster.
func TestWatchAsksOldLeaders(t *testing.T) {
	old := releasedBuild(t, releases.Latest())
	c := newCluster(t, []build{old, old, old}, cluster.Shape{Shards: 16, Groups: 3, Replicas: 1})
	c.restart(0, currentBuild(t))
	c.waitHealthy()
	port := redis.NewClient(&redis.Options{Addr: c.RESP(0)})
	defer port.Close()
	ctx, atOldLeaders := t.Context(), 0
	for i := range 24 {
		key := fmt.Sprint("k", i)
		if c.LeaderOf(key) != 0 {
			atOldLeaders++
		}
		commitAfter := func(meanwhile func() error) error {
			return port.Watch(ctx, func(tx *redis.Tx) error {
				if err := meanwhile(); err != nil {
					return err
				}
				_, err := tx.TxPipelined(ctx, func(p redis.Pipeliner) error { return p.Exists(ctx, key).Err() })
				return err
			}, key)
		}
		comeAndGo := func() error { return errors.Join(port.Set(ctx, key, 1, 0).Err(), port.Del(ctx, key).Err()) }
		if err := commitAfter(comeAndGo); !errors.Is(err, redis.TxFailedErr) {
			t.Errorf("after %s has come and gone, the transaction ends with %v, want a conflict", key, err)
		}
		if err := commitAfter(func() error { return port.Set(ctx, "{"+key+"}other", 1, 0).Err() }); err != nil {
			t.Errorf("%s has stayed absent, but the transaction ends with %v", key, err)
		}
	}
	if atOldLeaders == 0 {
		t.Error("no key has an old leader, so the test proves nothing")
	}
}
