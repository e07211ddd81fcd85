//go:build process && long

package process

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	etcdCount         = flag.Int("etcds", 12, "how many virtual etcds TestManyEtcds has; the goal is 2592")
	etcdWriteDuration = flag.Duration("etcds-for", 8*time.Second, "how long their clients write")
	etcdPeriods       = flag.String("etcd-periods", "1s", "the time between the writes of a client; with commas, one measurement for each")
	etcdMoves         = flag.Int("etcd-moves", 3, "how many of them move meanwhile")
	etcdKills         = flag.Int("etcd-kills", 1, "how many nodes are killed meanwhile")
)

// Each virtual etcd has 1 MB of objects, and one watch for each kind of object.
const (
	objectKinds    = 20
	objectsPerKind = 25
	objectBytes    = 2000
)

// TestManyEtcds gives each virtual etcd a client that writes once a second and watches, while shards move and nodes
// are killed. Each client must receive every revision of its etcd exactly once. Memory and latency are only logged,
// because their goals apply to 2,592 etcds on an idle machine.
func TestManyEtcds(t *testing.T) {
	c := bootstrapWithEtcd(t, cluster.Shape{Shards: shardsFor(*etcdCount)})
	tenants := makeTenants(t, c, *etcdCount)

	ctx, stop := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	defer watching.Wait()
	defer stop()
	for _, x := range tenants {
		watching.Go(func() { x.watch(ctx, t) })
	}
	checkAllReceived := func() error {
		for _, x := range tenants {
			if received, want := x.eventsReceived.Load(), x.revision.Load()-x.loadedRevision; received < want || x.openWatches.Load() < objectKinds {
				return fmt.Errorf("%s has %d watches, and has received %d of %d revisions", x.name, x.openWatches.Load(), received, want)
			}
		}
		return nil
	}
	wait.NoError(t, checkAllReceived)

	t.Log("all watches are open")
	for text := range strings.SplitSeq(*etcdPeriods, ",") {
		period, err := time.ParseDuration(text)
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("a write each %v:", period)
		measureEtcds(t, c, tenants, period)
		wait.NoError(t, checkAllReceived)
	}
}

// measureEtcds has each client write once per period, while nodes are killed and shards move.
func measureEtcds(t *testing.T, c *processes.Cluster, tenants []*tenant, period time.Duration) {
	t.Helper()
	began := time.Now()
	ctx, stop := context.WithCancel(t.Context())
	var writing sync.WaitGroup
	defer writing.Wait()
	defer stop()
	for i, x := range tenants {
		writing.Go(func() { x.write(ctx, began.Add(period*time.Duration(i)/time.Duration(len(tenants))), period) })
	}
	memory := disturbEtcds(t, c, tenants[:min(*etcdMoves, len(tenants))], began)
	stop()
	writing.Wait()
	reportWrites(t, tenants, began, memory)
}

// shardsFor returns enough shards for most etcds to have their own.
func shardsFor(etcds int) (shards int) {
	for shards = 64; shards < etcds; shards *= 2 {
	}
	return shards
}

// tenant is the client of one virtual etcd.
type tenant struct {
	name string
	conn *grpc.ClientConn
	// loadedRevision is the revision before the measured writes begin.
	loadedRevision int64

	// revision is the revision of the last write.
	revision                    atomic.Int64
	eventsReceived, openWatches atomic.Int64
	writes                      []timedWrite
}

type timedWrite struct {
	due time.Time
	// took is the time from the due time until the write ended, including retries.
	took time.Duration
}

