//go:build process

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

	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// finderClient is a program that sets keys in turn through a client library, with a pause of 10 ms, until it is killed.
// Its arguments are a mode and the keys. For each write it prints "ok KEY" or "failed ERROR".
type finderClient struct {
	library
	listens bool // to a Sentinel's messages, so that it notices a lost machine
}

// finderKeys is how many keys each client sets. They cover the slots of all nodes.
const finderKeys = 18

// finderPatience bounds the waits that are not measured.
const finderPatience = time.Minute

func (c *cluster) finder(i int) string { return c.at(i, 4) }

// finderClients returns the clients that are installed, and a plain client to compare them with.
func finderClients(t *testing.T) (clients []finderClient, control finderClient) {
	add := func(l library, modes ...finderClient) {
		if _, err := run(t, l.installed, nil); err != nil {
			t.Logf("SKIPPED: %s is not installed (%s)", l.name, l.install)
			return
		}
		for _, m := range modes {
			m.program = slices.Concat(l.program, m.program)
			clients = append(clients, m)
		}
	}
	mode := func(name, argument string, listens bool) finderClient {
		return finderClient{library{name: name, program: []string{argument}}, listens}
	}
	inGo := filepath.Join(t.TempDir(), "finder")
	if out, err := exec.Command("go", "-C", "libraries/golang", "mod", "download").CombinedOutput(); err != nil {
		t.Skipf("SKIPPED: go-redis and rueidis cannot be downloaded: %s", out)
	}
	if out, err := exec.Command("go", "-C", "libraries/golang", "build", "-o", inGo, "./finder").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	add(library{program: []string{inGo}, installed: []string{"true"}},
		mode("go-redis cluster", "go-redis-cluster", false), mode("go-redis Sentinel", "go-redis-sentinel", true),
		mode("rueidis cluster", "rueidis-cluster", false), mode("rueidis Sentinel", "rueidis-sentinel", true))
	add(javaScript("ioredis", "finder.js", "ioredis"),
		mode("ioredis cluster", "ioredis-cluster", false), mode("ioredis Sentinel", "ioredis-sentinel", true))
	add(javaScript("node-redis", "finder.js", "redis"),
		mode("node-redis cluster", "node-redis-cluster", false), mode("node-redis Sentinel", "node-redis-sentinel", true))
	// The cluster client of redis-py 4.3.4 fails to copy its own options when it looks for another node.
	add(python("redis-py", "finder.py", "python3-redis", "redis"), mode("redis-py Sentinel", "sentinel", false))
	add(withPHPRedis("finder.php"), mode("phpredis cluster", "cluster", false), mode("phpredis Sentinel", "sentinel", false))
	add(withRedisRB("finder.rb"), mode("redis-rb cluster", "cluster", false), mode("redis-rb Sentinel", "sentinel", false))
	return clients, finderClient{library: library{name: "control", program: []string{inGo, "go-redis-plain"}}}
}

func withPHPRedis(program string) library {
	return debian("phpredis", "php-cli php-redis", []string{"php", "-r", "new Redis();"}, "php", program)
}

func withRedisRB(program string) library {
	return debian("redis-rb", "ruby-redis", []string{"ruby", "-e", "require 'redis'"}, "ruby", program)
}

// steadyWriter is a finderClient that runs. It counts from the last call of reset.
type steadyWriter struct {
	name string

	mu       sync.Mutex           // guards what stands below
	written  map[string]time.Time // when each key was first written
	streak   int                  // writes since the last failure
	failures int
	said     string // the last line that was not "ok"
}

// start runs the client until the test ends.
func (f finderClient) start(t *testing.T, servers []string) *steadyWriter {
	cmd := command(t.Context(), slices.Concat(f.program, finderKeyNames(finderKeys)), servers)
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	w := &steadyWriter{name: f.name, written: make(map[string]time.Time)}
	var reading sync.WaitGroup
	reading.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			w.record(lines.Text())
		}
		w.record(fmt.Sprintf("failed: the program has ended (%v) after %q", cmd.Wait(), w.said))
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
		if w.streak++; w.written[key].IsZero() {
			w.written[key] = time.Now()
		}
	case strings.HasPrefix(line, "failed"):
		w.streak = 0
		w.failures++
		fallthrough
	default:
		w.said = line
	}
}

