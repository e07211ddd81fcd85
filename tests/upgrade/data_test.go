//go:build process && long

package upgrade

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// testData is the data that the test has written, which the cluster must keep.
type testData struct {
	c      *mixedCluster
	shards int
	client *client.Client

	// items holds the keys that must exist.
	items map[string]client.Item
	// absentKeys lists the keys that were deleted or have expired.
	absentKeys []string
	writes     []numberedWrite
	replies    []expectedReply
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
	c.t.Helper()
	return &testData{c: c, shards: shards, client: c.Client(), items: make(map[string]client.Item)}
}

// write creates keys of all kinds, and sends writes that can be retried (numberedWrite).
func (d *testData) write() {
	t, ctx := d.c.t, context.Background()
	t.Helper()
	random := rand.New(rand.NewPCG(1, 2))
	for i := range 1500 {
		key := fmt.Sprint("key-", i)
		value := []byte(strings.Repeat(fmt.Sprint(i, " "), 1+random.IntN(200)))
		var options []client.PutOption
		switch i % 10 {
		case 1:
			options = append(options, client.TTL(time.Hour))
		case 2:
			options = append(options, client.TTL(time.Second))
		}
		if i%500 == 0 {
			value = make([]byte, 1<<20)
		}
		if _, err := d.client.Put(ctx, key, value, options...); err != nil {
			t.Fatal(err)
		}
		switch i % 10 {
		case 3:
			if _, err := d.client.Delete(ctx, key); err != nil {
				t.Fatal(err)
			}
			d.absentKeys = append(d.absentKeys, key)
		case 2:
			d.absentKeys = append(d.absentKeys, key)
		default:
			item, err := d.client.Get(ctx, key)
			if err != nil {
				t.Fatal(err)
			}
			d.items[key] = item
		}
	}
	sessionStartMS := time.Now().UnixMilli()
	for i := range 100 {
		key := []byte(fmt.Sprint("counter-", i))
		q := &flotillav1.Request{
			Id: uint64(i + 1), Shard: uint64(shardmap.Shard(key, d.shards)),
			// Each write has its own session, so that none has to wait for another.
			Session: &flotillav1.Session{ClientId: random.Uint64(), BirthMs: sessionStartMS, Seq: 1, Lowest: 1},
			Ops:     []*flotillav1.Op{{Op: &flotillav1.Op_Incr{Incr: &flotillav1.Incr{Key: key, By: int64(i + 1)}}}},
		}
		response, err := d.send(q)
		if err != nil {
			t.Fatal(err)
		}
		d.writes = append(d.writes, numberedWrite{q, response.Results[0]})
	}
	if d.c.builds[0].level >= protocol.Level2 {
		d.writeCollections()
	}
	for _, key := range d.absentKeys {
		wait.For(t, "the expiry of "+key, func() bool {
			_, err := d.client.Get(ctx, key)
			return errors.Is(err, client.ErrNotFound)
		})
	}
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
	d.remember([][]any{
		{"HLEN", "hash-5000"}, {"HMGET", "hash-5000", "member-0", "member-4999"}, {"HGETALL", "hash-3"}, {"LRANGE", "list-5000", 0, -1}, {"SCARD", "set-5000"}, {"SMISMEMBER", "set-5000", "member-77", "none"},
		{"ZRANGE", "sorted-5000", 0, -1, "WITHSCORES"}, {"ZRANK", "sorted-5000", "member-4321"}, {"XRANGE", "stream-5000", "-", "+"}, {"EXPIRETIME", "hash-3"},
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
	r, err := d.client.Do(context.Background(), name, args...)
	if err != nil {
		d.c.t.Fatalf("%s %v: %v", name, args[0], err)
	}
	return textOf(r)
}

func textOf(r client.Reply) string {
	if list, err := r.List(); err == nil {
		var texts []string
		for _, element := range list {
			texts = append(texts, textOf(element))
		}
		return "[" + strings.Join(texts, " ") + "]"
	}
	text, err := r.Text()
	if err != nil {
		return err.Error()
	}
	return text
}

// send tries a request at each node and group until the shard's leader has executed it.
func (d *testData) send(q *flotillav1.Request) (response *flotillav1.Response, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	err = wait.Poll(wait.Deadline, func() (err error) {
		for _, i := range d.c.RunningNodes() {
			for group := range uint64(3) {
				q.Group = 2 + group // the three data groups have the IDs 2 to 4
				response, err = flotillav1.NewKVClient(d.c.Conn(i)).Do(ctx, q)
				if err == nil && response.Code == flotillav1.Code_OK {
					return nil
				}
			}
		}
		return fmt.Errorf("no node has executed the request; the last response is %v, with error %w", response, err)
	})
	return response, err
}

// check verifies that the cluster still has everything that was written.
func (d *testData) check() {
	d.c.t.Helper()
	d.checkKeys(func(got, written uint64) bool { return got == written })
	for _, write := range d.writes {
		response, err := d.send(write.request)
		if err != nil || !response.Replayed || !proto.Equal(response.Results[0], write.result) {
			d.c.t.Errorf("%v, sent again, gets %v, %v; want %v again", write.request, response, err, write.result)
		}
	}
}

// checkKeys verifies the values and expiry times of all keys. It uses isRightVersion to judge their versions.
func (d *testData) checkKeys(isRightVersion func(got, written uint64) bool) {
	t, ctx := d.c.t, context.Background()
	t.Helper()
	for key, want := range d.items {
		got, err := d.client.Get(ctx, key)
		if err != nil || string(got.Value) != string(want.Value) || !isRightVersion(got.Version, want.Version) || !got.Expires.Equal(want.Expires) {
			t.Errorf("%s: %d bytes, version %d, expires %v, %v; want %d bytes, version %d, expires %v",
				key, len(got.Value), got.Version, got.Expires, err, len(want.Value), want.Version, want.Expires)
		}
	}
	for _, key := range d.absentKeys {
		if got, err := d.client.Get(ctx, key); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("%s was deleted or has expired, but still exists: version %d, %v", key, got.Version, err)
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
