package virtual

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/node"
)

// redisAt returns a Redis client of one node. It repeats no command.
func (l *narrowLab) redisAt(node int) *redis.Client {
	c := redis.NewClient(&redis.Options{Addr: l.RESP(node), MaxRetries: -1, ReadTimeout: time.Minute, PoolSize: 16,
		MaintNotificationsConfig: goredis.NoMaintenanceNotifications(),
		Dialer:                   func(ctx context.Context, network, addr string) (net.Conn, error) { return l.Dial(ctx, network, addr) }})
	l.t.Cleanup(func() { c.Close() })
	return c
}

// Each value needs longer on a link than the timeout of an attempt.
func TestALargeWriteCrossesEachLinkOnce(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Adjust = func(i int, o *node.Options) { o.EtcdListen = c.Etcd(i) }
		l, ctx := newNarrowLab(t, c, 2), t.Context()
		shapeLinks(c, 20*time.Millisecond, 4*mbit)
		value := incompressible(1_000_000)
		atLeader, atFollower := l.redisAt(0), l.redisAt(1)
		etcd := pb.NewKVClient(c.ConnWithTLS(c.Etcd(1), nil))
		transact := func(large, small string) error {
			return errorOnly(l.kv.Txn().Then(client.PutOp(large, value), client.PutOp(small, nil)).Commit(ctx))
		}
		for _, row := range []struct {
			name  string
			write func() error
		}{
			{"Put", func() error { return errorOnly(l.kv.Put(ctx, "put", value)) }},
			{"Do", func() error { return errorOnly(l.kv.Do(ctx, "HSET", "do", "field", value)) }},
			{"a participant", func() error { return transact(l.smallKey, l.largeTags[0]) }},
			{"a home", func() error { return transact(l.largeTags[0], l.smallKey) }},
			{"SET", func() error { return atLeader.Do(ctx, "SET", "set", value).Err() }},
			{"HSET", func() error { return atFollower.Do(ctx, "HSET", "hset", "field", value).Err() }},
			{"etcd", func() error { return errorOnly(etcd.Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: value})) }},
		} {
			sent := func(from, to int) float64 {
				return float64(c.Net.SentBytes(c.Nodes[from].Host, c.Nodes[to].Host)) / float64(len(value))
			}
			forwarded, replicated := sent(1, 0), sent(0, 2)
			err := row.write()
			time.Sleep(3 * time.Second)
			forwarded, replicated = sent(1, 0)-forwarded, sent(0, 2)-replicated
			t.Logf("%s: forwarded %.2f times, replicated %.2f times", row.name, forwarded, replicated)
			if err != nil || max(forwarded, replicated) > 1.2 {
				t.Errorf("%s: the error is %v; want none, and the value once on each link", row.name, err)
			}
		}
	})
}

// All commands arrive at a node without replicas, so that it cannot read locally.
func TestSmallCommandsPassLargeOnesBetweenNodes(t *testing.T) {
	inNarrowLab(t, 2, func(l *narrowLab) {
		entry := l.AddNode()
		l.Nodes[entry].Zone = "d"
		l.Start(entry)
		l.Settle()
		shapeLinks(l.Cluster, 20*time.Millisecond, 50*mbit)
		port, ctx := l.redisAt(entry), l.t.Context()
		measure := func() (set, get time.Duration) {
			set = p90Of(l.t, func() error { return port.Do(ctx, "SET", l.smallKey, "v").Err() })
			get = p90Of(l.t, func() error { return port.Do(ctx, "GET", l.smallKey).Err() })
			return set, get
		}
		value := incompressible(1_000_000)
		for _, load := range []struct {
			command   string
			arguments []any
			fullLinks [][2]int
		}{
			{"SET", []any{value}, [][2]int{{entry, 0}, {0, 1}, {0, 2}}},
			{"GET", nil, [][2]int{{0, entry}}},
		} {
			var stops []func()
			for _, link := range load.fullLinks {
				stops = append(stops, startBareStream(l.t, l.Cluster, l.Nodes[link[0]].Host, l.Nodes[link[1]].Host))
			}
			bareSet, bareGet := measure()
			for _, stop := range stops {
				stop()
			}
			stop := startCallers(l.t, 8, func(i int) error {
				return port.Do(ctx, append([]any{load.command, fmt.Sprint(l.largeTags[0], i)}, load.arguments...)...).Err()
			})
			time.Sleep(3 * time.Second / 2) // The first large responses use the first connection.
			set, get := measure()
			stop()
			l.t.Logf("p90 beside large %ss: SET %v, GET %v; beside bare streams: %v, %v", load.command, set, get, bareSet, bareGet)
			if set > 2*bareSet || get > 2*bareGet {
				l.t.Error("want at most twice the time beside bare streams")
			}
		}
	})
}