// makeTenants creates virtual etcds and fills them with objects. Each client prefers one node, and fails over to the
// next.
func makeTenants(t *testing.T, c *processes.Cluster, n int) (tenants []*tenant) {
	t.Helper()
	began, names := time.Now(), make([]string, n)
	for i := range names {
		names[i] = fmt.Sprint("tenant-", i)
		var nodes resolver.State
		for j := range c.Nodes {
			nodes.Addresses = append(nodes.Addresses, resolver.Address{Addr: c.Etcd((i + j) % len(c.Nodes))})
		}
		r := manual.NewBuilderWithScheme("nodes")
		r.InitialState(nodes)
		conn, err := grpc.NewClient("nodes:///", grpc.WithResolvers(r), grpc.WithAuthority(names[i]+".etcd.example"),
			grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(1<<20))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		tenants = append(tenants, &tenant{name: names[i], conn: conn})
	}
	for batch := range slices.Chunk(names, 500) {
		c.MustRun(append([]string{"etcd", "create"}, batch...)...)
	}
	var loads errgroup.Group
	loads.SetLimit(8)
	for _, x := range tenants {
		loads.Go(func() error { return x.load(t.Context()) })
	}
	if err := loads.Wait(); err != nil {
		t.Fatal(err)
	}
	t.Logf("made and filled %d virtual etcds in %v", n, time.Since(began).Round(time.Second))
	return tenants
}

// randomObjectPut returns a put of random bytes, which do not compress.
func randomObjectPut(kind, number int) *pb.PutRequest {
	value := make([]byte, objectBytes)
	for i := 0; i < len(value); i += 8 {
		for j, n := 0, rand.Uint64(); j < 8; j, n = j+1, n>>8 {
			value[i+j] = byte(n)
		}
	}
	return &pb.PutRequest{Key: fmt.Appendf(nil, "/registry/%02d/%d", kind, number), Value: value}
}

func (x *tenant) load(ctx context.Context) error {
	for firstKind := 0; firstKind < objectKinds; firstKind += 5 {
		q := new(pb.TxnRequest)
		for i := range 5 * objectsPerKind {
			q.Success = append(q.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: randomObjectPut(firstKind+i/objectsPerKind, i%objectsPerKind)}})
		}
		var response *pb.TxnResponse
		// Retry, because the disk may stall for seconds.
		err := wait.Poll(wait.Deadline, func() (err error) {
			response, err = pb.NewKVClient(x.conn).Txn(ctx, q)
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", x.name, err)
		}
		x.loadedRevision = response.Header.Revision
	}
	x.revision.Store(x.loadedRevision)
	return nil
}

// write updates one object per period until ctx ends. It retries failed writes.
func (x *tenant) write(ctx context.Context, due time.Time, period time.Duration) {
	for x.writes = nil; ; due = due.Add(period) {
		select {
		case <-time.After(time.Until(due)):
		case <-ctx.Done():
			return
		}
		q := randomObjectPut(rand.IntN(objectKinds), rand.IntN(objectsPerKind))
		response, err := pb.NewKVClient(x.conn).Put(ctx, q)
		for err != nil && tick.Sleep(ctx, 25*time.Millisecond) == nil {
			response, err = pb.NewKVClient(x.conn).Put(ctx, q)
		}
		if err == nil {
			x.revision.Store(response.Header.Revision)
		}
		x.writes = append(x.writes, timedWrite{due, time.Since(due)})
	}
}

// watch runs one watcher for each kind of object until ctx ends. The watchers resume if their stream breaks.
func (x *tenant) watch(ctx context.Context, t *testing.T) {
	lastRevisions := slices.Repeat([]int64{x.loadedRevision}, objectKinds)
	for ; ctx.Err() == nil; _ = tick.Sleep(ctx, 25*time.Millisecond) { // the loop condition checks ctx
		x.openWatches.Store(0)
		stream, err := pb.NewWatchClient(x.conn).Watch(ctx)
		for kind := 0; kind < objectKinds && err == nil; kind++ {
			err = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
				WatchId: int64(kind + 1), Key: fmt.Appendf(nil, "/registry/%02d/", kind), RangeEnd: fmt.Appendf(nil, "/registry/%02d0", kind),
				StartRevision: lastRevisions[kind] + 1, PrevKv: true,
			}}})
		}
		for err == nil {
			var r *pb.WatchResponse
			if r, err = stream.Recv(); r.GetCreated() {
				x.openWatches.Add(1)
			}
			for _, e := range r.GetEvents() {
				if e.Kv.ModRevision <= lastRevisions[r.WatchId-1] || len(e.PrevKv.GetValue()) != objectBytes {
					t.Errorf("%s: revision %d came after %d, and its previous value has %d bytes", x.name, e.Kv.ModRevision, lastRevisions[r.WatchId-1], len(e.PrevKv.GetValue()))
				}
				lastRevisions[r.WatchId-1] = e.Kv.ModRevision
				x.eventsReceived.Add(1)
			}
		}
	}
}

