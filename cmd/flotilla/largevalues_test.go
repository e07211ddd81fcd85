package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// largeValue is a key with pages. All of them are in the shard of victimKey.
type largeValue struct {
	key string
	// read is a command that reads the whole value.
	read []string
	// write returns a command that adds an item.
	write func(i int, item string) []string
}

const (
	etcdName = "row"
	// itemCount and itemBytes make a value span many blocks of a table.
	itemCount = 300
	itemBytes = 1000
)

func largeValuesWithPrefix(prefix string) []largeValue {
	hash, list, set, zset, stream, text := prefix+"hash", prefix+"list", prefix+"set", prefix+"zset", prefix+"stream", prefix+"string"
	return []largeValue{
		{hash, []string{"HGETALL", hash}, func(i int, item string) []string { return []string{"HSET", hash, fmt.Sprint(i), item} }},
		{list, []string{"LRANGE", list, "0", "-1"}, func(_ int, item string) []string { return []string{"RPUSH", list, item} }},
		{set, []string{"SMEMBERS", set}, func(_ int, item string) []string { return []string{"SADD", set, item} }},
		{zset, []string{"ZRANGE", zset, "0", "-1"}, func(i int, item string) []string { return []string{"ZADD", zset, fmt.Sprint(i), item} }},
		{stream, []string{"XRANGE", stream, "-", "+"}, func(_ int, item string) []string { return []string{"XADD", stream, "*", "f", item} }},
		{text, []string{"GET", text}, func(_ int, item string) []string { return []string{"APPEND", text, item} }},
	}
}

// itemOf returns an item of a value, which a test can find in a file.
func itemOf(key string, i int) []byte { return bitrot.Value(fmt.Sprint(i, key), itemBytes) }

// middleOf returns an item whose page lies between other pages of its value.
func middleOf(key string) []byte { return itemOf(key, itemCount/2) }

// redis runs commands on a new connection to the first node, and returns their replies.
func (c testCluster) redis(commands ...[]string) []reply.Reply {
	c.t.Helper()
	return c.redisAt(0, commands...)
}

func (c testCluster) redisAt(node int, commands ...[]string) []reply.Reply {
	c.t.Helper()
	conn, err := remote.Server{Addr: c.RESP(node), Connect: c.Dial}.Dial(c.t.Context())
	c.noError(err)
	defer conn.Close()
	pipeline := make([][][]byte, len(commands))
	for i, args := range commands {
		for _, arg := range args {
			pipeline[i] = append(pipeline[i], []byte(arg))
		}
	}
	replies, err := conn.Pipeline(c.t.Context(), pipeline...)
	c.noError(err)
	return replies
}

// expectReply runs a command, whose encoded reply must contain want.
func (c testCluster) expectReply(want string, args ...string) {
	c.t.Helper()
	if r := c.redis(args)[0]; !strings.Contains(fmt.Sprint(r.N, r.Text, string(r.Data)), want) {
		c.t.Errorf("%.100q: got %d, %q, %.100q; want %q", args, r.N, r.Text, r.Data, want)
	}
}

func (c testCluster) writeLarge(values ...largeValue) {
	for _, v := range values {
		commands := [][]string{{"MULTI"}}
		for i := range itemCount {
			commands = append(commands, v.write(i, string(itemOf(v.key, i))))
		}
		if r := c.redis(append(commands, []string{"EXEC"})...)[itemCount+1]; r.IsError() {
			c.t.Fatal(r.Text)
		}
	}
}

func (c testCluster) writeEtcd() virtual.Etcd {
	c.mustRun("etcd create " + etcdName)
	etcd := virtual.Etcd{Cluster: c.Client(), Name: etcdName}
	for i := range itemCount {
		_, err := virtual.Call(c.t.Context(), etcd, store.Put, &pb.PutRequest{Key: itemOf("etcd key", i), Value: itemOf("etcd", i)})
		c.noError(err)
	}
	return etcd
}

// expectWhole checks that values have all their items.
func (c testCluster) expectWhole(values ...largeValue) {
	c.t.Helper()
	for _, v := range values {
		r := c.redis(v.read)[0]
		encoded := r.Append(nil)
		for i := range itemCount {
			if !bytes.Contains(encoded, itemOf(v.key, i)) {
				c.t.Fatalf("%s lacks item %d: %.100q", v.key, i, r.Text)
			}
		}
	}
}

// createAlone starts a single node with rows.
func (c testCluster) createAlone() {
	c.createWithRows(1)
	c.writeFillers()
}

