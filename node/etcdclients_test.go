package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// urls returns the sorted addresses in the list of members.
func (c *etcdClient) urls() (all []string) {
	c.t.Helper()
	for _, m := range succeed(pb.NewClusterClient(c.conn).MemberList(c.ctx, new(pb.MemberListRequest)))(c.t).Members {
		all = append(all, m.ClientURLs...)
	}
	slices.Sort(all)
	return all
}

// keepLeases grants leases, and renews them over one stream as etcd's Go client does. It runs for ttlsToRun
// times the TTL.
func (c *etcdClient) keepLeases(leases int, ttl int64, ttlsToRun int) {
	c.t.Helper()
	stream := succeed(c.LeaseKeepAlive(c.ctx))(c.t)
	dueLeases, renewEvery := make(chan int64, leases), time.Duration(ttl)*time.Second/3
	ctx, cancel := context.WithCancel(c.ctx)
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	const granters = 250
	for first := range granters {
		clients.Go(func() {
			for id := int64(1 + first); id <= int64(leases); id += granters {
				leaseID := id * 0x5851f42d4c957f2d // Spread the IDs like random ones.
				if _, err := c.LeaseGrant(c.ctx, &pb.LeaseGrantRequest{ID: leaseID, TTL: ttl}); err != nil {
					c.t.Error(err)
					return
				}
				dueLeases <- leaseID
			}
		})
	}
	clients.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
			for len(dueLeases) > 0 {
				stream.Send(&pb.LeaseKeepAliveRequest{ID: <-dueLeases}) // Recv reports any error.
			}
		}
	})
	for range 3 * ttlsToRun * leases {
		response := succeed(stream.Recv())(c.t)
		if response.TTL != ttl {
			c.t.Fatalf("a lease has ended: %v", response)
		}
		time.AfterFunc(renewEvery, func() { dueLeases <- response.ID })
	}
	if remaining := len(succeed(c.LeaseLeases(c.ctx, new(pb.LeaseLeasesRequest)))(c.t).Leases); remaining != leases {
		c.t.Errorf("%d of %d leases are left", remaining, leases)
	}
}

// TestEtcdClientsOfSeveralNodes checks that the list of members names the advertised addresses, that leases survive
// a delay of 10 ms between nodes, and that a stopping node finishes the writes in progress.
func TestEtcdClientsOfSeveralNodes(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.etcdCluster(3, func(i int, o *Options) {
			if i > 0 {
				o.EtcdAdvertise = fmt.Sprintf("n%d.test:2379", i+1)
			}
		})
		c := newEtcd(t, nodes[0], "a", store.Settings{})
		want := []string{"http://a.n2.test:2379", "http://a.n3.test:2379"} // The first node advertises no host name.
		if got := dialEtcd(t, nodes[1], "a.n2.test:2379").urls(); !slices.Equal(got, want) {
			t.Errorf("the members are at %s, want %s", got, want)
		}
		cl.SetDelay(10 * time.Millisecond)
		c.keepLeases(250 /* leases */, 2 /* ttl */, 2 /* ttlsToRun */)

		nodes[0].HandOver(c.ctx)
		c.watch(new(pb.WatchCreateRequest))
		var writers sync.WaitGroup
		writers.Go(func() {
			if _, err := c.Put(c.ctx, &pb.PutRequest{Key: []byte("k")}); err != nil {
				t.Errorf("a write that is in progress when the node stops: %v", err)
			}
		})
		writers.Go(func() {
			r := succeed(http.NewRequest("POST", "http://"+cl.Etcd(0)+"/v3/kv/put",
				strings.NewReader(`{"key":"aw=="}`)))(t)
			r.Host = c.host
			r.Close = true
			if response, err := cl.HTTPClient(nil).Do(r); err != nil || response.Body.Close() != nil || response.StatusCode != http.StatusOK {
				t.Errorf("a JSON write that is in progress when the node stops: got %v (%v), want status 200", response, err)
			}
		})
		time.Sleep(5 * time.Millisecond)
		for path, want := range map[string]int{"/livez": 200, "/readyz": 503} {
			if r := c.request("GET", path, nil); r.StatusCode != want {
				t.Errorf("%s of a node that stops: got %s, want %d", path, r.Status, want)
			}
		}
		nodes[0].stop()
		writers.Wait()
	})
}

