package virtual

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// lastNode is a hook of go-redis that records which node has got the last command.
type lastNode struct {
	addr string
	last *atomic.Value
}

func (lastNode) DialHook(next redis.DialHook) redis.DialHook { return next }
func (lastNode) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

func (h lastNode) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		if cmd.Name() == "set" {
			h.last.Store(h.addr)
		}
		return next(ctx, cmd)
	}
}

// A Cluster client sends each command to the leader of its key, also ten seconds after a move or a failure. It never
// refreshes its map by itself. While a node is down, up to 2 % of the commands may take a hop.
func TestSlotsLeadToLeaders(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const nodes, keys = 4, 500
		c.Bootstrap(nodes, cluster.Shape{Groups: nodes, Hash: "slots"})
		r := clusterClient(c)
		defer r.Close()
		var last atomic.Value
		r.OnNewNode(func(node *redis.Client) { node.AddHook(lastNode{node.Options().Addr, &last}) })
		checkAfterTenSeconds := func(when string, mayFail bool) {
			t.Helper()
			for k, began := 0, time.Now(); time.Since(began) < 10*time.Second; k++ {
				time.Sleep(10 * time.Millisecond)
				if err := r.Set(t.Context(), fmt.Sprint("key", k%keys), 1, 0).Err(); err != nil && !mayFail {
					t.Errorf("%s: %v", when, err)
				}
			}
			m, forwarded := c.Map(), 0
			leaders := make(map[uint64]string)
			for _, g := range m.Groups {
				leaders[g.Id] = c.FinderAddr(c.Leader(g.Id))
			}
			for k := range keys {
				key := fmt.Sprint("key", k)
				mustSucceed(t, r.Set(t.Context(), key, 1, 0).Err())
				shard := cluster.ShardingOf(m).Shard([]byte(key))
				if last.Load() != leaders[m.Shards[shard].Group] {
					forwarded++
				}
			}
			if forwarded > keys/50 || (forwarded > 0 && !mayFail) {
				t.Errorf("%s, %d of %d commands went to a node that does not lead their key", when, forwarded, keys)
			}
		}
		mustSucceed(t, r.Set(t.Context(), "key0", 1, 0).Err())
		oldLeader := moveToAnotherLeader(c, "key0")
		checkAfterTenSeconds("after a move", false /* mayFail */)

		// The old leader's SCAN still has the key, for a client that has passed the new leader before the move.
		page, err := (&conn{cluster: c, node: oldLeader, usesFinderPort: true}).do("SCAN", 0, "MATCH", "key0", "COUNT", 1000)
		if err != nil || !strings.Contains(fmt.Sprint(page), "key0") {
			t.Errorf("SCAN at the old leader returned %v (%v), want the key", page, err)
		}

		c.Kill(c.LeaderOf("key0"))
		checkAfterTenSeconds("after a failure", true /* mayFail */)
	})
}

// The node leads neither key. It redirects a lone command, but runs a command on several slots, and the pipelines of an
// unknown library.
func TestAnyNodeRunsCommandsOfOtherSlots(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Groups: 3, Hash: "slots"})
		time.Sleep(2 * time.Second)
		node := slices.IndexFunc(c.RunningNodes(), func(i int) bool { return i != c.LeaderOf("a") && i != c.LeaderOf("b") })
		pool := redis.NewClient(&redis.Options{Addr: c.FinderAddr(node), Dialer: c.Dial, DisableIdentity: true})
		defer pool.Close()
		r := pool.Conn()
		defer r.Close()
		ctx := t.Context()
		mustSucceed(t, r.MSet(ctx, "b", 1, "a", 2).Err())
		for range 50 {
			_, err := r.Pipelined(ctx, func(p redis.Pipeliner) error {
				p.Incr(ctx, "b")
				p.Incr(ctx, "b")
				return nil
			})
			mustSucceed(t, err)
			time.Sleep(100 * time.Millisecond)
		}
		want := "MOVED 3300 " + c.FinderAddr(c.LeaderOf("b"))
		if err := r.Incr(ctx, "b").Err(); err == nil || err.Error() != want {
			t.Errorf("a lone command returned %v, want %s", err, want)
		}
		if item, err := c.Client().Get(ctx, "b"); string(item.Value) != "101" {
			t.Errorf("the value is %q (%v), want 101", item.Value, err)
		}
	})
}