// writeFillers gives all shards keys, so that the pages of victimKey's shard share no block with the group's own records.
func (c testCluster) writeFillers() {
	kv := c.Client()
	for i := range 100 {
		_, err := kv.Put(c.t.Context(), fmt.Sprint("filler", i), itemOf("filler", i))
		c.noError(err)
	}
}

// flipInTables makes the blocks with some contents unreadable on the first node.
func (c testCluster) flipInTables(contents ...[]byte) {
	c.restartAround(0, func() {})
	for _, content := range contents {
		bitrot.Flip(c.t, c.Nodes[0].DataDir, content)
	}
}

// recoverAsAdvised follows the advice of verify, and returns the list of the lost keys.
func (c testCluster) recoverAsAdvised() string {
	c.t.Helper()
	c.expect("verify", exitFailed, "`flotilla group recover 2 --from 1`")
	c.expect("group recover 2 --from 1 --accept-loss", exitOK, "lost-keys")
	c.await("group list", "damaged", false /* wantPresent */)
	c.await("status", "named in the file lost-keys", true /* wantPresent */)
	lost, err := os.ReadFile(filepath.Join(c.Nodes[0].DataDir, "lost-keys"))
	c.noError(err)
	return string(lost)
}

// expectGone checks that keys are deleted and named, and that the stopped node has none of their pages.
func (c testCluster) expectGone(lost string, keys ...string) {
	c.t.Helper()
	for _, key := range keys {
		c.expectReply("0", "EXISTS", key)
		if !strings.Contains(lost, fmt.Sprintf("%q\n", key)) {
			c.t.Errorf("got the lost keys\n%swant %s", lost, key)
		}
	}
	c.editGroup(func(storeKey, _ []byte) bool {
		for _, key := range keys {
			if bytes.Contains(storeKey, keyname.PagesWithPrefix([]byte(key))) {
				c.t.Fatalf("the page %q is left", storeKey)
			}
		}
		return false
	})
}

// editGroup restarts all nodes, and meanwhile deletes the records of group 2 for which isLost returns true. That is
// what a recovery of release 0.5.0 did.
func (c testCluster) editGroup(isLost func(storeKey, value []byte) bool) {
	for node := range c.Nodes {
		c.Stop(node)
	}
	for node := range c.Nodes {
		bitrot.Edit(c.t, c.Nodes[node].DataDir, 2 /* group */, func(r *statestore.Replica) error {
			index, term, membership, err := r.Applied()
			batch, iter := r.NewBatch(), r.NewIter(nil, nil)
			for ok := iter.First(); ok; ok = iter.Next() {
				if isLost(iter.Key(), iter.Value()) {
					batch.Delete(iter.Key())
				}
			}
			batch.SetApplied(index, term, membership)
			return errors.Join(err, iter.Close(), batch.Commit())
		})
		c.Start(node)
	}
	for node := range c.Nodes {
		c.WaitReady(node)
	}
	c.Settle()
}

func TestARecoveryDeletesAValueThatLosesAPage(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createAlone()
		victims, others := largeValuesWithPrefix("{row}a-"), largeValuesWithPrefix("{row}b-")
		c.writeLarge(append(victims, others...)...)
		c.writeEtcd()
		keys, contents := []string{store.Key(etcdName)}, [][]byte{middleOf("etcd")}
		for _, v := range victims {
			keys = append(keys, v.key)
			contents = append(contents, middleOf(v.key))
		}
		location := t.TempDir()
		c.mustRun("backup create " + location)
		c.flipInTables(contents...)
		c.expectGone(c.recoverAsAdvised(), keys...)
		c.expectWhole(others...)
		c.mustRun("verify", "backup restore --prefix {row}a- "+location, "verify", "backup create "+location, "backup verify "+location)
		c.expectWhole(victims...)
	})
}

func TestARecoveryDeletesThePagesOfALostKey(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createAlone()
		values := largeValuesWithPrefix("{row}b-")
		c.writeLarge(values...)
		// The small key shares a block with the key of the hash.
		neighbor := bitrot.Value("neighbor", 40)
		c.expectReply("OK", "SET", "{row}b-hash2", string(neighbor))
		for i := range 40 {
			c.expectReply("OK", "SET", fmt.Sprint("{row}", "ac"[i%2:][:1], i), string(itemOf("padding", i)))
		}
		c.expectReply("1", "ONCE", "id", "86400", "INCR", "{row}counter")
		c.flipInTables(neighbor)
		lost := c.recoverAsAdvised()
		c.expectGone(lost, values[0].key)
		if !strings.Contains(lost, `group 2, shard 0: any keys between "{row}`) {
			t.Errorf("got the lost keys\n%swant the range of the small ones", lost)
		}
		c.expectReply("1", "ONCE", "id", "86400", "INCR", "{row}counter")
		for _, v := range values[1:] {
			if !strings.Contains(lost, v.key) {
				c.expectWhole(v)
			}
		}
		c.mustRun("verify")
	})
}