// TestEtcdForItsClients checks further behavior that etcd's clients rely on, each case on a single node.
func TestEtcdForItsClients(t *testing.T) {
	eachWithEtcdNode(t, map[string]func(*testing.T, testNode){
		"no name": testEtcdWithoutAName, "full disks": testEtcdOnFullDisks, "flush": testEtcdOutlastsAFlush,
		"locks": testEtcdLocks, "elections": testEtcdElections, "maintenance": testEtcdMaintenance,
	})
}

// In testEtcdWithoutAName, the clients connect to an IP address, so no host name selects their virtual etcd. A user who
// has rights for only one etcd gets that one. Others get the etcd "default".
func testEtcdWithoutAName(t *testing.T, n testNode) {
	anonymous := dialEtcd(t, n, n.Addresses().Etcd)
	probe := func() {
		t.Helper()
		for _, path := range []string{"/health", "/livez", "/readyz", "/readyz/linearizable_read"} {
			if r := anonymous.request("GET", path, nil); r.StatusCode != http.StatusOK {
				t.Errorf("%s: %s %s", path, r.Status, succeed(io.ReadAll(r.Body))(t))
			}
		}
	}
	probe()
	state := succeed(anonymous.Status(anonymous.ctx, new(pb.StatusRequest)))(t)
	if anonymous.value("health") != "" || state.Header.Revision != 1 || len(anonymous.urls()) != 1 {
		t.Errorf("the etcd that is not there yet has the status %v", state)
	}
	if keys := succeed(n.client().Count(anonymous.ctx))(t); keys != 0 {
		t.Errorf("probes have left %d keys", keys)
	}

	loginAs := func(user, rules string) *etcdClient {
		setEtcdUser(t, n, user, "on >secret +flotilla|etcd "+rules)
		c := dialEtcd(t, n, n.Addresses().Etcd)
		c.ctx = metadata.AppendToOutgoingContext(c.ctx, rpctypes.TokenFieldNameGRPC,
			succeed(c.login(user, "secret"))(t))
		return c
	}
	a, b := newEtcd(t, n, "a", store.Settings{}), newEtcd(t, n, "b", store.Settings{})
	userA, userB := loginAs("a", "~etcd:{a} ~cache:*"), loginAs("b", "%R~etcd:{b} %W~etcd:{b} (~* +get)")
	userA.put("leader", "a")
	userB.put("leader", "b")
	if a.value("leader") != "a" || b.value("leader") != "b" {
		t.Error("users with one etcd have written to another")
	}
	for name, c := range map[string]*etcdClient{"two": loginAs("two", "~etcd:{a} ~etcd:{b}"),
		"pattern": loginAs("pattern", "~etcd:{a} ~etcd:{a*}")} {
		if _, err := c.Put(c.ctx, &pb.PutRequest{Key: []byte("k")}); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
			t.Errorf("a write of the user %s, who may use several etcds: got %v, want permission denied", name, err)
		}
	}
	if _, err := anonymous.Put(anonymous.ctx, &pb.PutRequest{Key: []byte("k")}); !errors.Is(err, store.ErrUnnamed) {
		t.Errorf("a write without a name beside named etcds: got %v, want ErrUnnamed", err)
	}
	if probe(); len(anonymous.urls()) != 1 {
		t.Error("a client that has not logged in yet gets no members")
	}
	newEtcd(t, n, store.Default, store.Settings{}).put("leader", "default")
	userOfBoth := loginAs("both", "~etcd:{a} ~etcd:{default}")
	if got := anonymous.value("leader") + userOfBoth.value("leader") + userA.value("leader"); got != "defaultdefaulta" {
		t.Errorf("beside an etcd default the clients read %s, want default, default and a", got)
	}
}

