//go:build process && long

package process

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	growDuration = flag.Duration("grow", 0, "run TestCollections with a list that grows for so long")
	setMembers   = flag.Int("members", 10_000_000, "members of the set in TestCollections")
	hashCount    = flag.Int("hashes", 1_000_000, "hashes in TestCollections")
)

const (
	// setBatch is the number of members per SADD.
	setBatch = 1000
	// pipelineDepth is the number of commands per pipeline.
	pipelineDepth = 100
	// listRate is the number of elements per second that listClients clients push in total.
	listRate    = 1000
	listClients = 50
	movePause   = 10 * time.Second
	// moveWaitMax limits the wait for all moves. It is long, because the planner may also move other shards.
	moveWaitMax = 15 * time.Minute

	// TestCollections enforces these limits.
	listWaitMax    = time.Second
	nodeMemoryMax  = 1 << 30
	nodeRestartMax = 20 * time.Second
	// diskToDataMax limits the ratio of disk usage to data, not counting the log.
	diskToDataMax = 4
	checkSamples  = 1000
)

func member(i int) string  { return fmt.Sprint("member:", i) }
func hashKey(i int) string { return fmt.Sprint("hash:", i) }
func hashFields(i int) map[string]string {
	return map[string]string{"name": fmt.Sprint("user ", i), "visits": fmt.Sprint(i % 100), "city": "Berlin"}
}

// TestCollections (make run NAME=collections) fills a large set and creates many small hashes while a list grows
// continuously. It then moves their shards, and kills and restarts each node. No data may be lost, no writer of the
// list may wait long, and memory and disk usage must stay proportional to the data.
func TestCollections(t *testing.T) {
	if *growDuration == 0 {
		t.Skip("SKIPPED: make run NAME=collections runs it")
	}
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	ctx, stop := context.WithTimeout(t.Context(), *growDuration)
	defer stop()
	monitor, list := newUsageMonitor(t, c), &growingList{t: t, samples: make(map[int64]string)}
	var running sync.WaitGroup
	running.Go(func() { monitor.run(ctx, 5*time.Second, time.Minute) })
	running.Go(func() { list.grow(ctx, c) })

	list.measureWaits("SADD of all members", func() {
		fillCollections(t, c, *setMembers/setBatch, addMembers)
	})
	list.measureWaits("HSET of all hashes", func() {
		fillCollections(t, c, *hashCount, addHash)
	})
	moveCollections(ctx, c, list)
	running.Wait()

	checkCollections(t, c.Redis(0), list)
	checkSizes(monitor, list)
	for i := range c.Nodes {
		c.Kill(i)
		began := time.Now()
		c.Start(i)
		c.WaitReady(i)
		took := time.Since(began)
		t.Logf("node %d was ready %v after its start", i+1, took.Round(time.Millisecond))
		if took > nodeRestartMax {
			t.Errorf("node %d needed %v to start, want at most %v", i+1, took, nodeRestartMax)
		}
		checkCollections(t, c.Redis(i), list)
		waitCaughtUp(t, c, i)
	}
}

func addMembers(batch int) []string {
	command := []string{"SADD", "set"}
	for i := range setBatch {
		command = append(command, member(batch*setBatch+i))
	}
	return command
}

func addHash(i int) []string {
	command := []string{"HSET", hashKey(i)}
	for field, value := range hashFields(i) {
		command = append(command, field, value)
	}
	return command
}

// fillCollections sends n commands in pipelines on several connections. Commands that fail are sent again.
func fillCollections(t *testing.T, c *processes.Cluster, n int, command func(i int) []string) {
	var filling sync.WaitGroup
	var next, failures atomic.Int64
	for i := range rowConns {
		conn := dialRaw(t, c.RESP(i%len(c.Nodes)))
		filling.Go(func() {
			var pending []int // commands that have not succeeded yet
			for {
				for len(pending) < pipelineDepth {
					i := int(next.Add(1)) - 1
					if i >= n {
						break
					}
					pending = append(pending, i)
				}
				if len(pending) == 0 {
					return
				}
				var failed []int
				if err := conn.sendPipelined(len(pending), func(i int) []string { return command(pending[i]) }, func(i int, reply string) error {
					if reply[0] != '-' {
						return nil
					}
					failed = append(failed, pending[i])
					if failures.Add(1) <= 10 {
						t.Logf("%s: %s", command(pending[i])[0], reply)
					}
					return nil
				}); err != nil {
					t.Errorf("a connection ended: %v", err)
					return
				}
				pending = failed
			}
		})
	}
	filling.Wait()
	t.Logf("%d commands were sent, and %d again because they had failed", n, failures.Load())
}

// growingList is a list to which clients add elements, one at a time.
type growingList struct {
	t *testing.T

	// mu guards the fields below.
	mu sync.Mutex
	// pushed counts the acknowledged elements.
	pushed int64
	failed int64
	// samples maps some list indexes to their elements.
	samples map[int64]string
	// longestWait is the longest wait of any client since measureWaits last began.
	longestWait time.Duration
}

func (l *growingList) grow(ctx context.Context, c *processes.Cluster) {
	var clients sync.WaitGroup
	for i := range listClients {
		client := c.Redis(i % len(c.Nodes))
		clients.Go(func() {
			next := time.Now()
			for n := 0; pause(ctx, time.Until(next)); n++ {
				next = next.Add(listClients * time.Second / listRate)
				l.push(client, fmt.Sprintf("element %d of client %d", n, i))
			}
		})
	}
	clients.Wait()
}

