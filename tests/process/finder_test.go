//go:build process && long

package process

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// finderClient is a program that uses a client library to set keys in turn, 10 ms apart, until it is killed. Its
// arguments are a mode and the keys. For each write it prints "ok KEY" or "failed ERROR".
type finderClient struct {
	library
	// hearsSentinel is true if the client subscribes to a Sentinel's messages, and so notices an unresponsive machine.
	hearsSentinel bool
}

// finderKeys is how many keys each client sets. They cover the slots of all nodes.
const finderKeys = 18

// finderClients returns the installed clients, and a plain client as a control.
func finderClients(t *testing.T) (clients []finderClient, control finderClient) {
	add := func(l library, modes ...finderClient) {
		if _, err := runProgram(t, l.installCheck, nil); err != nil {
			t.Run(l.name, l.skipIfMissing) // reports the skip
			return
		}
		for _, mode := range modes {
			mode.program = slices.Concat(l.program, mode.program)
			clients = append(clients, mode)
		}
	}
	const subscribes, doesNotSubscribe = true, false // values of hearsSentinel
	mode := func(name, argument string, hearsSentinel bool) finderClient {
		return finderClient{library{name: name, program: []string{argument}}, hearsSentinel}
	}
	goProgram := filepath.Join(t.TempDir(), "finder")
	if out, err := exec.Command("go", "-C", "libraries/golang", "build", "-o", goProgram, "./finder").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	add(library{program: []string{goProgram}, installCheck: []string{"true"}},
		mode("go-redis cluster", "go-redis-cluster", doesNotSubscribe), mode("go-redis Sentinel", "go-redis-sentinel", subscribes),
		mode("rueidis cluster", "rueidis-cluster", doesNotSubscribe), mode("rueidis Sentinel", "rueidis-sentinel", subscribes))
	add(javaScript("ioredis", "finder.js", "ioredis"),
		mode("ioredis cluster", "ioredis-cluster", doesNotSubscribe), mode("ioredis Sentinel", "ioredis-sentinel", subscribes))
	add(javaScript("node-redis", "finder.js", "redis"),
		mode("node-redis cluster", "node-redis-cluster", doesNotSubscribe), mode("node-redis Sentinel", "node-redis-sentinel", subscribes))
	// The cluster client of redis-py 4.3.4 is left out. It fails to copy its own options when it looks for another node.
	add(python("redis-py", "finder.py", "python3-redis", "redis"), mode("redis-py Sentinel", "sentinel", doesNotSubscribe))
	add(withPHPRedis("finder.php"), mode("phpredis cluster", "cluster", doesNotSubscribe), mode("phpredis Sentinel", "sentinel", doesNotSubscribe))
	add(withRedisRB("finder.rb"), mode("redis-rb cluster", "cluster", doesNotSubscribe), mode("redis-rb Sentinel", "sentinel", doesNotSubscribe))
	return clients, finderClient{library: library{name: "control", program: []string{goProgram, "go-redis-plain"}}}
}

func withPHPRedis(program string) library {
	return debian("phpredis", "php-cli php-redis", []string{"php", "-r", "new Redis();"}, "php", program)
}

func withRedisRB(program string) library {
	return debian("redis-rb", "ruby-redis", []string{"ruby", "-e", "require 'redis'"}, "ruby", program)
}

// steadyWriter is a running finderClient. Its counts start at the last call of reset.
type steadyWriter struct {
	name string

	// mu guards the fields below.
	mu sync.Mutex
	// firstWrittenAt holds the time at which each key was first written.
	firstWrittenAt map[string]time.Time
	// streak counts the writes since the last failure.
	streak   int
	failures int
	// lastOutput is the last line that did not begin with "ok".
	lastOutput string
}

// start runs the client until the test ends.
func (f finderClient) start(t *testing.T, servers []string) *steadyWriter {
	cmd := programCommand(t.Context(), slices.Concat(f.program, finderKeyNames(finderKeys)), servers)
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	w := &steadyWriter{name: f.name, firstWrittenAt: make(map[string]time.Time)}
	var reading sync.WaitGroup
	reading.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			w.record(lines.Text())
		}
		w.record(fmt.Sprintf("failed: the program has ended (%v) after %q", cmd.Wait(), w.lastOutput))
	})
	t.Cleanup(reading.Wait)
	return w
}

func finderKeyNames(n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprint("key:", i))
	}
	return keys
}