// The metrics count each command on keys once, and as forwarded if another node leads one of its keys.
func TestForwardedCommandsAreCounted(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Groups: 3})
		own, other, node := "own", "other", c.LeaderOf("own")
		for c.LeaderOf(other) == node {
			other += "x"
		}
		ctx := t.Context()
		for port, addr := range map[string]string{"redis": c.RESP(node), "finder": c.FinderAddr(node)} {
			check := func(when string) {
				t.Helper()
				commands := c.Metric(node, `flotilla_redis_key_commands_total{port="`+port+`"}`)
				forwarded := c.Metric(node, `flotilla_redis_forwarded_commands_total{port="`+port+`"}`)
				if commands != 7 || forwarded != 4 {
					t.Errorf("%s, the %s port has forwarded %v of %v commands, want 4 of 7", when, port, forwarded, commands)
				}
			}
			r := redis.NewClient(&redis.Options{Addr: addr, Dialer: c.Dial, PoolSize: 1})
			for _, command := range [][]any{
				{"PING"}, {"SET", own, 1}, {"GET", own}, {"HSET", "{" + own + "}h", "f", 1},
				{"SET", other, 1}, {"GET", other}, {"MGET", own, other, other},
				{"MULTI"}, {"INCR", own}, {"INCR", other}, {"EXEC"},
			} {
				mustSucceed(t, r.Do(ctx, command...).Err())
			}
			check("while the client is connected")
			r.Close()
			time.Sleep(time.Second)
			check("after the client has left")
		}
	})
}

// A client that does not say that it knows all hashes would compute wrong shards.
func TestSlotsRefuseClientsWithOneHash(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Hash: "slots"})
		_, localErr := c.ClusterClient(0).GetMap(t.Context(), new(flotillav1.GetMapRequest))
		_, latestErr := c.ClusterClient(0).GetMap(t.Context(), &flotillav1.GetMapRequest{Linearizable: true})
		stream, watchErr := c.ClusterClient(0).WatchMap(t.Context(), new(flotillav1.WatchMapRequest))
		if watchErr == nil {
			_, watchErr = stream.Recv()
		}
		for _, err := range []error{localErr, latestErr, watchErr} {
			failsWith(t, err, "--hash slots", "any_hash")
		}
		c.Stop(0)
		c.Start(0)
		c.Settle()
		if hash := c.Map().GetHash(); hash != flotillav1.KeyHash_SLOTS {
			t.Errorf("after a restart, the hash is %v", hash)
		}
	})
}

func TestABackupIsRestoredWithAnyHash(t *testing.T) {
	t.Parallel()
	for _, hashes := range [][2]string{{"xxhash", "slots"}, {"slots", "xxhash"}, {"slots", "slots"}} {
		t.Run(hashes[0]+" to "+hashes[1], func(t *testing.T) {
			inRegionsWith(t, 1 /* nodes */, hashes[0], hashes[1], func(r *regions) {
				t, ctx, kv := r.t, r.t.Context(), r.primary.Client()
				for i := range 20 {
					mustRunCommand(t, kv, "SET", fmt.Sprint("key", i), i, "EX", 3600*(i+1))
				}
				for _, key := range []string{"{tag}hash", "deleted"} {
					putLargeHash(t, kv, key)
				}
				mustRunCommand(t, kv, "DEL", "deleted")
				putLargeHash(t, kv.Database(3), "other")
				r.startArchive(r.primary).stop()

				records, err := backup.LoadRecords(ctx, r.repo())
				mustSucceed(t, err)
				last := records[len(records)-1]
				if wantNewer := hashes[0] == "slots"; (last.Version > 1) != wantNewer {
					t.Errorf("the record has the version %d, but earlier releases must refuse exactly those with slots", last.Version)
				}
				plan, err := backup.PlanForMoment(records, last.Cut)
				mustSucceed(t, err)
				rebuilt, err := backup.Rebuild(ctx, r.repo(), last.Name, plan, t.TempDir(), nil)
				mustSucceed(t, err)
				defer rebuilt.Close()
				_, err = rebuilt.Load(ctx, backupNodes{r.standby}, nil)
				mustSucceed(t, err)

				// A restore of some keys finds those that are still there.
				_, err = r.standby.Client().Clear(ctx, client.Prefix("key1"))
				mustSucceed(t, err)
				_, err = rebuilt.LoadKeys(ctx, backup.LiveRestore{Keys: backup.KeySelection{Prefix: "key"}}, backupNodes{r.standby}, nil)
				mustSucceed(t, err)
				if want, got := dumpAll(t, r.primary), dumpAll(t, r.standby); len(want) != 21 || !maps.Equal(want, got) {
					t.Errorf("restored\n%.60v\nwant\n%.60v", got, want)
				}
				inDatabase := goredis.DialNode(t, r.standby.Cluster.Cluster, 0).Conn()
				defer inDatabase.Close()
				mustSucceed(t, inDatabase.Select(ctx, 3).Err())
				if fields, err := inDatabase.HGetAll(ctx, "other").Result(); len(fields) != 300 {
					t.Errorf("the hash in database 3 has %d fields (%v), want 300", len(fields), err)
				}
			})
		})
	}
}