// TestFollowersLearnOfARecovery checks that an archive and a watch do not keep the keys that a recovery has deleted.
func TestFollowersLearnOfARecovery(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createAlone()
		c.restartAround(0, func() {})
		location := t.TempDir()
		c.runArchive(location)
		mirror, err := c.Client().Mirror(t.Context(), "{row}")
		c.noError(err)
		defer mirror.Close()
		c.flipInTables(rowValue(victimKey))
		c.recoverAsAdvised()
		wait.For(t, "the mirror to drop the key", func() bool {
			_, exists := mirror.Get(victimKey)
			return !exists
		})
		c.expectReply("1", "SETNX", victimKey, "new")
		c.runArchive(location)
		restored := c.startAnother()
		restored.mustRun("backup restore " + location + " --at " + time.Now().Add(-5*time.Second).UTC().Format(time.RFC3339))
		restored.expect("get "+victimKey, exitOK, "new")
	})
}

func TestBrokenValuesAreNamedAndCanBeDeleted(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 2})
		collections := largeValuesWithPrefix("{row}")[:5]
		c.writeLarge(collections...)
		etcd := c.writeEtcd()
		location := t.TempDir()
		whole := strings.Fields(c.expect("backup create "+location, exitOK, "backup "))[1]
		time.Sleep(5 * time.Second)
		// Without its first keys, an etcd cannot even be described.
		keys, contents := []string{store.Key(etcdName)}, [][]byte(nil)
		for i := range itemCount {
			contents = append(contents, itemOf("etcd key", i))
		}
		for _, v := range collections {
			keys = append(keys, v.key)
			contents = append(contents, middleOf(v.key))
		}
		c.editGroup(func(storeKey, value []byte) bool {
			hasItem := func(item []byte) bool { return bytes.Contains(value, item) }
			return bytes.Contains(storeKey, keyname.PagesWithPrefix(nil)) && slices.ContainsFunc(contents, hasItem)
		})
		expectNamed := func(out string) {
			t.Helper()
			for _, key := range keys {
				if !strings.Contains(out, fmt.Sprintf("a part is missing: the key %q", key)) {
					t.Errorf("got %s, want it to name %s", out, key)
				}
			}
		}
		expectNamed(c.expect("verify", exitFailed, "earlier damage is not repaired"))
		c.await("status", "a part is missing from 6 large values", true /* wantPresent */)
		c.expect("status --check", exitFailed, "flotilla verify --group 2")
		expectNamed(c.expect("backup create --keep 1s "+location, exitFailed, "No earlier backup was deleted"))
		expectNothingOutdated(t, location)
		expectNamed(c.expect("backup verify "+location, exitFailed, "can be restored, but"))
		expectNamed(c.startAnother().expect("backup restore "+location, exitOK, "restored backup"))
		expectNamed(c.runArchive(t.TempDir()))

		c.mustRun("user set default resetkeys ~{row}hash")
		if out := c.expect("verify", exitFailed, `"{row}hash"`); strings.Contains(out, "{row}list") {
			t.Errorf("got %s, want only the keys that the user may read", out)
		}
		c.mustRun("user set default allkeys")

		c.expectBroken(collections, etcd)
		for _, v := range collections {
			c.expectReply("1", "DEL", v.key)
		}
		c.expect("etcd list", exitOK, "damaged")
		c.expect("etcd delete "+etcdName, exitFailed, "add --accept-loss")
		c.mustRun("etcd delete --accept-loss " + etcdName)
		c.await("status", "a part is missing", false /* wantPresent */)
		c.mustRun("backup restore --prefix {row} --backup "+strings.TrimSuffix(whole, ":")+" "+location, "verify", "backup create "+location)
		c.expectWhole(collections...)
	})
}