func (w *steadyWriter) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.written)
	w.streak, w.failures = 0, 0
}

// served returns when the client had written each key. It is an error if the client has not yet written all of them in a row.
func (w *steadyWriter) served() (at time.Time, failures int, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.streak < finderKeys {
		return at, w.failures, fmt.Errorf("%s has written %d of %d keys, with %d failures; it last said %q", w.name, len(w.written), finderKeys, w.failures, w.said)
	}
	for _, first := range w.written {
		if first.After(at) {
			at = first
		}
	}
	return at, w.failures, nil
}

// steadyWriters are all clients of a scenario.
type steadyWriters []*steadyWriter

func startWriters(t *testing.T, clients []finderClient, servers []string) (all steadyWriters) {
	for _, client := range clients {
		all = append(all, client.start(t, servers))
	}
	return all
}

func (all steadyWriters) reset() {
	for _, w := range all {
		w.reset()
	}
}

func (all steadyWriters) served() (err error) {
	for _, w := range all {
		_, _, why := w.served()
		err = errors.Join(err, why)
	}
	return err
}

// goOn waits until each client has written all keys again, and returns who has seen how many failures since the last reset.
func (all steadyWriters) goOn(t *testing.T) (failures map[string]int) {
	t.Helper()
	failures = make(map[string]int)
	for _, w := range all {
		if _, n, _ := w.served(); n > 0 {
			failures[w.name] = n
		}
	}
	all.reset()
	processes.Eventually(t, finderPatience, all.served)
	return failures
}

// waitNamed waits until the given nodes name exactly each other to clients. It returns the master for this machine's Sentinel clients.
func (c *cluster) waitNamed(nodes ...int) (master int) {
	c.t.Helper()
	var want []string
	for _, i := range nodes {
		want = append(want, c.finder(i))
	}
	slices.Sort(want)
	processes.Eventually(c.t, finderPatience, func() error {
		for _, i := range nodes {
			named, masterAddr, err := namedBy(c.t.Context(), &redis.Options{Addr: c.finder(i)})
			if err != nil || !slices.Equal(named, want) {
				return fmt.Errorf("n%d names %v (%v), want %v", i+1, named, err, want)
			}
			master = slices.IndexFunc(c.ports, func(base int) bool { return masterAddr == fmt.Sprint("127.0.0.1:", base+2) })
		}
		return nil
	})
	return master
}

