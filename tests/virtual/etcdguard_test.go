package virtual

import (
	"errors"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

func TestOnlyItsOwnCommandDeletesAVirtualEtcd(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 8, Groups: 3})
		const key = "etcd:{a}"
		ctx, kv, redis := t.Context(), c.Client(), goredis.DialNode(t, c.Cluster.Cluster, 0)
		etcd := virtual.Etcd{Cluster: kv, Name: "a"}
		_, err := virtual.Call(ctx, etcd, store.Create, &store.Creation{})
		mustSucceed(t, err)
		_, err = virtual.Call(ctx, etcd, store.Put, &pb.PutRequest{Key: []byte("k")})
		mustSucceed(t, err)
		mustSucceed(t, redis.MSet(ctx, "other", "1", "etcd:{plain}", "1").Err())
		_, err = kv.Database(1).Put(ctx, key, nil)
		mustSucceed(t, err)

		for _, command := range []string{
			"DEL @", "DEL other @", "UNLINK @ other", "SET @ v", "SETEX @ 5 v", "MSET other 2 @ v", "GETDEL @", "GETSET @ v", "EXPIRE @ 1",
			"PEXPIREAT @ 1", "RENAME @ new", "RENAME other @", "COPY other @ REPLACE", "MOVE @ 2", "SUNIONSTORE @ none", "SORT none STORE @",
			"BITOP NOT @ other", "EVAL redis.call('del','other');redis.pcall('del','@') 0",
		} {
			var args []any
			for word := range strings.FieldsSeq(command) {
				args = append(args, strings.ReplaceAll(word, "@", key))
			}
			if err := redis.Do(ctx, args...).Err(); err == nil || !strings.HasPrefix(err.Error(), "WRONGTYPE") {
				t.Errorf("%s: got %v, want WRONGTYPE", command, err)
			}
		}
		for name, err := range map[string]error{
			"Put":    errorOnly(kv.Put(ctx, key, nil)),
			"Delete": errorOnly(kv.Delete(ctx, key)),
			"Expire": kv.Expire(ctx, key, time.Second),
			"Do":     errorOnly(kv.Do(ctx, "DEL", key)),
			"COPY":   errorOnly(kv.Database(1).Do(ctx, "COPY", key, key, "DB", 0, "REPLACE")),
			"Txn":    errorOnly(kv.Txn().Then(client.DeleteOp("other"), client.DeleteOp(key)).Commit(ctx)),
			"Update": kv.Update(ctx, func(tx *client.Tx) error { tx.Delete("other"); tx.Put(key, nil); return nil }),
		} {
			if !errors.Is(err, client.ErrWrongType) {
				t.Errorf("%s: got %v, want ErrWrongType", name, err)
			}
		}
		mustSucceed(t, errorOnly(kv.Clear(ctx, client.Prefix("etcd"))))
		mustSucceed(t, errorOnly(kv.Clear(ctx, client.Range("a", "f"))))
		if keys := redis.Keys(ctx, "*").Val(); len(keys) != 2 || redis.Get(ctx, "other").Val() != "1" {
			t.Errorf("the keys are %q, want the etcd and the unchanged key other", keys)
		}
		time.Sleep(10 * time.Second) // In virtual time, any expiry passes.
		if r, err := virtual.Call(ctx, etcd, store.Range, &pb.RangeRequest{Key: []byte("k")}); err != nil || r.Count != 1 {
			t.Errorf("the etcd returns %v, %v; want its key", r, err)
		}

		mustSucceed(t, errorOnly(virtual.Call(ctx, etcd, store.Drop, &store.Nothing{})))
		if _, err := kv.Get(ctx, key); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("after its deletion, the etcd's key gives %v, want ErrNotFound", err)
		}
	})
}