// TestKeepDeletesNothingAfterSayingSo deletes a broken value while backup create runs, so that only the status
// reports it, and the new backup does not.
func TestKeepDeletesNothingAfterSayingSo(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		hash := largeValuesWithPrefix("{row}")[0]
		c.writeLarge(hash)
		location := t.TempDir()
		outdated := strings.TrimSuffix(strings.Fields(c.expect("backup create "+location, exitOK, "backup "))[1], ":")
		time.Sleep(5 * time.Second)
		c.mustRun("backup create " + location)
		c.editGroup(func(storeKey, value []byte) bool {
			return bytes.Contains(storeKey, keyname.PagesWithPrefix(nil)) && bytes.Contains(value, middleOf(hash.key))
		})
		c.expect("verify", exitFailed, "a part is missing")
		c.await("status", "a part is missing", true /* wantPresent */)
		time.Sleep(time.Minute)

		out := &triggerWriter{text: "--keep deletes nothing", run: func() { c.expectReply("1", "DEL", hash.key) }}
		if code := c.run(t.Context(), "backup create --keep 1s "+location, strings.NewReader(""), out); code != exitOK {
			t.Fatalf("backup create exits with %d, want a backup without the value", code)
		}
		c.mustRun("backup restore --prefix {row} --backup " + outdated + " " + location)
		c.expectWhole(hash)
	})
}

// triggerWriter calls a function when a write contains a text, and returns only afterwards. It discards the output.
type triggerWriter struct {
	text string
	run  func()
}

func (w *triggerWriter) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte(w.text)) {
		w.run()
	}
	return len(p), nil
}

// TestAnEtcdWatchEndsAtALostPage loses the previous value of a key, which the node reads for the watchers of the key.
func TestAnEtcdWatchEndsAtALostPage(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Adjust = func(i int, o *node.Options) { o.EtcdListen = c.Etcd(i) }
		c.Bootstrap(1, smallShape)
		etcd := c.writeEtcd()
		c.editGroup(func(storeKey, value []byte) bool {
			return bytes.Contains(storeKey, keyname.PagesWithPrefix(nil)) && bytes.Contains(value, middleOf("etcd"))
		})
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		watch, err := pb.NewWatchClient(c.ConnWithTLS(c.Etcd(0), nil, grpc.WithAuthority(etcdName+".etcd.example"))).Watch(ctx)
		c.noError(err)
		key := middleOf("etcd key")
		c.noError(watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: key}}}))
		_, err = watch.Recv()
		c.noError(err)
		_, err = virtual.Call(ctx, etcd, store.Put, &pb.PutRequest{Key: key})
		c.noError(err)
		if r, err := watch.Recv(); status.Code(err) != codes.DataLoss {
			t.Errorf("got %v, %v; want DataLoss", r, err)
		}
	})
}

// expectBroken checks that commands which need a lost page fail at once, and that other commands do not.
func (c testCluster) expectBroken(collections []largeValue, etcd virtual.Etcd) {
	began := time.Now()
	for _, v := range collections {
		c.expectReply(fmt.Sprintf("DAMAGED data is damaged: a part of the value of %q is lost", v.key), v.read...)
	}
	hash, set := collections[0].key, collections[2].key
	for _, args := range [][]string{
		{"HGET", hash, fmt.Sprint(itemCount / 2)},
		{"HSET", hash, fmt.Sprint(itemCount / 2), "new"},
		{"EVAL", "return redis.pcall('HVALS', KEYS[1])", "1", hash},
		{"COPY", hash, "{row}copy"},
		{"SUNION", set, c.keyOutsideGroup2()},
		{"SUNIONSTORE", c.keyOutsideGroup2(), set},
	} {
		c.expectReply("DAMAGED", args...)
	}
	replies := c.redis([]string{"HLEN", hash}, collections[0].read, []string{"SADD", "{row}small", "a"})
	if replies[0].N != itemCount || !replies[1].IsError() || replies[2].N != 1 {
		c.t.Errorf("got %.100v, want only the second command of a pipeline to fail", replies)
	}
	c.expectReply("1", "DEL", "{row}small")
	if _, err := c.Client().Do(c.t.Context(), "HGETALL", hash); !errors.Is(err, client.ErrDamaged) {
		c.t.Errorf("the Go client: got %v, want ErrDamaged", err)
	}
	if _, err := virtual.Call(c.t.Context(), etcd, store.Range, &pb.RangeRequest{Key: middleOf("etcd key")}); status.Code(err) != codes.DataLoss {
		c.t.Errorf("the etcd: got %v, want DataLoss", err)
	}
	if took := time.Since(began); took > 2*time.Second {
		c.t.Errorf("the commands took %v, want no timeouts", took)
	}
}

func (c testCluster) keyOutsideGroup2() string {
	for i := 0; ; i++ {
		if _, group := c.Locate(fmt.Sprint(i)); group != 2 {
			return fmt.Sprint(i)
		}
	}
}
