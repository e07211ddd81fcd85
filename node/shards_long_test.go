//go:build long

package node

import (
	"context"
	"fmt"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cputime"
	"github.com/flotilla-kv/flotilla/raft"
)

// shardWorkload is a workload for a cluster of three nodes with shardKeys keys.
type shardWorkload struct {
	name   string
	rounds int
	// ratioMax limits the ratio of allocations with 16,384 shards to those with 1,024.
	// Unlike CPU time, allocations do not depend on the machine's load.
	ratioMax float64
	run      func(*shardBench)
}

const shardKeys = 100_000

// shardWorkloads lists the name, the number of rounds, the ratioMax and the function of each workload.
var shardWorkloads = []shardWorkload{
	{"2,000 SET of new keys", 50, 1.1, func(b *shardBench) { b.pipelines(2000, b.set(0)) }},
	{"2,000 SET", 24, 1.1, func(b *shardBench) { b.pipelines(2000, b.set(0)) }},
	{"2,000 GET", 50, 1.1, func(b *shardBench) { b.pipelines(2000, b.get) }},
	{"1,000 Put of a new client", 30, 1.5, func(b *shardBench) { b.calls(1000, b.put) }},
	{"1,000 Put", 20, 1.25, func(b *shardBench) { b.calls(1000, b.put) }},
	{"1,000 Get", 30, 1.1, func(b *shardBench) { b.calls(1000, b.read) }},
	{"idle for 10 s", 6, 2, func(*shardBench) { time.Sleep(10 * time.Second) }},
	{"SCAN of all keys", 2, 1.5, func(b *shardBench) { b.scan("*", shardKeys) }},
	{"SCAN of 11 keys", 10, 5, func(b *shardBench) { b.scan("key-9999*", 11) }},
	{"DBSIZE", 10, 2, func(b *shardBench) { b.expectKeyCount(b.redis.DBSize(b.ctx).Val(), shardKeys) }},
	{"Scan of all keys", 2, 1.25, func(b *shardBench) { b.list("", shardKeys) }},
	{"start of a watch", 10, 12, func(b *shardBench) { b.watch().Close() }},
	{"start of a watch with all keys", 2, 3, (*shardBench).watchWithState},
	{"1,000 Put during a move", 4, 2, (*shardBench).putDuringMove},
	{"2,000 SET that expire", 4, 1.75, func(b *shardBench) {
		b.pipelines(2000, b.set(time.Second))
		time.Sleep(2 * time.Second)
	}},
}

// TestLongManyShardsAreCheap compares 16,384 shards with 1,024. Run it with -v to see the figures. The two clusters
// take short turns, so that a busy machine slows both alike. They share a heap, so garbage is collected between turns.
func TestLongManyShardsAreCheap(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	clusters := [2]*shardCluster{startShards(t, 1024), startShards(t, 16_384)}
	defer clusters[0].stop()
	defer clusters[1].stop()
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	for _, w := range shardWorkloads {
		var sums [2]shardCost
		garbage := uint64(0)
		for turn := 0; turn < 2*w.rounds && !t.Failed(); turn++ {
			if turn == 0 || garbage > 256<<20 {
				runtime.GC()
				garbage = 0
			}
			// Each cluster goes first in every other round.
			i := (turn + turn/2) % 2
			cost := clusters[i].do(w)
			sums[i].cpu += cost.cpu
			sums[i].objects += cost.objects
			garbage += cost.bytes
		}
		fewShards, manyShards, perRound := sums[0], sums[1], 1000/float64(w.rounds)
		objectsRatio := float64(manyShards.objects) / float64(fewShards.objects)
		t.Logf("%-30s CPU %5.1f and %5.1f ms, %5.2f times; objects %5.2f times", w.name, fewShards.cpu.Seconds()*perRound,
			manyShards.cpu.Seconds()*perRound, float64(manyShards.cpu)/float64(fewShards.cpu), objectsRatio)
		if objectsRatio > w.ratioMax {
			t.Errorf("%s: %.2f times the objects, want at most %.2f", w.name, objectsRatio, w.ratioMax)
		}
	}
}

