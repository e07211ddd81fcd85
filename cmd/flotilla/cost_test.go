//go:build linux || darwin

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/inspectcmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/managecmd"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
)

// TestCostlyRequestsRankFirst sends two costly requests a second beside 20 GETs. Virtual time stands still during a
// request, but the clock of its thread does not.
func TestCostlyRequestsRankFirst(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 2})
		c.Settle()
		c.mustRun("user set shop on >secret ~* +@all", "user set report on >secret ~* +@all")
		ctx, leader := t.Context(), c.LeaderOf("{s}")
		connect := func(user string, node int) *redis.Client {
			return goredis.DialWithOptions(t, c.Cluster.Cluster.Cluster, redis.Options{Addr: c.RESP(node), Username: user, Password: "secret"})
		}
		shop, near, far, kv := connect("shop", leader), connect("report", leader), connect("report", (leader+1)%3), c.Client()
		var members, pairs []any
		for i := range 50_000 {
			members = append(members, fmt.Sprint("m", i))
			if pairs = append(pairs, fmt.Sprint("{s}", i), ""); len(pairs) == 2000 {
				c.noError(near.MSet(ctx, pairs...).Err())
				pairs = nil
			}
		}
		c.noError(near.SAdd(ctx, "{s}a", members...).Err())
		c.noError(near.SAdd(ctx, "{s}b", members...).Err())
		time.Sleep(time.Minute) // So many writes need longer to fade below the GETs.
		costlyShard, costlyGroup := c.Locate("{s}")
		cheapKey := strings.Repeat("k", 500) // Its GETs have more bytes than the costly requests.
		for _, group := c.Locate(cheapKey); group == costlyGroup; _, group = c.Locate(cheapKey) {
			cheapKey += "k"
		}
		count := func() error { _, err := kv.Count(ctx, client.Prefix("{s}")); return err }
		const loop = "for i = 1, 1000000 do end return redis.call('incr', KEYS[1])"
		for _, test := range []struct {
			name, user string
			send       func() error
		}{
			{"SINTERCARD at the leader", "report", func() error { return near.SInterCard(ctx, 0, "{s}a", "{s}b").Err() }},
			{"SINTERCARD at another node", "report", func() error { return far.SInterCard(ctx, 0, "{s}a", "{s}b").Err() }},
			{"a script that writes", "report", func() error { return far.Eval(ctx, loop, []string{"{s}n"}).Err() }},
			{"KEYS", "report", func() error { return far.Keys(ctx, "{s}*x").Err() }},
			{"scans of a Go client", "default", func() error { return errors.Join(count(), count(), count(), count()) }},
		} {
			time.Sleep(time.Minute) // The earlier load fades.
			stopCheap := repeatEvery(t, 50*time.Millisecond, func() error { return shop.Get(ctx, cheapKey).Err() })
			// The average of the GETs needs time to rise, whereas a replica's first requests count in full at once.
			time.Sleep(10 * time.Second)
			stopCostly := repeatEvery(t, 500*time.Millisecond, test.send)
			var busiest inspectcmd.TopJSON
			var hot []managecmd.HotShardJSON
			c.noError(json.Unmarshal([]byte(c.expect("top --sort cpu -o json", exitOK, "")), &busiest))
			c.noError(json.Unmarshal([]byte(c.expect("shard list --hot -o json", exitOK, "")), &hot))
			c.expect("top --interval 1s --limit 1", exitOK, "\n"+test.user+" ")
			if test.user == "report" {
				c.expect("top --interval 1s --limit 1 --sort bytes", exitOK, "\nshop ")
				c.expect("top --interval 1s --limit 1 -o json", exitOK, `"shop"`)
			}
			stopCheap()
			stopCostly()
			if u := busiest.Users; u[0].User != test.user || u[1].User != "shop" || u[1].CostUsPerS > 300 {
				t.Errorf("%s: got %+v, want %s before shop, which has only its fixed cost", test.name, u, test.user)
			}
			if hot[0].Shard != costlyShard || (strings.HasPrefix(test.name, "SINTERCARD") && hot[0].Load >= hot[1].Load) {
				t.Errorf("%s: got %+v, want shard %d first, by its cost alone", test.name, hot, costlyShard)
			}
		}
	})
}

// repeatEvery sends requests until the result is called.
func repeatEvery(t *testing.T, period time.Duration, send func() error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for ticks := time.Tick(period); ctx.Err() == nil; <-ticks {
			if err := send(); err != nil && err != redis.Nil {
				t.Error(err)
				return
			}
		}
	})
	return func() { cancel(); running.Wait() }
}
