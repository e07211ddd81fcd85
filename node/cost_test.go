//go:build long

package node

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"runtime"
	runtimemetrics "runtime/metrics"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// cost is the work for one operation from the socket to the response, summed over the three
// nodes of a cluster and their client. Unlike time, it hardly depends on the machine. The
// machine does affect how many operations share a message or an entry, so the limits in the
// tests leave a margin. Run the tests with -v to see the counts.
type cost struct {
	// objects counts the allocated objects.
	objects float64
	// bytes counts the allocated bytes. Each copy of a value adds its size.
	bytes float64
	// wakeUps counts how often a goroutine resumed after waiting for a channel, a lock or
	// the network.
	wakeUps float64
	// commands counts the commands proposed to groups.
	commands float64
}

func (c cost) String() string {
	return fmt.Sprintf("%.1f objects, %.0f bytes, %.1f wake-ups and %.3f commands", c.objects, c.bytes, c.wakeUps,
		c.commands)
}

// valueBytes is the size of values in these tests.
const valueBytes = 256

func TestLongWhatACallCosts(t *testing.T) {
	nodes := onLoopback(t).createCluster(3)
	c := nodes[0].client()
	value := make([]byte, valueBytes)
	keys := make([]string, 1000)
	for i := range keys {
		keys[i] = fmt.Sprintf("key-%d", i)
	}
	put := func(ctx context.Context, i int) error {
		_, err := c.Put(ctx, keys[i%len(keys)], value)
		return err
	}
	get := func(ctx context.Context, i int) error {
		_, err := c.Get(ctx, keys[i%len(keys)])
		return err
	}
	for i := range keys {
		if err := put(t.Context(), i); err != nil {
			t.Fatal(err)
		}
	}
	for _, w := range []struct {
		name    string
		callers int
		run     func(ctx context.Context, i int) error
		limit   cost
	}{
		{"put", 1, put, cost{objects: 210, bytes: 40_000, wakeUps: 130, commands: 1.1}},
		{"get", 1, get, cost{objects: 145, bytes: 15_000, wakeUps: 90, commands: 0.01}},
		{"put", 256, put, cost{objects: 50, bytes: 13_000, wakeUps: 12, commands: 1.1}},
		{"get", 256, get, cost{objects: 50, bytes: 9_000, wakeUps: 12, commands: 0.01}},
	} {
		t.Run(fmt.Sprintf("%s/%d", w.name, w.callers), func(t *testing.T) {
			ops := max(1000, 40*w.callers)
			checkCost(t, nodes, ops, w.limit, func() {
				var callers sync.WaitGroup
				for caller := range w.callers {
					callers.Go(func() {
						for i := range ops / w.callers {
							if err := w.run(t.Context(), caller+i*w.callers); err != nil {
								t.Error(err)
								return
							}
						}
					})
				}
				callers.Wait()
			})
		})
	}
}

// portCosts are the limits at the finder port, and at the Redis port, which keeps the order across shards.
type portCosts struct{ finder, ordered cost }

// atEachPort runs a subtest for each of a node's two ports.
func (c portCosts) atEachPort(t *testing.T, name string, n testNode, test func(t *testing.T, addr string, limit cost)) {
	t.Run(name+"/finder", func(t *testing.T) { test(t, n.cl.FinderAddr(n.index), c.finder) })
	t.Run(name+"/ordered", func(t *testing.T) { test(t, n.Addresses().RESP, c.ordered) })
}

