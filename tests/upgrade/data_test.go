//go:build process && long

package upgrade

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// testData is the data that the test has written, which the cluster must keep. It uses plain gRPC and the Redis port,
// which all releases have. The Go client of this build does not work with the earlier ones.
type testData struct {
	c      *mixedCluster
	shards int
	// route is the last map that was fetched.
	route *flotillav1.ShardMap
	redis *redis.Client

	// items holds the result that a get of each key must have.
	items   map[string]*flotillav1.Result
	writes  []numberedWrite
	replies []expectedReply
}

// expectedReply is a Redis read command and the reply that it must get.
type expectedReply struct {
	command []any
	reply   string
}

// numberedWrite is a write with a sequence number of a client session, and its result. A retry must get the same
// result.
type numberedWrite struct {
	request *flotillav1.Request
	result  *flotillav1.Result
}

func newTestData(c *mixedCluster, shards int) *testData {
	return &testData{c: c, shards: shards, items: make(map[string]*flotillav1.Result)}
}

// write creates keys of all kinds, and sends writes that can be retried (numberedWrite).
func (d *testData) write() {
	d.c.t.Helper()
	random := rand.New(rand.NewPCG(1, 2))
	var expiring []string
	for i := range 600 {
		key := fmt.Sprint("key-", i)
		put := &flotillav1.Put{Key: []byte(key), Value: []byte(strings.Repeat(fmt.Sprint(i, " "), 1+random.IntN(200)))}
		switch {
		case i%200 == 0:
			put.Value = make([]byte, 1<<20)
		case i%10 == 1:
			put.TtlMs = time.Hour.Milliseconds()
		case i%10 == 2:
			put.TtlMs = time.Second.Milliseconds()
			expiring = append(expiring, key)
		}
		d.put(put)
		if i%10 == 3 {
			d.do(d.request(key, &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: put.Key}}}))
			d.items[key] = d.get(key)
		}
	}
	for i := range 100 {
		key := fmt.Sprint("counter-", i)
		q := d.request(key, &flotillav1.Op{Op: &flotillav1.Op_Incr{Incr: &flotillav1.Incr{Key: []byte(key), By: int64(i + 1)}}})
		q.Session = newSession()
		d.writes = append(d.writes, numberedWrite{q, d.do(q).Results[0]})
	}
	if d.c.builds[0].level >= protocol.Level2 {
		d.writeCollections()
	}
	for _, key := range expiring {
		wait.For(d.c.t, "the expiry of "+key, func() bool {
			d.items[key] = d.get(key)
			return d.items[key].Status == flotillav1.Result_ABSENT
		})
	}
}

// newSession returns the first number of a new session. With a session of its own, no write has to wait for another.
func newSession() *flotillav1.Session {
	return &flotillav1.Session{ClientId: rand.Uint64(), BirthMs: time.Now().UnixMilli(), Seq: 1, Lowest: 1}
}

// put writes a key, and expects it from now on.
func (d *testData) put(put *flotillav1.Put) {
	d.c.t.Helper()
	key := string(put.Key)
	d.do(d.request(key, &flotillav1.Op{Op: &flotillav1.Op_Put{Put: put}}))
	d.items[key] = d.get(key)
	if got := d.items[key].Value; put.TtlMs == 0 && !bytes.Equal(got, put.Value) {
		d.c.t.Fatalf("%s has %d bytes after a put of %d", key, len(got), len(put.Value))
	}
}

func (d *testData) get(key string) *flotillav1.Result {
	d.c.t.Helper()
	return d.do(d.request(key, &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte(key)}}})).Results[0]
}

func (d *testData) request(key string, op *flotillav1.Op) *flotillav1.Request {
	return &flotillav1.Request{Id: 1, Shard: d.shardOf(key), Ops: []*flotillav1.Op{op}}
}

func (d *testData) shardOf(key string) uint64 {
	if d.route == nil {
		d.route = d.c.Map()
	}
	return uint64(cluster.ShardingOf(d.route).Shard([]byte(key)))
}

// do tries a request at each node until the leader of its shard has executed it.
func (d *testData) do(q *flotillav1.Request) (response *flotillav1.Response) {
	d.c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	wait.NoError(d.c.t, func() (err error) {
		q.Group = d.route.Shards[q.Shard].Group
		for _, i := range d.c.RunningNodes() {
			response, err = flotillav1.NewKVClient(d.c.Conn(i)).Do(ctx, q)
			if err == nil && response.Code == flotillav1.Code_OK {
				return nil
			}
		}
		d.route = d.c.Map()
		return fmt.Errorf("no node has executed the request; the last response is %v, with error %w", response, err)
	})
	return response
}