func (w *steadyWriter) record(line string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	key, ok := strings.CutPrefix(line, "ok ")
	switch {
	case ok:
		w.streak++
		if w.firstWrittenAt[key].IsZero() {
			w.firstWrittenAt[key] = time.Now()
		}
	case strings.HasPrefix(line, "failed"):
		w.streak = 0
		w.failures++
		fallthrough
	default:
		w.lastOutput = line
	}
}

func (w *steadyWriter) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.firstWrittenAt)
	w.streak, w.failures = 0, 0
}

// recovery returns the time by which the client had written every key once, and the number of its failures. It returns an error
// until the client has written all keys without a failure in between.
func (w *steadyWriter) recovery() (recoveredAt time.Time, failures int, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, writtenAt := range w.firstWrittenAt {
		if writtenAt.After(recoveredAt) {
			recoveredAt = writtenAt
		}
	}
	if w.streak < finderKeys {
		err = fmt.Errorf("%s has written %d of %d keys, with %d failures; it last said %q", w.name, len(w.firstWrittenAt), finderKeys, w.failures, w.lastOutput)
	}
	return recoveredAt, w.failures, err
}

// steadyWriters holds all clients of a scenario.
type steadyWriters []*steadyWriter

func startWriters(t *testing.T, clients []finderClient, servers []string) (writers steadyWriters) {
	for _, client := range clients {
		writers = append(writers, client.start(t, servers))
	}
	return writers
}

func (writers steadyWriters) reset() {
	for _, w := range writers {
		w.reset()
	}
}

func (writers steadyWriters) checkRecovered() (err error) {
	for _, w := range writers {
		_, _, writerErr := w.recovery()
		err = errors.Join(err, writerErr)
	}
	return err
}

// waitAllKeys waits until each client has written all keys again. It returns the number of failures that each client
// had seen since the previous reset.
func (writers steadyWriters) waitAllKeys(t *testing.T) (failures map[string]int) {
	t.Helper()
	failures = make(map[string]int)
	for _, w := range writers {
		if _, n, _ := w.recovery(); n > 0 {
			failures[w.name] = n
		}
	}
	writers.reset()
	wait.NoError(t, writers.checkRecovered)
	return failures
}

// waitAdvertised waits until the given nodes advertise exactly that set of nodes to clients. It returns the node that
// Sentinel clients on this machine get as their master.
func waitAdvertised(t *testing.T, c *processes.Cluster, nodes ...int) (master int) {
	t.Helper()
	var want []string
	for _, i := range nodes {
		want = append(want, c.FinderAddr(i))
	}
	slices.Sort(want)
	wait.NoError(t, func() error {
		for _, i := range nodes {
			advertised, masterAddr, err := advertisedBy(t.Context(), &redis.Options{Addr: c.FinderAddr(i)})
			if err != nil || !slices.Equal(advertised, want) {
				return fmt.Errorf("n%d names %v (%v), want %v", i+1, advertised, err, want)
			}
			master = slices.Index([]string{c.RESP(0), c.RESP(1), c.RESP(2)}, masterAddr)
		}
		return nil
	})
	return master
}

// advertisedBy asks a finder port for the sorted addresses of the nodes that have slots, and for the master's address.
func advertisedBy(ctx context.Context, options *redis.Options) (nodes []string, master string, err error) {
	client := redis.NewClient(options)
	defer client.Close()
	shards, err := client.ClusterShards(ctx).Result()
	if err != nil {
		return nil, "", err
	}
	for _, s := range shards {
		nodes = append(nodes, net.JoinHostPort(s.Nodes[0].IP, fmt.Sprint(s.Nodes[0].Port)))
	}
	slices.Sort(nodes)
	addr, err := client.Do(ctx, "SENTINEL", "get-master-addr-by-name", "mymaster").StringSlice()
	if err != nil {
		return nil, "", err
	}
	return nodes, net.JoinHostPort(addr[0], addr[1]), nil
}

// TestFinderClients checks that unmodified Redis Cluster and Sentinel clients keep working when their node goes away.
func TestFinderClients(t *testing.T) {
	clients, control := finderClients(t)
	t.Run("killed", func(t *testing.T) {
		outage{signal: syscall.SIGKILL, control: control}.measure(t, clients)
	})
	t.Run("lost", func(t *testing.T) {
		listeners := slices.DeleteFunc(slices.Clone(clients), func(c finderClient) bool { return !c.hearsSentinel })
		outage{signal: syscall.SIGSTOP, control: control}.measure(t, listeners)
	})
	t.Run("restarted", func(t *testing.T) { restartUnderClients(t, clients) })
}

