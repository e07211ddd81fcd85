package virtual

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// backupNodes adapts a test cluster to the interface that package backup needs.
type backupNodes struct{ c *nodetest.Cluster }

func (n backupNodes) Map(ctx context.Context) (*shardmap.Map, error) {
	err := error(nil)
	for i := range n.c.Nodes {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		var m *flotillav1.ShardMap
		m, err = flotillav1.NewClusterClient(n.c.Conn(i)).GetMap(ctx, &flotillav1.GetMapRequest{AnyHash: true})
		cancel()
		if err == nil {
			return mapcodec.Decode(m)
		}
	}
	return nil, err
}

func (n backupNodes) Conn(addr string) (grpc.ClientConnInterface, error) {
	for i := range n.c.Nodes {
		if n.c.GRPC(i) == addr {
			return n.c.Conn(i), nil
		}
	}
	return nil, fmt.Errorf("no node has the address %s", addr)
}

// mustSucceed stops the test if err is not nil.
func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestAnImportHasTheClusterToItself checks that other clients can read but not write during an import, and that the
// importer's commands work across groups. Keys must not expire before the import has reached their expiry time in the
// source's stream.
func TestAnImportHasTheClusterToItself(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 8, Groups: 3})
		ctx, began, redis := t.Context(), time.Now(), goredis.DialNode(t, c.Cluster.Cluster, 0)
		target, err := backup.CloseForImport(ctx, backupNodes{c}, "import", began.Add(-backup.ClockMargin).UnixMilli())
		mustSucceed(t, err)
		if closure, err := backup.FirstClosedState(ctx, backupNodes{c}); closure.GetReason() != flotillav1.Closure_IMPORT {
			t.Errorf("the cluster's closure is %v (error %v), want the reason IMPORT", closure, err)
		}
		w := target.Writer(ctx)
		mustSucceed(t, w.Put(rebuild.Record{Name: []byte("session"), Value: []byte("1"),
			Expires: began.UnixMilli() + 1000}))
		mustSucceed(t, w.Close())
		time.Sleep(5 * time.Second)

		importer := clientWith(t, c, client.Options{Rand: backup.ImportRand("import")})
		args := []any{"SUNIONSTORE", "all"}
		for i := range 12 {
			_, err := importer.Do(ctx, "SADD", fmt.Sprint("set", i), i)
			mustSucceed(t, err)
			args = append(args, fmt.Sprint("set", i))
		}
		_, err = importer.Do(ctx, "SUNIONSTORE", args[1:]...)
		mustSucceed(t, err)
		_, err = importer.Do(ctx, "PEXPIREAT", "session", began.UnixMilli()+8000)
		mustSucceed(t, err)
		for _, write := range [][]any{{"SET", "k", "v"}, {"SADD", "all", "x"}, {"FLUSHDB"},
			{"MSET", "a", 1, "b", 2, "c", 3, "d", 4}, args} {
			if err := redis.Do(ctx, write...).Err(); err == nil || !strings.HasPrefix(err.Error(), "READONLY ") {
				t.Errorf("%v of another client returned %v, want READONLY", write[0], err)
			}
		}
		mixed := connTo(c, 0).pipeline(t, []string{"SCARD all", "SADD all x", "EXISTS all", "DEL all"})
		if mixed[0] != 12 || mixed[2] != 1 || strings.Count(fmt.Sprint(mixed), "READONLY ") != 2 {
			t.Errorf("a pipeline of reads and writes returned %v, want READONLY only for the writes", mixed)
		}
		members, existingKeys := redis.SCard(ctx, "all").Val(), redis.Exists(ctx, "session", "k", "a", "b").Val()
		if members != 12 || existingKeys != 1 {
			t.Errorf("the set has %d members, and %d keys exist; want 12 and 1", members, existingKeys)
		}

		time.Sleep(5 * time.Second)
		mustSucceed(t, target.Open(ctx))
		mustSucceed(t, redis.Set(ctx, "k", "v", 0).Err())
		if n := redis.Exists(ctx, "session").Val(); n != 0 {
			t.Error("the key has not expired after the cluster was opened")
		}
	})
}

func TestAClosedClusterSaysThatAFlushHadNoEffect(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		r.startFollowing()
		r.freeze()
		for name, c := range map[string]*nodetest.Cluster{"the standby": r.standby, "the frozen primary": r.primary} {
			for _, command := range []string{"FLUSHDB", "FLUSHALL"} {
				if _, err := connTo(c, 0).do(command); !strings.HasPrefix(fmt.Sprint(err), "NOTAPPLIED ") {
					r.t.Errorf("%s at %s returned %v, want NOTAPPLIED", command, name, err)
				}
			}
		}
	})
}

// TestAFreezeEndsWatches checks that a freeze ends all watches. Otherwise they would stay silent while the successor
// cluster changes their keys.
func TestAFreezeEndsWatches(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 1, Groups: 1})
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, group := c.Locate("key")
		stream, err := flotillav1.NewKVClient(c.Conn(0)).Watch(ctx, &flotillav1.WatchRequest{
			ClusterId: c.Map().GetClusterId(), Group: group,
			Shards: []*flotillav1.WatchFrom{{Start: flotillav1.WatchFrom_NOW}},
		})
		mustSucceed(t, err)
		r, err := stream.Recv()
		if err != nil || r.GetCode() != flotillav1.Code_OK {
			t.Fatalf("the watch began with %v (error %v), want OK", r, err)
		}
		mustSucceed(t, standby.Freeze(ctx, backupNodes{c}))
		for err == nil && r.GetCode() == flotillav1.Code_OK {
			r, err = stream.Recv()
		}
		if !strings.Contains(r.GetMessage(), "frozen") {
			t.Errorf("the watch ended with %v (error %v), want a message that says \"frozen\"", r, err)
		}
	})
}