func (l *growingList) push(client *redis.Client, element string) {
	began := time.Now()
	length, err := client.RPush(context.Background(), "list", element).Result()
	took := time.Since(began)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.longestWait = max(l.longestWait, took)
	switch {
	case err != nil:
		l.failed++
		if l.failed <= 10 {
			l.t.Errorf("after %v RPUSH failed: %v", took, err)
		}
		return
	case length%1000 == 0:
		l.samples[length-1] = element
	}
	l.pushed++
}

// measureWaits runs action, and checks how long the list's clients had to wait in that time.
func (l *growingList) measureWaits(description string, action func()) {
	l.mu.Lock()
	l.longestWait = 0
	l.mu.Unlock()
	began := time.Now()
	action()
	took := time.Since(began)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.t.Logf("%s took %v. Meanwhile clients of the list, which has %d elements, waited at most %v",
		description, took.Round(100*time.Millisecond), l.pushed, l.longestWait.Round(time.Millisecond))
	if l.longestWait > listWaitMax {
		l.t.Errorf("a client of the list waited %v, want at most %v", l.longestWait, listWaitMax)
	}
}

// moveCollections moves the shards of the set, the list and some hashes in turn, until ctx ends.
func moveCollections(ctx context.Context, c *processes.Cluster, list *growingList) {
	moves := 0
	for ; pause(ctx, movePause); moves++ {
		key := []string{"set", "list", hashKey(moves)}[moves%3]
		shard := shardmap.Shard([]byte(key), shardmap.ShardsDefault)
		group := 2 + (shardsOf(c)[shard].Group-1)%4 // the next of the four data groups
		list.measureWaits(fmt.Sprintf("moving the shard of %s to group %d", key, group), func() {
			for _, args := range [][]string{{"shard", "move", fmt.Sprint(shard), fmt.Sprint(group)}, {"move", "wait"}} {
				command := c.StartCommand(args...)
				if _, stderr, code := command.Wait(moveWaitMax); code != 0 {
					list.t.Errorf("%v: exit %d: %s", args, code, stderr)
				}
			}
		})
	}
	stdout, _, _ := c.Run("move", "list")
	list.t.Log(stdout)
	if moves < 3 {
		list.t.Errorf("there was time for %d moves, want at least 3", moves)
	}
}

// checkCollections compares sizes and samples with what was written.
func checkCollections(t *testing.T, client *redis.Client, list *growingList) {
	t.Helper()
	began, ctx := time.Now(), t.Context()
	if n, err := client.SCard(ctx, "set").Result(); n != int64(*setMembers) {
		t.Errorf("the set has %d members, want %d (%v)", n, *setMembers, err)
	}
	if n, err := client.LLen(ctx, "list").Result(); n < list.pushed || n > list.pushed+list.failed {
		t.Errorf("the list has %d elements, want %d (%v)", n, list.pushed, err)
	}
	for range checkSamples {
		i := rand.IntN(*setMembers)
		if found, err := client.SMIsMember(ctx, "set", member(i), member(i+*setMembers)).Result(); err != nil || !found[0] || found[1] {
			t.Errorf("SMISMEMBER of %s and of a member that was never added: %v, %v; want true and false", member(i), found, err)
		}
		i = rand.IntN(*hashCount)
		fields, err := client.HGetAll(ctx, hashKey(i)).Result()
		if want := hashFields(i); err != nil || fmt.Sprint(fields) != fmt.Sprint(want) {
			t.Errorf("%s is %v, want %v (%v)", hashKey(i), fields, want, err)
		}
	}
	for i, want := range list.samples {
		if got, err := client.LIndex(ctx, "list", i).Result(); got != want {
			t.Errorf("element %d of the list is %q, want %q (%v)", i, got, want, err)
		}
	}
	t.Logf("sizes and %d samples are right, checked in %v", 2*checkSamples+len(list.samples), time.Since(began).Round(time.Millisecond))
}

// checkSizes checks the nodes' memory and disk usage against the size of the data.
func checkSizes(w *usageMonitor, list *growingList) {
	dataBytes := int64(*setMembers*len(member(*setMembers)) + *hashCount*(len(hashKey(*hashCount))+40))
	dataBytes += list.pushed * int64(len("element 10000 of client 10"))
	for node := range w.c.Nodes {
		memory := int64(0)
		for _, s := range w.samples {
			memory = max(memory, s.rss[node])
		}
		finalSample := w.takeSample()
		w.t.Logf("node %d: %d MB of data, at most %d MB of memory; on disk %d MB of data and %d MB of log",
			node+1, dataBytes>>20, memory>>20, finalSample.state[node]>>20, finalSample.log[node]>>20)
		if memory > nodeMemoryMax {
			w.t.Errorf("node %d had %d MB of memory, want at most %d", node+1, memory>>20, nodeMemoryMax>>20)
		}
		if finalSample.state[node] > diskToDataMax*dataBytes || finalSample.log[node] > soakLogBytesMax {
			w.t.Errorf("node %d uses more disk space than the limit for its state or its log", node+1)
		}
	}
}
