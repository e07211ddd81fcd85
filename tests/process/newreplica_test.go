//go:build process && long

package process

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var replicaMiB = flag.Int("replica-mib", 1024, "the size of the replica in TestNewReplicaSpeed")

// TestNewReplicaSpeed moves a large replica to a new node, under a load of 500 requests a second. It compares the
// duration with that of a plain TCP transfer of the same keys and values.
func TestNewReplicaSpeed(t *testing.T) {
	if *soak == 0 {
		t.Skip("SKIPPED: make run NAME=load/beside runs it")
	}
	for _, data := range replicaContents() {
		t.Run(data.name, func(t *testing.T) {
			c := processes.Bootstrap(t, 3, cluster.Shape{Groups: 1})
			data.load(t, c)
			plainTime := timePlainTransfer(t, data)
			took := moveReplica(t, c)
			t.Logf("%d MiB: the new replica took %.2f s, a bare stream %.2f s: %.2fx", *replicaMiB, took.Seconds(), plainTime.Seconds(), plainTime.Seconds()/took.Seconds())
			// The replica must have received a snapshot, and not only log entries.
			c.Process(3).WaitLine(`msg="snapshot installed" node=n4 group=2`, wait.Deadline)
			shards := shardsOf(c)
			want, _ := replicaDigest(t, c, 0, shards)
			if got, keys := replicaDigest(t, c, 3, shards); got != want || keys < data.count {
				t.Errorf("the new replica has %d keys with digest %s, want %d with %s", keys, got, data.count, want)
			}
		})
	}
}

// replicaContent generates the keys and values of a replica.
type replicaContent struct {
	name       string
	count      int
	key, value func(i int) string
}

// replicaContents returns two data sets: large values that compress, and small values that do not.
func replicaContents() []replicaContent {
	return []replicaContent{
		{"documents", *replicaMiB << 20 / documentBytes, documentKey, document},
		{"rows", *replicaMiB << 20 / (len(rowKey(0)) + rowBytes), rowKey, rows{seed: 1}.value},
	}
}

func (r replicaContent) load(t *testing.T, c *processes.Cluster) {
	fillCollections(t, c, r.count, func(i int) []string { return []string{"SET", r.key(i), r.value(i)} })
	waitIdle(t, c)
}

// waitIdle waits until the nodes have finished their compactions.
func waitIdle(t *testing.T, c *processes.Cluster) {
	wait.Within(t, 10*time.Minute, func() error {
		before := cpuOfNodes(t, processesOf(c))
		pause(t.Context(), time.Second)
		if cpuOfNodes(t, processesOf(c))-before > 100*time.Millisecond {
			return errors.New("the nodes are still busy")
		}
		return nil
	})
}

func cpuOfNodes(t *testing.T, nodes []*processes.Process) (sum time.Duration) {
	for _, node := range nodes {
		sum += cpuOf(t, node)
	}
	return sum
}

// moveReplica starts a fourth node and returns how long it takes to drain the node n2.
func moveReplica(t *testing.T, c *processes.Cluster) time.Duration {
	p99Before := p99During(t, c.RESP(0), func() { pause(t.Context(), 2*time.Second) })
	c.Start(c.AddNode())
	c.WaitReady(3)
	oldNodes, newNodes := processesOf(c)[:3], processesOf(c)[3:]
	oldCPU, newCPU := cpuOfNodes(t, oldNodes), cpuOfNodes(t, newNodes)
	var took time.Duration
	p99Meanwhile := p99During(t, c.RESP(0), func() {
		began := time.Now()
		c.MustRun("node", "drain", "n2", "--wait", "--server", c.GRPC(0))
		took = time.Since(began)
	})
	t.Logf("CPU: %v on the old nodes, %v on the new one, which takes %d MiB. p99: %v before, %v meanwhile",
		cpuOfNodes(t, oldNodes)-oldCPU, cpuOfNodes(t, newNodes)-newCPU, rssOf(t, newNodes[0])>>20, p99Before, p99Meanwhile)
	return took
}

// p99During sends 500 requests a second while action runs, half of them writes, and returns their p99. Latency is
// measured from the time when a request is due.
func p99During(t *testing.T, addr string, action func()) time.Duration {
	client := redisAt(t, addr)
	var mu sync.Mutex // guards latencies
	var latencies []time.Duration
	request := func(i int, due time.Time) {
		command := []any{"SET", rowKey(-1 - i%100), "value"}
		if i%2 == 1 {
			command = []any{"EXISTS", rowKey(-1 - i%100)}
		}
		if err := client.Do(t.Context(), command...).Err(); err != nil && !t.Failed() {
			t.Errorf("%v: %v", command, err)
		}
		mu.Lock()
		defer mu.Unlock()
		latencies = append(latencies, time.Since(due))
	}
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait() // action may call t.Fatal
	defer stop()
	running.Go(func() {
		for i, began := 0, time.Now(); i == 0 || ctx.Err() == nil; i++ {
			due := began.Add(time.Duration(i) * 2 * time.Millisecond)
			pause(ctx, time.Until(due))
			running.Go(func() { request(i, due) })
		}
	})
	action()
	stop()
	running.Wait()
	slices.Sort(latencies)
	return latencies[len(latencies)*99/100].Round(100 * time.Microsecond)
}

// timePlainTransfer returns how long it takes to read the content from a file, send it over TCP, write it and sync it.
func timePlainTransfer(t *testing.T, data replicaContent) time.Duration {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	sourceFile, err := os.Create(filepath.Join(dir, "from"))
	must(err)
	defer sourceFile.Close()
	buffered := bufio.NewWriterSize(sourceFile, 1<<20)
	for i := range data.count {
		buffered.WriteString(data.key(i) + data.value(i)) // Flush reports errors
	}
	must(errors.Join(buffered.Flush(), sourceFile.Sync()))
	_, err = sourceFile.Seek(0, io.SeekStart)
	must(err)
	targetFile, err := os.Create(filepath.Join(dir, "to"))
	must(err)
	defer targetFile.Close()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	defer listener.Close()
	out, err := net.Dial("tcp", listener.Addr().String())
	must(err)
	in, err := listener.Accept()
	must(err)
	defer in.Close()

	began, cpu := time.Now(), ownCPU(t)
	sendResult := make(chan error, 1)
	go func() { sendResult <- errors.Join(copyThroughMemory(out, sourceFile), out.Close()) }()
	must(copyThroughMemory(targetFile, in))
	must(errors.Join(targetFile.Sync(), <-sendResult))
	t.Logf("CPU: %v for both ends of the bare stream", (ownCPU(t) - cpu).Round(10*time.Millisecond))
	return time.Since(began)
}

// ownCPU returns the CPU time that the test process has used.
func ownCPU(t *testing.T) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		t.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// copyThroughMemory is like io.Copy, but avoids sendfile and splice. A stream with checksums or TLS cannot use them.
func copyThroughMemory(dst io.Writer, src io.Reader) error {
	_, err := io.CopyBuffer(struct{ io.Writer }{dst}, struct{ io.Reader }{src}, make([]byte, 512<<10))
	return err
}