// TestLongWhatAPipelineCosts sends 16 commands on different keys at a time. They must travel as one request for each of the
// four groups. To keep their order, writes take a second request for each group, and a decision.
func TestLongWhatAPipelineCosts(t *testing.T) {
	const pipelines, commandsEach = 200, 16
	nodes := onLoopback(t).createCluster(3)
	for _, w := range []struct {
		command string
		limits  portCosts
	}{
		{"SET string-# VALUE", portCosts{
			cost{objects: 55, bytes: 16_000, wakeUps: 28, commands: 0.35},
			cost{objects: 115, bytes: 19_000, wakeUps: 40, commands: 0.65}}},
		{"GET string-#", portCosts{
			cost{objects: 36, bytes: 5_000, wakeUps: 16, commands: 0.01},
			cost{objects: 60, bytes: 7_500, wakeUps: 22, commands: 0.01}}},
		{"HSET hash-# field VALUE", portCosts{
			cost{objects: 105, bytes: 22_000, wakeUps: 28, commands: 0.35},
			cost{objects: 170, bytes: 27_000, wakeUps: 40, commands: 0.65}}},
		{"HGET hash-# field", portCosts{
			cost{objects: 62, bytes: 9_000, wakeUps: 17, commands: 0.01},
			cost{objects: 100, bytes: 14_000, wakeUps: 22, commands: 0.01}}},
		{"ZINCRBY sorted-# 1 member", portCosts{
			cost{objects: 115, bytes: 19_000, wakeUps: 28, commands: 0.35},
			cost{objects: 185, bytes: 20_000, wakeUps: 40, commands: 0.65}}},
		{"EVAL return(redis.call('incr',KEYS[1])) 1 counter-#", portCosts{
			cost{objects: 145, bytes: 26_000, wakeUps: 28, commands: 0.35},
			cost{objects: 200, bytes: 26_000, wakeUps: 40, commands: 0.65}}},
	} {
		w.limits.atEachPort(t, strings.Fields(w.command)[0], nodes[0], func(t *testing.T, addr string, limit cost) {
			checkCost(t, nodes, pipelines*commandsEach, limit, newPipelineSender(t, addr, w.command, 0, commandsEach, pipelines))
		})
	}
}

// TestLongWhatFramesCost has 64 connections, whose pipelines share frames (messages with many requests). At the finder port,
// a GET or SET then needs one object, its operation, and its share of the objects of the pipeline and the frame. That share
// grows on an overloaded machine, where frames are smaller and commands reach the slow log. If pipelines of reads did not
// share frames, each would need about 16 objects for each of the four groups.
func TestLongWhatFramesCost(t *testing.T) {
	const connections, commands = 64, 320
	nodes := onLoopback(t).createCluster(3)
	for _, w := range []struct {
		command      string
		commandsEach int
		limits       portCosts
	}{
		{"SET string-# VALUE", 64, portCosts{
			cost{objects: 3.25, bytes: 6_000, wakeUps: 2, commands: 0.05},
			cost{objects: 19, bytes: 11_000, wakeUps: 2, commands: 0.05}}},
		{"GET string-#", 64, portCosts{
			cost{objects: 2.25, bytes: 2_000, wakeUps: 1, commands: 0.01},
			cost{objects: 10, bytes: 2_700, wakeUps: 1, commands: 0.01}}},
		{"HSET hash-# field VALUE", 64, portCosts{
			cost{objects: 15, bytes: 9_000, wakeUps: 2, commands: 0.05},
			cost{objects: 76, bytes: 18_000, wakeUps: 4, commands: 0.15}}},
		{"SET string-# VALUE", 16, portCosts{
			cost{objects: 3.5, bytes: 6_000, wakeUps: 3, commands: 0.05},
			cost{objects: 25, bytes: 11_000, wakeUps: 3, commands: 0.1}}},
		{"GET string-#", 16, portCosts{
			cost{objects: 3.5, bytes: 2_000, wakeUps: 2, commands: 0.01},
			cost{objects: 15, bytes: 3_300, wakeUps: 2, commands: 0.01}}},
		{"HSET hash-# field VALUE", 16, portCosts{
			cost{objects: 15, bytes: 9_000, wakeUps: 3, commands: 0.05},
			cost{objects: 112, bytes: 22_000, wakeUps: 8, commands: 0.6}}},
	} {
		name := fmt.Sprint(strings.Fields(w.command)[0], "/", w.commandsEach)
		w.limits.atEachPort(t, name, nodes[0], func(t *testing.T, addr string, limit cost) {
			var all []func()
			for i := range connections {
				all = append(all, newPipelineSender(t, addr, w.command, i*w.commandsEach, w.commandsEach, commands/w.commandsEach))
			}
			checkCost(t, nodes, connections*commands, limit, func() {
				var running sync.WaitGroup
				for _, send := range all {
					running.Go(send)
				}
				running.Wait()
			})
		})
	}
}