// writeCollections creates small collections, and large ones that are stored in many parts (pages). Collections need
// feature level 2.
func (d *testData) writeCollections() {
	d.c.t.Helper()
	for _, size := range []int{3, 5000} {
		for i := 0; i < size; i += 100 {
			name, pairs, members, scores := fmt.Sprint("-", size), []any{}, []any{}, []any{}
			for j := i; j < min(i+100, size); j++ {
				member := fmt.Sprint("member-", j)
				pairs = append(pairs, member, j)
				members = append(members, member)
				scores = append(scores, j, member)
			}
			d.run("HSET", append([]any{"hash" + name}, pairs...)...)
			d.run("RPUSH", append([]any{"list" + name}, members...)...)
			d.run("SADD", append([]any{"set" + name}, members...)...)
			d.run("ZADD", append([]any{"sorted" + name}, scores...)...)
			d.run("XADD", append([]any{"stream" + name, fmt.Sprint(i+1, "-1")}, pairs...)...)
		}
	}
	d.run("EXPIRE", "hash-3", 3600)
	d.run("SADD", "numbers", 30, -2, 1000, 7) // Earlier releases store these in another order.
	d.remember([][]any{
		{"HLEN", "hash-5000"}, {"HMGET", "hash-5000", "member-0", "member-4999"}, {"HGETALL", "hash-3"}, {"LRANGE", "list-5000", 0, -1}, {"SCARD", "set-5000"}, {"SMISMEMBER", "set-5000", "member-77", "none"},
		{"ZRANGE", "sorted-5000", 0, -1, "WITHSCORES"}, {"ZRANK", "sorted-5000", "member-4321"}, {"XRANGE", "stream-5000", "-", "+"}, {"EXPIRETIME", "hash-3"},
		{"SMISMEMBER", "numbers", -2, 7, 8, 30, 1000},
	}...)
}

// remember runs Redis read commands, and expects the same replies from now on.
func (d *testData) remember(commands ...[]any) {
	d.c.t.Helper()
	for _, command := range commands {
		d.replies = append(d.replies, expectedReply{command, d.run(command[0].(string), command[1:]...)})
	}
}

// run runs a Redis command and returns its reply as text.
func (d *testData) run(name string, args ...any) string {
	d.c.t.Helper()
	if d.redis == nil {
		d.redis = d.c.RedisWith(redis.Options{Addr: d.c.RESP(0), Protocol: 2})
	}
	reply, err := d.redis.Do(context.Background(), append([]any{name}, args...)...).Result()
	if err != nil && !errors.Is(err, redis.Nil) {
		d.c.t.Fatalf("%s %v: %v", name, args[0], err)
	}
	return fmt.Sprint(reply)
}

// check verifies that the cluster still has everything that was written.
func (d *testData) check() {
	d.c.t.Helper()
	d.checkKeys(func(got, written uint64) bool { return got == written })
	for _, write := range d.writes {
		if response := d.do(write.request); !response.Replayed || !proto.Equal(response.Results[0], write.result) {
			d.c.t.Errorf("%v, sent again, gets %v; want %v again", write.request, response, write.result)
		}
	}
}

// checkKeys verifies the values and expiry times of all keys. It uses isRightVersion to judge their versions.
func (d *testData) checkKeys(isRightVersion func(got, written uint64) bool) {
	t := d.c.t
	t.Helper()
	d.redis = nil // Its node may have restarted.
	for key, want := range d.items {
		got := d.get(key)
		isSame := got.Status == want.Status && bytes.Equal(got.Value, want.Value) && got.ExpireAtMs == want.ExpireAtMs
		if !isSame || (want.Status != flotillav1.Result_ABSENT && !isRightVersion(got.Version, want.Version)) {
			t.Errorf("%s: %v, %d bytes, version %d, expires %d; want %v, %d bytes, version %d, expires %d",
				key, got.Status, len(got.Value), got.Version, got.ExpireAtMs, want.Status, len(want.Value), want.Version, want.ExpireAtMs)
		}
	}
	for _, r := range d.replies {
		if got := d.run(r.command[0].(string), r.command[1:]...); got != r.reply {
			t.Errorf("%v replies %.200s, want %.200s", r.command, got, r.reply)
		}
	}
}

// startMoves starts shard moves, waits for a random time, and returns their IDs.
func (d *testData) startMoves() (ids []uint64) {
	d.c.t.Helper()
	server, owners := d.c.ClusterClient(0), d.c.Map().Shards
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	for shard := range uint64(d.shards) {
		// A move is refused if the planner is already moving the shard.
		targetGroup := 2 + (owners[shard].Group-2+1+rand.Uint64N(2))%3 // one of the two other groups
		response, err := server.MoveShard(ctx, &flotillav1.MoveShardRequest{Shard: shard, ToGroup: targetGroup})
		if err == nil && response.MoveId != 0 {
			ids = append(ids, response.MoveId)
		}
	}
	if len(ids) < d.shards/4 {
		d.c.t.Errorf("only %d moves were accepted, want at least a quarter of the shards", len(ids))
	}
	time.Sleep(rand.N(200 * time.Millisecond)) // so that the moves are at a random stage
	return ids
}
