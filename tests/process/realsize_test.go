//go:build process && long

package process

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var realSize = flag.Bool("real-size", false, "run TestRealSize... at full size, which needs 40 GiB of disk and the whole machine")

// realOrSmall returns its first argument with -real-size, and its second otherwise.
func realOrSmall[T any](full, small T) T {
	if *realSize {
		return full
	}
	return small
}

// fillRandom fills value with incompressible bytes that depend only on i.
func fillRandom(value []byte, i int) {
	var seed [32]byte
	copy(seed[:], strconv.Itoa(i))
	rand.NewChaCha8(seed).Read(value)
}

// TestRealSizeGroupIsCopied copies 16 GiB to a second node under steady writes. The copy must succeed at the first
// attempt.
func TestRealSizeGroupIsCopied(t *testing.T) {
	const valueBytes, writers = 128 << 10, 8
	values := realOrSmall(128<<10, 1<<10)
	c := processes.Bootstrap(t, 1, cluster.Shape{Replicas: 1, Groups: 1})
	kv, began := c.Client(), time.Now()
	// Write the keys in the store's order. Otherwise, compactions on two cores would take longer than the rest of the
	// test.
	writeOrder, shards := make([]int, values), len(c.Map().Shards)
	for i := range writeOrder {
		writeOrder[i] = i
	}
	shardOf := func(i int) shardmap.ShardID { return shardmap.Shard(fmt.Append(nil, "large:", i), shards) }
	slices.SortFunc(writeOrder, func(a, b int) int { return cmp.Compare(shardOf(a), shardOf(b)) })
	// forEachValue calls action for one value in every step values, from several goroutines.
	forEachValue := func(step int, action func(i int, value []byte) error) {
		var workers sync.WaitGroup
		for w := range writers {
			workers.Go(func() {
				value := make([]byte, valueBytes)
				for position := w * step; position < values && !t.Failed(); position += writers * step {
					i := writeOrder[position]
					fillRandom(value, i)
					if err := action(i, value); err != nil {
						t.Errorf("value %d: %v", i, err)
					}
				}
			})
		}
		workers.Wait()
	}
	forEachValue(1 /* step */, func(i int, value []byte) error {
		ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
		defer cancel()
		_, err := kv.Put(ctx, fmt.Sprint("large:", i), value)
		return err
	})
	t.Logf("written in %v", time.Since(began).Round(time.Second))
	checkOperatorCommands(t, c)
	c.Start(c.AddNode())
	c.WaitReady(1)
	began = time.Now()
	p99 := p99During(t, c.RESP(0), func() {
		if _, stderr, code := c.StartCommand("node", "drain", "n1", "--wait").Wait(time.Hour); code != 0 {
			t.Fatal(stderr)
		}
	})
	t.Logf("copied in %v, with a p99 of %v; memory: %d and %d MiB", time.Since(began).Round(time.Second), p99,
		rssOf(t, c.Process(0))>>20, rssOf(t, c.Process(1))>>20)
	if replicas := c.Map().Groups[1].Members; len(replicas) != 1 || replicas[0].ReplicaId != 2 {
		t.Errorf("the copy needed more than one attempt: %v", replicas)
	}
	c.Kill(0) // a graceful stop would wait for the replica's files to be deleted
	forEachValue(16 /* step */, func(i int, value []byte) error {
		item, err := kv.Get(t.Context(), fmt.Sprint("large:", i))
		if err == nil && string(item.Value) != string(value) {
			return fmt.Errorf("the value differs from what was written")
		}
		return err
	})
}

// checkOperatorCommands checks that operator commands respond in time on a large cluster.
func checkOperatorCommands(t *testing.T, c *processes.Cluster) {
	for _, command := range [][]string{{"node", "list"}, {"shard", "list"}, {"status"}} {
		began := time.Now()
		if _, stderr, code := c.StartCommand(command...).Wait(wait.Deadline); code != 0 {
			t.Errorf("%s: %s", command, stderr)
		}
		t.Logf("%s took %v", command, time.Since(began).Round(time.Millisecond))
	}
	s, err := c.ClusterClient(0).GetStatus(t.Context(), &flotillav1.GetStatusRequest{Shards: true})
	if err != nil || slices.ContainsFunc(s.Shards, func(s *flotillav1.ShardStatus) bool { return s.Bytes < 0 }) {
		t.Errorf("some shards have no size: %v", err)
	}
	began := time.Now()
	info, err := c.Redis(0).Info(t.Context(), "keyspace").Result()
	t.Logf("INFO took %v: %q, %v", time.Since(began).Round(time.Millisecond), info, err)
}