// outage is the sudden failure of a node that is the master for Sentinel clients and has a third of the slots.
type outage struct {
	signal syscall.Signal
	// control uses the Redis port of a surviving node, so only elections and a slow machine can delay it.
	control finderClient
}

// inject signals the node and returns the time at which it stopped running. On a busy machine, that can be well after
// the signal was sent.
func (o outage) inject(t *testing.T, node *processes.Process) time.Time {
	if o.signal == syscall.SIGKILL {
		node.Kill()
		return time.Now()
	}
	node.Signal(o.signal)
	for {
		if _, err := syscall.Wait4(node.Cmd.Process.Pid, nil, syscall.WUNTRACED, nil); err == nil {
			return time.Now()
		} else if err != syscall.EINTR {
			t.Fatal(err)
		}
	}
}

// measure injects the outage into a new cluster, and logs how long each client takes to write all keys again.
func (o outage) measure(t *testing.T, clients []finderClient) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	victim := waitAdvertised(t, c, 0, 1, 2)
	servers := []string{c.FinderAddr(victim), c.FinderAddr((victim + 1) % 3), c.FinderAddr((victim + 2) % 3)} // the victim comes first, which is the worst case
	if o.signal == syscall.SIGSTOP {
		servers = servers[1:] // a client that subscribes at the suspended node would get no messages
	}
	writers := append(startWriters(t, clients, servers), o.control.start(t, []string{c.RESP((victim + 1) % 3)}))
	writers.waitAllKeys(t)
	waitAdvertised(t, c, 0, 1, 2) // starting all programs may have starved a node
	writers.waitAllKeys(t)

	began := o.inject(t, c.Process(victim))
	writers.reset()
	wait.NoError(t, writers.checkRecovered)
	for _, w := range writers {
		recoveredAt, failures, _ := w.recovery()
		t.Logf("%-20s %5.2f s, %d errors", w.name, recoveredAt.Sub(began).Seconds(), failures)
	}
}

// restartUnderClients stops the clients' node gracefully, and starts it again.
func restartUnderClients(t *testing.T, clients []finderClient) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	node := waitAdvertised(t, c, 0, 1, 2)
	servers := []string{c.FinderAddr(node), c.FinderAddr((node + 1) % 3), c.FinderAddr((node + 2) % 3)}
	writers := startWriters(t, clients, servers)
	scanner := redis.NewClusterClient(&redis.ClusterOptions{Addrs: servers})
	defer scanner.Close()
	scan := func(masters int) {
		t.Helper()
		wait.NoError(t, func() error { return writeAndScan(t.Context(), scanner, masters) })
	}
	writers.waitAllKeys(t)
	scan(3 /* masters */)

	c.Stop(node)
	waitAdvertised(t, c, (node+1)%3, (node+2)%3)
	t.Logf("errors during the stop: %v", writers.waitAllKeys(t))
	scan(2 /* masters */)

	c.Start(node)
	c.WaitReady(node)
	waitAdvertised(t, c, 0, 1, 2)
	writers.waitAllKeys(t)
	scan(3 /* masters */)
	t.Logf("errors after the return: %v", writers.waitAllKeys(t))
}

// writeAndScan writes keys, which makes the client notice changes of the slot map. It then checks that SCAN across all
// masters finds each key. It may repeat keys, because a node also scans the slots that it has lost recently.
func writeAndScan(ctx context.Context, client *redis.ClusterClient, wantMasters int) error {
	keys := finderKeyNames(200)
	if _, err := client.Pipelined(ctx, func(p redis.Pipeliner) error {
		for _, key := range keys {
			p.Set(ctx, key, "scanned", 0)
		}
		return nil
	}); err != nil {
		return err
	}
	var mu sync.Mutex
	var scannedKeys []string
	masters := 0
	err := client.ForEachMaster(ctx, func(ctx context.Context, master *redis.Client) error {
		mu.Lock()
		defer mu.Unlock()
		masters++
		scan := master.Scan(ctx, 0, "*", 20).Iterator()
		scannedKeys = slices.AppendSeq(scannedKeys, scan.Vals(ctx))
		return scan.Err()
	})
	slices.Sort(keys)
	slices.Sort(scannedKeys)
	scannedKeys = slices.Compact(scannedKeys)
	if err != nil || masters != wantMasters || !slices.Equal(scannedKeys, keys) {
		return fmt.Errorf("SCAN at %d masters found %d keys (%v), want each of %d at %d masters", masters, len(scannedKeys), err, len(keys), wantMasters)
	}
	return nil
}