// newPipelineSender connects to a node. The function that it returns sends the given number of pipelines, each after the
// replies to the previous one. In the command, # stands for consecutive numbers that start at firstNumber, and VALUE
// for a value.
func newPipelineSender(t *testing.T, addr, command string, firstNumber, commandsEach, pipelines int) (send func()) {
	var pipeline []byte
	for i := range commandsEach {
		words := strings.NewReplacer("#", fmt.Sprint(firstNumber+i), "VALUE", strings.Repeat("v", valueBytes))
		args := strings.Split(words.Replace(command), " ")
		pipeline = fmt.Appendf(pipeline, "*%d\r\n", len(args))
		for _, arg := range args {
			pipeline = fmt.Appendf(pipeline, "$%d\r\n%s\r\n", len(arg), arg)
		}
	}
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	replies := bufio.NewReader(conn)
	return func() {
		conn.SetDeadline(time.Now().Add(5 * time.Minute))
		for range pipelines {
			_, err := conn.Write(pipeline)
			for i := 0; i < commandsEach && err == nil; i++ {
				err = skipReply(replies)
			}
			if err != nil {
				t.Error(err)
				return
			}
		}
	}
}

// skipReply reads a status, a number or a string without line ends.
func skipReply(replies *bufio.Reader) error {
	line, err := replies.ReadSlice('\n')
	if err == nil && line[0] == '$' && line[1] != '-' {
		_, err = replies.ReadSlice('\n')
	} else if err == nil && line[0] == '-' {
		err = fmt.Errorf("the reply is %q", line)
	}
	return err
}

// checkCost measures the cost of the function work, which performs ops operations. A flush or an election
// can inflate any run, so it uses the median of several runs.
func checkCost(t *testing.T, nodes []testNode, ops int, limit cost, work func()) {
	t.Helper()
	const runs = 5
	work() // Warm up pools and caches.
	var objects, bytes, wakeUps, commands []float64
	for range runs {
		idle, idleTime := measureCost(nodes, func() { time.Sleep(200 * time.Millisecond) }) // Measure the cost of idle nodes.
		busy, busyTime := measureCost(nodes, work)
		perOp := func(busy, idle float64) float64 {
			return (busy - idle*float64(busyTime)/float64(idleTime)) / float64(ops)
		}
		objects = append(objects, perOp(busy.objects, idle.objects))
		bytes = append(bytes, perOp(busy.bytes, idle.bytes))
		wakeUps = append(wakeUps, perOp(busy.wakeUps, idle.wakeUps))
		commands = append(commands, perOp(busy.commands, idle.commands))
	}
	median := func(all []float64) float64 { return slices.Sorted(slices.Values(all))[runs/2] }
	got := cost{median(objects), median(bytes), median(wakeUps), median(commands)}
	t.Log("an operation costs", got)
	if got.objects > limit.objects || got.bytes > limit.bytes || got.wakeUps > limit.wakeUps || got.commands > limit.commands {
		t.Errorf("want at most %v", limit)
	}
}

// measureCost returns the cost and the duration of the function work.
func measureCost(nodes []testNode, work func()) (cost, time.Duration) {
	before, begin := totalCost(nodes), time.Now()
	work()
	took, after := time.Since(begin), totalCost(nodes)
	return cost{after.objects - before.objects, after.bytes - before.bytes, after.wakeUps - before.wakeUps, after.commands - before.commands}, took
}

// totalCost returns the cost of the process since its start.
func totalCost(nodes []testNode) cost {
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	c := cost{objects: float64(memory.Mallocs), bytes: float64(memory.TotalAlloc)}
	const waitsPerSample = 8 // The runtime samples one in eight waits.
	waits := []runtimemetrics.Sample{{Name: "/sched/latencies:seconds"}}
	runtimemetrics.Read(waits)
	for _, n := range waits[0].Value.Float64Histogram().Counts {
		c.wakeUps += waitsPerSample * float64(n)
	}
	for _, n := range nodes {
		c.commands += float64(n.host.Load().Stats().CommandsProposed)
	}
	return c
}