type shardCost struct {
	cpu time.Duration
	// objects and bytes count allocations.
	objects, bytes uint64
}

// shardCluster runs one round at a time. Its virtual time stands still between rounds.
type shardCluster struct {
	workloads chan shardWorkload
	// costs is closed when the cluster has stopped.
	costs chan shardCost
}

func startShards(t *testing.T, shards int) *shardCluster {
	workloads, costs := make(chan shardWorkload), make(chan shardCost)
	// The label separates the clusters in -cpuprofile.
	go pprof.Do(t.Context(), pprof.Labels("shards", fmt.Sprint(shards)), func(context.Context) {
		defer close(costs)
		t.Run(fmt.Sprint(shards), func(t *testing.T) {
			aloneInWorld(t, func(t *testing.T, cl *world) {
				n := cl.createClusterAs(3, cluster.Shape{Shards: shards, Groups: 4})[0]
				b := &shardBench{T: t, ctx: t.Context(), cl: cl, client: n.client(), redis: n.redis()}
				costs <- b.measure(shardWorkload{run: func(*shardBench) { time.Sleep(time.Minute) }})
				for w := range workloads {
					costs <- b.measure(w)
				}
			})
		})
	})
	<-costs
	return &shardCluster{workloads, costs}
}

func (c *shardCluster) do(w shardWorkload) shardCost {
	select {
	case c.workloads <- w:
	case <-c.costs:
	}
	return <-c.costs
}

func (c *shardCluster) stop() {
	close(c.workloads)
	<-c.costs
}

type shardBench struct {
	*testing.T
	ctx    context.Context
	cl     *world
	client *client.Client
	redis  *redis.Client
	// usedKeys counts the keys that nextKeys has returned.
	usedKeys int
}

func (b *shardBench) measure(w shardWorkload) shardCost {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	cpu := cputime.Measure(func() {
		w.run(b)
		synctest.Wait()
	})
	runtime.ReadMemStats(&after)
	return shardCost{cpu, after.Mallocs - before.Mallocs, after.TotalAlloc - before.TotalAlloc}
}

// nextKeys returns the keys that were used longest ago.
func (b *shardBench) nextKeys(n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprint("key-", b.usedKeys%shardKeys)
		b.usedKeys++
	}
	return keys
}

func (b *shardBench) check(err error) {
	if b.Helper(); err != nil {
		b.Error(err)
	}
}

func (b *shardBench) expectKeyCount(keys, want int64) {
	if b.Helper(); keys != want {
		b.Errorf("%d keys, want %d", keys, want)
	}
}

func (b *shardBench) set(ttl time.Duration) func(redis.Pipeliner, string) {
	return func(p redis.Pipeliner, key string) { p.Set(b.ctx, key, "value", ttl) }
}

func (b *shardBench) get(p redis.Pipeliner, key string) { p.Get(b.ctx, key) }

func (b *shardBench) pipelines(n int, add func(p redis.Pipeliner, key string)) {
	p := b.redis.Pipeline()
	for _, key := range b.nextKeys(n) {
		if add(p, key); p.Len() == 200 {
			_, err := p.Exec(b.ctx)
			b.check(err)
		}
	}
}

func (b *shardBench) put(key string) error {
	_, err := b.client.Put(b.ctx, key, []byte("value"))
	return err
}

func (b *shardBench) read(key string) error {
	_, err := b.client.Get(b.ctx, key)
	return err
}

func (b *shardBench) calls(n int, call func(key string) error) {
	const callers = 50
	var all sync.WaitGroup
	keys := b.nextKeys(n)
	for caller := range callers {
		all.Go(func() {
			for i := caller; i < n; i += callers {
				b.check(call(keys[i]))
			}
		})
	}
	all.Wait()
}

func (b *shardBench) scan(pattern string, want int64) {
	found, it := int64(0), b.redis.Scan(b.ctx, 0, pattern, 100).Iterator()
	for range it.Vals(b.ctx) {
		found++
	}
	b.check(it.Err())
	b.expectKeyCount(found, want)
}