// disturbEtcds moves etcds, and kills and restarts nodes, at even intervals. It returns the peak of the nodes' total
// memory.
func disturbEtcds(t *testing.T, c *processes.Cluster, movedTenants []*tenant, began time.Time) (memoryBytesMax int64) {
	t.Helper()
	kills := 0
	for moves := 0; moves < len(movedTenants) || kills < *etcdKills || time.Since(began) < *etcdWriteDuration; time.Sleep(200 * time.Millisecond) {
		memoryBytesMax = max(memoryBytesMax, residentBytes(t, processesOf(c)))
		switch progress := float64(time.Since(began)) / float64(*etcdWriteDuration); {
		case kills < *etcdKills && progress > (float64(kills)+0.5)/float64(*etcdKills):
			victim := kills % len(c.Nodes)
			t.Logf("%v: kill n%d", time.Since(began).Round(time.Second), victim+1)
			c.Kill(victim)
			time.Sleep(2 * time.Second)
			c.Start(victim)
			c.WaitReady(victim)
			kills++
		case moves < len(movedTenants) && progress > 0.9*float64(moves)/float64(len(movedTenants)):
			m := c.Map()
			shard := shardmap.Shard([]byte("etcd:{"+movedTenants[moves].name+"}"), len(m.Shards))
			targetGroup := 2 + (int(m.Shards[shard].Group)-1)%(len(m.Groups)-1) // group 1 is the config group and has no shards
			if _, stderr, code := c.Run("shard", "move", fmt.Sprint(shard), fmt.Sprint(targetGroup)); code != 0 {
				if time.Since(began) > *etcdWriteDuration+wait.Deadline {
					t.Fatalf("move %d: %s", moves, stderr)
				}
				continue // an election may be in progress, or the shard may already be moving for another etcd
			}
			moves++
		}
	}
	finishMoves(t, c)
	return memoryBytesMax
}

var residentLine = regexp.MustCompile(`VmRSS:\s*(\d+) kB`)

// residentBytes returns the total resident memory of the nodes. It returns 0 if there is no /proc.
func residentBytes(t *testing.T, nodes []*processes.Process) (sum int64) {
	t.Helper()
	for _, node := range nodes {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", node.Cmd.Process.Pid))
		if m := residentLine.FindSubmatch(text); m != nil {
			kB, _ := strconv.ParseInt(string(m[1]), 10, 64)
			sum += kB << 10
		}
	}
	return sum
}

func reportWrites(t *testing.T, tenants []*tenant, began time.Time, memoryBytesMax int64) {
	t.Helper()
	const window = 10 * time.Second
	var latencies []time.Duration
	latenciesByWindow := make([][]time.Duration, time.Since(began)/window+1)
	for _, x := range tenants {
		for _, w := range x.writes {
			i := w.due.Sub(began) / window
			latencies = append(latencies, w.took)
			latenciesByWindow[i] = append(latenciesByWindow[i], w.took)
		}
	}
	percentile := func(times []time.Duration, percent int) time.Duration {
		slices.Sort(times)
		return times[(len(times)-1)*percent/100].Round(100 * time.Microsecond)
	}
	var p99s []string
	for _, times := range latenciesByWindow {
		if len(times) > 0 {
			p99s = append(p99s, percentile(times, 99).String())
		}
	}
	t.Logf("%.0f writes a second: median %v, p90 %v, p99 %v, longest %v; all nodes had at most %d MB",
		float64(len(latencies))/time.Since(began).Seconds(), percentile(latencies, 50), percentile(latencies, 90), percentile(latencies, 99), percentile(latencies, 100), memoryBytesMax/1e6)
	t.Logf("p99 of each %v: %s", window, strings.Join(p99s, " "))
}