// testEtcdOnFullDisks checks that leases can still be renewed and still expire, and that clients can
// free space by deleting and compacting.
func testEtcdOnFullDisks(t *testing.T, n testNode) {
	c := newEtcd(t, n, "full", store.Settings{})
	for i, key := range []string{"kept", "lost"} {
		id := succeed(c.LeaseGrant(c.ctx, &pb.LeaseGrantRequest{ID: int64(i + 1), TTL: 2}))(t).ID
		succeed(c.Put(c.ctx, &pb.PutRequest{Key: []byte(key), Value: []byte("x"), Lease: id}))(t)
	}
	c.put("large", strings.Repeat("x", 100<<10))
	n.kv.Attach(shardkv.WithSpaceCheck(n.host.Load(), func(raft.GroupID) string { return "no space" }))
	revision := succeed(c.DeleteRange(c.ctx, &pb.DeleteRangeRequest{Key: []byte("large")}))(t).Header.Revision
	succeed(c.Compact(c.ctx, &pb.CompactionRequest{Revision: revision}))(t)
	keepAlives := succeed(c.LeaseKeepAlive(c.ctx))(t)
	for range 8 {
		keepAlives.Send(&pb.LeaseKeepAliveRequest{ID: 1})
		if _, err := c.Put(c.ctx, &pb.PutRequest{Key: []byte("k")}); !errors.Is(err, rpctypes.ErrGRPCNoSpace) {
			t.Fatalf("a put on full disks: got %v, want no space", err)
		}
		succeed(keepAlives.Recv())(t)
		time.Sleep(700 * time.Millisecond)
	}
	if info := succeed(c.direct.Describe(c.ctx))(t); c.value("kept") == "" || info.Keys != 1 || info.Bytes > 1000 {
		t.Errorf("the etcd is %+v, want only the key of the renewed lease", info)
	}
}

// testEtcdMaintenance checks the responses of HashKV and Snapshot. The fields that clients act on must have the same
// values as in etcd 3.7.
func testEtcdMaintenance(t *testing.T, n testNode) {
	c := newEtcd(t, n, "a", store.Settings{})
	c.put("k", strings.Repeat("x", 100<<10))
	if response := succeed(c.HashKV(c.ctx, new(pb.HashKVRequest)))(t); response.CompactRevision != -1 || response.HashRevision != 2 {
		t.Errorf("the hash before a compaction: got %v, want the compact revision -1 and the hash revision 2", response)
	}
	stream := succeed(c.Snapshot(c.ctx, new(pb.SnapshotRequest)))(t)
	for remainingBytes := succeed(stream.Recv())(t).RemainingBytes; remainingBytes > 0; {
		response := succeed(stream.Recv())(t)
		remainingBytes -= uint64(len(response.Blob))
		if response.RemainingBytes != remainingBytes {
			t.Fatalf("%d bytes remain, want %d", response.RemainingBytes, remainingBytes)
		}
	}
	if _, err := stream.Recv(); err != io.EOF {
		t.Errorf("after the last byte: got %v, want EOF", err)
	}
}

func testEtcdOutlastsAFlush(t *testing.T, n testNode) {
	c, r := newEtcd(t, n, "a", store.Settings{}), n.redis()
	for i := range 20 {
		c.put(fmt.Sprint(i), strings.Repeat("x", 1000))
	}
	for _, flush := range [][]any{{"flushdb"}, {"flushall"}, {"eval", "return redis.call('flushall')", 0}} {
		succeed(r.MSet(c.ctx, "{a}", 1, "etcd:{a", 1, "etcd:{a}x", 1, "etcd:{b}", 1, "a{a}", 1).Result())(t)
		succeed(r.Do(c.ctx, flush...).Result())(t)
		keys := succeed(r.Keys(c.ctx, "*").Result())(t)
		response, err := c.Range(c.ctx, virtual.RangeAll(0))
		if !slices.Equal(keys, []string{store.Key("a")}) || len(response.GetKvs()) != 20 {
			t.Errorf("%v leaves the keys %q, and %d in the etcd (%v)", flush, keys, len(response.GetKvs()), err)
		}
	}
}