func (b *shardBench) list(prefix string, want int64) {
	found := int64(0)
	for _, err := range b.client.Scan(b.ctx, client.Prefix(prefix)) {
		b.check(err)
		found++
	}
	b.expectKeyCount(found, want)
}

func (b *shardBench) watch(options ...client.WatchOption) *client.Watcher {
	return succeed(b.client.WatchPrefix(b.ctx, "key-", options...))(b.T)
}

func (b *shardBench) watchWithState() {
	w, found := b.watch(client.WithState()), int64(0)
	defer w.Close()
	for incompleteShards := len(b.client.Map().Shards); incompleteShards > 0; {
		switch succeed(w.Next(b.ctx))(b.T).Kind {
		case client.EventComplete:
			incompleteShards--
		case client.EventPut:
			found++
		}
	}
	b.expectKeyCount(found, shardKeys)
}

func (b *shardBench) putDuringMove() {
	var puts sync.WaitGroup
	movedKey := b.nextKeys(1)[0]
	puts.Go(func() { b.calls(1000, b.put) })
	b.cl.MoveShardOf(movedKey)
	puts.Wait()
}

// TestLongSessionsOfManyShards compares the size of one group's sessions with 16,384 shards
// and with 1,024. In the end the clients have written to more shards than the group can
// keep sessions for. Run it with -v to see the figures.
func TestLongSessionsOfManyShards(t *testing.T) {
	clients := []int{8, 32, 128}
	fewShards, manyShards := measureSessions(t, 1024, clients), measureSessions(t, 16_384, clients)
	for i := range min(len(fewShards), len(manyShards)) {
		ratio := float64(manyShards[i].bytes) / float64(fewShards[i].bytes)
		t.Logf("%3d clients: %5d and %5d kB, %5.2f times; CPU %5.2f times", clients[i], fewShards[i].bytes/1000,
			manyShards[i].bytes/1000, ratio, float64(manyShards[i].cpu)/float64(fewShards[i].cpu))
		// A full session table would have a ratio of 1.9.
		if clients[i] >= 128 && ratio > 1.6 {
			t.Errorf("%d clients: %.2f times the bytes", clients[i], ratio)
		}
	}
}

type sessionCost struct {
	// cpu is the CPU time of the clients that were added last.
	cpu   time.Duration
	bytes int
}

// measureSessions measures once for each number of clients in the list. Each client writes
// 3,072 keys.
func measureSessions(t *testing.T, shards int, clients []int) (costs []sessionCost) {
	aloneInWorld(t, func(t *testing.T, cl *world) {
		n, clientCount := cl.createClusterAs(1, cluster.Shape{Shards: shards, Groups: 1, Replicas: 1})[0], 0
		for _, total := range clients {
			var added []*shardBench
			for ; clientCount < total; clientCount++ {
				added = append(added, &shardBench{T: t, ctx: t.Context(), client: n.client()})
			}
			cpu := cputime.Measure(func() {
				var all sync.WaitGroup
				for _, b := range added {
					all.Go(func() { b.calls(3072, b.put) })
				}
				all.Wait()
			})
			costs = append(costs, sessionCost{cpu, sessionBytes(t, n)})
			for _, b := range added {
				b.client.Close()
			}
		}
	})
	return costs
}

// sessionBytes returns the size of a node's recorded responses and watermarks. Package
// shardkv/internal/machine describes their keys.
func sessionBytes(t *testing.T, n testNode) (bytes int) {
	err := n.stores.states.EachApplied(func(id raft.ReplicaKey, _ raft.Index) {
		if id.Group == raft.ConfigGroup {
			return
		}
		for _, kind := range []byte("aw") {
			it := n.stores.states.Replica(id).NewIter([]byte{kind}, []byte{kind + 1})
			for ok := it.First(); ok; ok = it.Next() {
				bytes += len(it.Key()) + len(it.Value())
			}
			if err := it.Close(); err != nil {
				t.Error(err)
			}
		}
	})
	if err != nil {
		t.Error(err)
	}
	return bytes
}