// namedBy asks a finder port for the sorted addresses of the nodes with slots, and for the master.
func namedBy(ctx context.Context, options *redis.Options) (nodes []string, master string, err error) {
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

// TestFinderClients: unmodified clients for Redis Cluster and Sentinel go on when their node goes away.
func TestFinderClients(t *testing.T) {
	clients, control := finderClients(t)
	t.Run("killed", func(t *testing.T) {
		outage{signal: syscall.SIGKILL, bound: 2 * time.Second, control: control}.check(t, clients)
	})
	t.Run("lost", func(t *testing.T) {
		listeners := slices.DeleteFunc(slices.Clone(clients), func(c finderClient) bool { return !c.listens })
		outage{signal: syscall.SIGSTOP, bound: 3 * time.Second, control: control}.check(t, listeners)
	})
	t.Run("restarted", func(t *testing.T) { restartUnderClients(t, clients) })
}

// outage is the sudden end of the node that is the master for Sentinel clients and has a third of the slots.
type outage struct {
	signal  syscall.Signal
	bound   time.Duration // from then until a client has written each key again
	control finderClient  // uses the Redis port of a surviving node, so it waits only for elections and for the machine
}

const (
	// outageControlUsual is what the control needs on an idle machine without an election. If it needs longer, the bound grows by as much.
	outageControlUsual = 500 * time.Millisecond
	// outageTrialsMax is how often a client is measured. The control does not see a delay that hits only one process,
	// and a short delay can cost a client a whole step of its backoff.
	outageTrialsMax = 4
	// outagePatience is when a trial gives up on a client.
	outagePatience = 15 * time.Second
)

func (o outage) check(t *testing.T, clients []finderClient) {
	for trial := 1; len(clients) > 0 && trial <= outageTrialsMax; trial++ {
		if !t.Run(fmt.Sprint("trial ", trial), func(t *testing.T) { clients = o.measure(t, clients) }) {
			return
		}
	}
	for _, c := range clients {
		t.Errorf("%s was without service for more than %s in each of %d trials", c.name, o.bound, outageTrialsMax)
	}
}

// strike returns when the node no longer runs. On a busy machine, that can be well after the signal was sent.
func (o outage) strike(t *testing.T, node *processes.Process) time.Time {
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

// measure runs the clients on a new cluster, and returns those that missed the bound.
func (o outage) measure(t *testing.T, clients []finderClient) (late []finderClient) {
	c := startCluster(t, 3)
	victim := c.waitNamed(0, 1, 2)
	servers := []string{c.finder(victim), c.finder((victim + 1) % 3), c.finder((victim + 2) % 3)} // the worst order
	if o.signal == syscall.SIGSTOP {
		servers = servers[1:] // a client that listens at the lost node hears nothing
	}
	all := append(startWriters(t, clients, servers), o.control.start(t, []string{c.resp((victim + 1) % 3)}))
	all.goOn(t)
	c.waitNamed(0, 1, 2) // starting all programs may have starved a node
	all.goOn(t)

	began := o.strike(t, c.nodes[victim])
	all.reset()
	for all.served() != nil && time.Since(began) < outagePatience {
		time.Sleep(50 * time.Millisecond)
	}

	bound := o.bound
	if at, _, err := all[len(clients)].served(); err == nil {
		bound += max(0, at.Sub(began)-outageControlUsual)
	}
	for i, w := range all {
		at, failures, err := w.served()
		if err != nil {
			t.Logf("after %s: %v", outagePatience, err)
		} else {
			t.Logf("%-20s %5.2f s of %.2f s, %d errors", w.name, at.Sub(began).Seconds(), bound.Seconds(), failures)
		}
		if i < len(clients) && (err != nil || at.Sub(began) > bound) {
			late = append(late, clients[i])
		}
	}
	return late
}

// restartUnderClients stops the clients' node as an operator does, and starts it again.
func restartUnderClients(t *testing.T, clients []finderClient) {
	c := startCluster(t, 3)
	node := c.waitNamed(0, 1, 2)
	servers := []string{c.finder(node), c.finder((node + 1) % 3), c.finder((node + 2) % 3)}
	all := startWriters(t, clients, servers)
	scanner := redis.NewClusterClient(&redis.ClusterOptions{Addrs: servers})
	defer scanner.Close()
	scan := func(masters int) {
		t.Helper()
		processes.Eventually(t, finderPatience, func() error { return writeAndScan(t.Context(), scanner, masters) })
	}
	all.goOn(t)
	scan(3)

	c.nodes[node].Terminate(finderPatience)
	c.waitNamed((node+1)%3, (node+2)%3)
	t.Logf("errors during the stop: %v", all.goOn(t))
	scan(2)

	c.start(node)
	c.waitReady(node)
	c.waitNamed(0, 1, 2)
	all.goOn(t)
	scan(3)
	t.Logf("errors after the return: %v", all.goOn(t))
}

// writeAndScan writes keys, from which the client learns of changes in the map. SCAN at all masters must then find each key once.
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
	var found []string
	masters := 0
	err := client.ForEachMaster(ctx, func(ctx context.Context, master *redis.Client) error {
		mu.Lock()
		defer mu.Unlock()
		masters++
		scan := master.Scan(ctx, 0, "*", 20).Iterator()
		for scan.Next(ctx) {
			found = append(found, scan.Val())
		}
		return scan.Err()
	})
	slices.Sort(keys)
	if slices.Sort(found); err != nil || masters != wantMasters || !slices.Equal(found, keys) {
		return fmt.Errorf("SCAN at %d masters found %d keys (%v), want each of %d once at %d masters", masters, len(found), err, len(keys), wantMasters)
	}
	return nil
}