// TestRealSizeKeys checks that 30 million small keys need about as much memory as 10 million. It also logs how long a
// restart and INFO take.
func TestRealSizeKeys(t *testing.T) {
	keysPerPart := realOrSmall(10_000_000, 100_000)
	c := processes.New(t, 1)
	// By default the caches grow with the machine, and could hold most of the keys.
	c.Adjust = func(_ int, line []string) []string { return append(line, "--memory", "1GiB") }
	c.Bootstrap(1, cluster.Shape{Replicas: 1})
	var memory []int64
	for part := range 3 {
		began := time.Now()
		fillCollections(t, c, keysPerPart, func(i int) []string { return []string{"SET", rowKey(part*keysPerPart + i), "0123456789"} })
		memory = append(memory, rssOf(t, c.Process(0)))
		t.Logf("%d keys after %v more: %d MiB of memory", (part+1)*keysPerPart, time.Since(began).Round(time.Second), memory[part]>>20)
	}
	// At the small size the caches are still filling.
	if *realSize && memory[2] > memory[0]*3/2 {
		t.Error("the memory grows with the keys")
	}
	c.Kill(0)
	began := time.Now()
	c.Start(0)
	c.WaitReady(0)
	t.Logf("ready %v after kill -9", time.Since(began).Round(10*time.Millisecond))
	rdb := c.Redis(0)
	began = time.Now()
	info, err := rdb.Info(t.Context(), "keyspace").Result()
	_, line, _ := strings.Cut(info, "db0:")
	t.Logf("INFO took %v: %s", time.Since(began).Round(time.Millisecond), line)
	keys := 0
	fmt.Sscanf(line, "keys=%d", &keys)
	if err != nil || keys < 3*keysPerPart*9/10 || keys > 3*keysPerPart*11/10 {
		t.Errorf("INFO returned %q and error %v, want about %d keys", info, err, 3*keysPerPart)
	}
	checkOperatorCommands(t, c)
}

// TestRealSizeCosts measures the total CPU usage of idle nodes, and the CPU cost of a write and of a read. Each node
// has its own clients, whose rate is the same for every cluster size. The costs depend on the machine, so the test
// limits only how much they grow with the cluster.
func TestRealSizeCosts(t *testing.T) {
	// Two cores can sustain this rate with 24 nodes.
	const ratePerNode = 30
	duration := realOrSmall(30*time.Second, 10*time.Second)
	// Use few shards, so that adding nodes causes few shard moves. They are slow here, because all nodes share one disk.
	c := bootstrapInZones(t, nil, "--shards", "256")
	cpuTimeOf := func(action func()) time.Duration {
		before := cpuOfNodes(t, processesOf(c))
		action()
		return cpuOfNodes(t, processesOf(c)) - before
	}
	// A cost that is proportional to the cluster's size would be 8 times as high with 24 nodes as with 3. Some growth
	// is expected, because a larger cluster forwards more of its requests.
	const growthMax = 3
	costWithThreeNodes := make(map[string]time.Duration)
	checkGrowth := func(what string, nodes int, cost time.Duration) {
		if nodes == 3 {
			costWithThreeNodes[what] = cost
		} else if cost > growthMax*costWithThreeNodes[what] {
			t.Errorf("%s costs %v with %d nodes, want at most %d times the %v with 3 nodes", what, cost, nodes, growthMax, costWithThreeNodes[what])
		}
	}
	for _, nodes := range realOrSmall([]int{3, 12, 24, 40}, []int{3, 6}) {
		addInZones(c, nodes)
		c.StartAll()
		var planner quiescence
		wait.Within(t, rebalanceDeadline, func() error { return planner.check(t, c) })
		idleCPU := cpuTimeOf(func() { pause(t.Context(), duration) })
		t.Logf("%d nodes: %.2f cores while idle", nodes, float64(idleCPU)/float64(duration))
		checkGrowth("an idle node", nodes, idleCPU/time.Duration(nodes))
		if nodes > 24 {
			break
		}
		for _, command := range [][]any{{"SET", "key", rows{}.value(0)}, {"GET", "key"}} {
			usedCPU := cpuTimeOf(func() { paceAtEachNode(t, c, command, ratePerNode, duration) })
			requests := time.Duration(nodes * ratePerNode * int(duration.Seconds()))
			t.Logf("%d nodes: %v for a %s, %v without what idle nodes use", nodes, usedCPU/requests, command[0], (usedCPU-idleCPU)/requests)
			checkGrowth(fmt.Sprint("a ", command[0]), nodes, (usedCPU-idleCPU)/requests)
		}
	}
}

// paceAtEachNode sends a command with random keys to each node at a fixed rate.
func paceAtEachNode(t *testing.T, c *processes.Cluster, command []any, perSecond int, duration time.Duration) {
	var senders sync.WaitGroup
	for i := range c.Nodes {
		rdb, began := c.Redis(i), time.Now().Add(rand.N(time.Second/time.Duration(perSecond)))
		senders.Go(func() {
			for n := range perSecond * int(duration.Seconds()) {
				pause(t.Context(), time.Until(began.Add(time.Duration(n)*time.Second/time.Duration(perSecond))))
				senders.Go(func() {
					args := append([]any{command[0], rowKey(rand.IntN(1000))}, command[2:]...)
					if err := rdb.Do(t.Context(), args...).Err(); err != nil && err.Error() != "redis: nil" {
						t.Errorf("%s: %v", command[0], err)
					}
				})
			}
		})
	}
	senders.Wait()
}
