package node

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// etcdDomain is appended to the name of a virtual etcd to form a host name. That name is
// never resolved.
const etcdDomain = ".etcd.test"

// openEtcd makes the nodes open their etcd ports. The function adjust sets further options, and may be
// nil.
func (cl *world) openEtcd(adjust func(i int, o *Options)) {
	cl.adjust = func(i int, o *Options) {
		o.EtcdListen = cl.Etcd(i)
		if adjust != nil {
			adjust(i, o)
		}
	}
}

// etcdCluster starts a cluster whose nodes have the etcd port.
func (cl *world) etcdCluster(size int, adjust func(i int, o *Options)) []testNode {
	cl.openEtcd(adjust)
	return cl.createClusterAs(size, cluster.Shape{Groups: 2})
}

// eachWithEtcdNode runs each test with a node of its own, and checks that no watcher is left afterwards.
func eachWithEtcdNode(t *testing.T, tests map[string]func(*testing.T, testNode)) {
	t.Parallel()
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T, cl *world) {
				n := cl.etcdCluster(1, nil)[0]
				t.Cleanup(func() {
					wait.For(t, "all watchers are gone", func() bool { return n.servers.etcd.Stats().Watchers == 0 })
				})
				test(t, n)
			})
		})
	}
}

// etcdClient calls a virtual etcd (an etcd whose data is one key of the cluster) at one node.
type etcdClient struct {
	pb.KVClient
	pb.LeaseClient
	pb.MaintenanceClient
	t    *testing.T
	ctx  context.Context
	node testNode
	host string
	conn *grpc.ClientConn
	// direct accesses the same virtual etcd directly, bypassing the port.
	direct virtual.Etcd
}

// dialEtcd connects to a node with the given host name as the authority.
func dialEtcd(t *testing.T, n testNode, host string, options ...grpc.DialOption) *etcdClient {
	t.Helper()
	conn := n.cl.ConnWithTLS(n.Addresses().Etcd, nil, append([]grpc.DialOption{grpc.WithAuthority(host), grpc.WithStaticStreamWindowSize(64 << 10)}, options...)...)
	return &etcdClient{
		KVClient: pb.NewKVClient(conn), LeaseClient: pb.NewLeaseClient(conn), MaintenanceClient: pb.NewMaintenanceClient(conn),
		t: t, ctx: longContext(t), node: n, host: host, conn: conn, direct: virtual.Etcd{Cluster: n.servers.pool.First(), Name: strings.TrimSuffix(host, etcdDomain)},
	}
}

func TestTheGRPCPortSendsEtcdClientsOn(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.etcdCluster(1, nil)[0]
		_, err := pb.NewKVClient(cl.ConnWithTLS(n.Addresses().GRPC, nil)).Range(t.Context(), new(pb.RangeRequest))
		if status.Code(err) != codes.Unimplemented || !strings.Contains(err.Error(), n.Addresses().Etcd) {
			t.Errorf("got %v, want the address of the etcd port", err)
		}
	})
	_, err := redirectEtcdClients("")(t.Context(), &tap.Info{FullMethodName: pb.Watch_Watch_FullMethodName})
	if !strings.Contains(fmt.Sprint(err), "start the node with --etcd-listen") {
		t.Errorf("without an etcd port: got %v, want the flag", err)
	}
}

// newEtcd creates a virtual etcd, and connects to it.
func newEtcd(t *testing.T, n testNode, name string, s store.Settings) *etcdClient {
	t.Helper()
	c := dialEtcd(t, n, name+etcdDomain)
	succeed(virtual.Call(c.ctx, c.direct, store.Create, &store.Creation{Settings: s}))(t)
	return c
}

// put writes a key and returns the new revision.
func (c *etcdClient) put(key, value string) int64 {
	c.t.Helper()
	return succeed(c.Put(c.ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(value)}))(c.t).Header.Revision
}

// value returns the value of a key, or "" if it does not exist.
func (c *etcdClient) value(key string) string {
	c.t.Helper()
	for _, kv := range succeed(c.Range(c.ctx, &pb.RangeRequest{Key: []byte(key)}))(c.t).Kvs {
		return string(kv.Value)
	}
	return ""
}

// request sends a request over HTTP/1 without TLS. headers alternates names and values.
func (c *etcdClient) request(method, path string, body io.Reader, headers ...string) *http.Response {
	c.t.Helper()
	r := succeed(http.NewRequestWithContext(c.ctx, method, "http://"+c.node.Addresses().Etcd+path, body))(c.t)
	r.Host = c.host
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	transport := &http.Transport{DialContext: c.node.cl.Dial}
	response := succeed(transport.RoundTrip(r))(c.t)
	c.t.Cleanup(func() { response.Body.Close(); transport.CloseIdleConnections() })
	return response
}

// compactJSON removes the blanks that protojson adds at random.
func compactJSON(text string) string {
	if compact, err := json.Marshal(json.RawMessage(text)); err == nil {
		return string(compact)
	}
	return text
}

func TestEtcdPortIsClosedByDefault(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.add()
		_, metrics := n.get("/metrics")
		if n.Addresses().Etcd != "" || n.listeners.etcd != nil || n.servers.etcd != nil || strings.Contains(metrics, "flotilla_etcd") {
			t.Errorf("the node has the addresses %+v, or metrics of the port", n.Addresses())
		}
	})
}

// TestEtcdPortWaitsForTheUsers checks that a node refuses calls until it has the shard map,
// which lists the users.
func TestEtcdPortWaitsForTheUsers(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		cl.openEtcd(nil)
		c := dialEtcd(t, cl.add(), "a"+etcdDomain)
		_, putErr := c.Put(c.ctx, &pb.PutRequest{Key: []byte("k")})
		_, loginErr := pb.NewAuthClient(c.conn).Authenticate(c.ctx, &pb.AuthenticateRequest{Name: "alice", Password: "secret"})
		for _, err := range []error{putErr, loginErr} {
			if s := status.Convert(err); s.Code() != codes.Unavailable || s.Message() != "this node has no shard map yet" {
				t.Errorf("got %v, want Unavailable because there is no shard map", err)
			}
		}
	})
}

func TestEtcdPort(t *testing.T) {
	eachWithEtcdNode(t, map[string]func(*testing.T, testNode){
		"names": testEtcdNames, "JSON": testEtcdJSON, "JSON streams": testEtcdJSONStreams, "large ranges": testEtcdLargeRanges,
		"leases": testEtcdLeases, "limits": testEtcdLimits, "metrics": testEtcdMetrics, "Redis": testEtcdAndRedis,
	})
}

func testEtcdNames(t *testing.T, n testNode) {
	dialEtcd(t, n, n.Addresses().Etcd).put("k", "default") // The first write creates the default etcd.
	newEtcd(t, n, "one", store.Settings{}).put("k", "one")
	newEtcd(t, n, "two", store.Settings{}).put("k", "two")
	for host, want := range map[string]string{"http://127.0.0.1:2379": "default",
		"#initially=[one.n1:1;one.n2:1]": "one"} {
		if got := dialEtcd(t, n, host).value("k"); got != want {
			t.Errorf("%s: got the value %q, want %q", host, got, want)
		}
	}
	for host, want := range map[string]string{
		"one": "one", "ONE.etcd.test:2379": "one", "two.one.test": "two", "default.etcd.test": "default",
		"localhost:2379": "default", "[::1]:2379": "default", "[::1]": "default", "127.0.0.1": "default",
	} {
		c := dialEtcd(t, n, host)
		members := succeed(pb.NewClusterClient(c.conn).MemberList(c.ctx, new(pb.MemberListRequest)))(t).Members
		state := succeed(c.Status(c.ctx, new(pb.StatusRequest)))(t)
		wantURL := "http://" + host
		if !strings.HasSuffix(host, ":2379") {
			wantURL += n.Addresses().Etcd[strings.LastIndex(n.Addresses().Etcd, ":"):]
		}
		if got := c.value("k"); got != want || len(members) != 1 || !slices.Equal(members[0].ClientURLs, []string{wantURL}) || state.Leader != members[0].ID {
			t.Errorf("%s: got the value %q, the members %v and the status %v; want %q, and one member at that host that leads", host, got, members, state, want)
		}
	}
	for host, want := range map[string]codes.Code{"three.etcd.test": codes.NotFound, "a_b.etcd.test": codes.InvalidArgument, ".one": codes.InvalidArgument} {
		c := dialEtcd(t, n, host)
		if _, err := c.Put(c.ctx, &pb.PutRequest{Key: []byte("k")}); status.Code(err) != want {
			t.Errorf("%s: got %v, want %v", host, err, want)
		}
	}
}

func testEtcdJSON(t *testing.T, n testNode) {
	c := newEtcd(t, n, "json", store.Settings{})
	for _, x := range []struct {
		method, path, body string
		headers            []string
		status             int
		wantText           string
	}{
		{"POST", "/v3/kv/put", `{"key":"aw==","value":"dg==","unknown":1}`, nil, 200, `"revision":"2"`},
		{"POST", "/v3/kv/range", `{"key":"aw=="}`, nil, 200, `"kvs":[{"key":"aw==","create_revision":"2","mod_revision":"2","version":"1","value":"dg=="}]`},
		{"POST", "/v3beta/kv/range", `{"key":"aw==","count_only":true}`, nil, 200, `"count":"1"`},
		{"POST", "/v3/kv/txn", `{"compare":[{"key":"aw==","target":"CREATE","create_revision":2}],"success":[{"request_delete_range":{"key":"aw=="}}]}`, nil, 200, `"deleted":"1"`},
		{"POST", "/v3/lease/grant", `{"TTL":60,"ID":7}`, nil, 200, `"ID":"7","TTL":"60"`},
		{"POST", "/v3/lease/keepalive", `{"ID":7}`, nil, 200, `"ID":"7","TTL":"60"}}`},
		{"POST", "/v3/kv/lease/revoke", `{"ID":7}`, nil, 200, `"header"`},
		{"POST", "/v3/cluster/member/list", ``, nil, 200, `"clientURLs":["http://json.etcd.test"]`},
		{"GET", "/version", ``, nil, 200, `{"etcdserver":"3.`},
		{"GET", "/health", ``, nil, 200, `"health":"true"`},
		{"POST", "/v3/lease/revoke", `{"ID":7}`, nil, 404, `"code":5,"error":"etcdserver: requested lease not found"`},
		{"POST", "/v3/kv/range", `{"key":"aw==","revision":99}`, nil, 400, `future revision`},
		{"POST", "/v3/kv/put", `{"key":`, nil, 400, `"code":3`},
		{"POST", "/v3/kv/put", `{"key":"not base64!"}`, nil, 400, `"code":3`},
		{"POST", "/v3/kv/txn", `{"success":[null]}`, nil, 400, `"code":3`},
		{"POST", "/v3/watch", `[]`, nil, 400, `"code":3`},
		{"POST", "/v3/cluster/member/add", `{}`, nil, 501, `"code":12`},
		{"POST", "/v3/auth/user/add", `{}`, nil, 501, `use flotilla user`},
		{"POST", "/v3/kv/put", `{"key":"aw=="}`, []string{"Origin", "http://page.test"}, 403, `web pages`},
		{"POST", "/v3/kv/put", `{"key":"aw=="}`, []string{"Authorization", "?"}, 401, `invalid auth token`},
		{"GET", "/v3/kv/range", ``, nil, 405, ``},
		{"GET", "/v2/keys", ``, nil, 404, ``},
	} {
		r := c.request(x.method, x.path, strings.NewReader(x.body), x.headers...)
		if got := compactJSON(string(succeed(io.ReadAll(r.Body))(t))); r.StatusCode != x.status || !strings.Contains(got, x.wantText) {
			t.Errorf("%s %s: got %d %s, want %d and %s", x.path, x.body, r.StatusCode, got, x.status, x.wantText)
		}
	}
	if r := dialEtcd(t, n, "absent").request("GET", "/health", nil); r.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("the health of a virtual etcd that does not exist: %s", r.Status)
	}
}

func testEtcdJSONStreams(t *testing.T, n testNode) {
	const create = `{"create_request":{"key":"aw=="}}`
	c := newEtcd(t, n, "streams", store.Settings{})
	expect := func(lines *bufio.Reader, wantText string) {
		t.Helper()
		if line, err := lines.ReadString('\n'); !strings.Contains(compactJSON(line), wantText) {
			t.Fatalf("got %q (%v), want %s", line, err, wantText)
		}
	}
	requests, requestWriter := io.Pipe()
	defer requestWriter.Close()
	abandoned := c.request("POST", "/v3/watch", strings.NewReader(create)).Body
	requestEnded := bufio.NewReader(c.request("POST", "/v3/watch", strings.NewReader(create)).Body)
	requestOpen := bufio.NewReader(c.request("POST", "/v3/watch", io.MultiReader(strings.NewReader(create), requests)).Body)
	expect(requestEnded, `"created":true`)
	expect(requestOpen, `"created":true`)
	abandoned.Close()
	wait.For(t, "a watcher ends with its connection", func() bool { return n.servers.etcd.Stats().Watchers == 2 })
	c.put("k", "v")
	expect(requestEnded, `"events":[{"kv":{"key":"aw=="`)
	expect(requestOpen, `"events":[{"kv":{"key":"aw=="`)
	io.WriteString(requestWriter, `{"progress_request":{}}`)
	expect(requestOpen, `"watch_id":"-1"`)
	succeed(virtual.Call(c.ctx, c.direct, store.Drop, new(store.Nothing)))(t)
	expect(requestEnded, `{"error":{"code":9`)
	expect(requestOpen, `{"error":{"code":9,"grpc_code":9,"http_code":400,`)
	if r := c.request("POST", "/v3/watch", strings.NewReader(create)); r.StatusCode != http.StatusNotFound || !r.Close {
		t.Errorf("a stream that is refused before its body is read: %s, the connection ends: %v", r.Status, r.Close)
	}
}

// hookedCluster is a cluster that calls a function before each request.
type hookedCluster struct {
	virtual.Cluster
	beforeRequest func()
}

func (m hookedCluster) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	m.beforeRequest()
	m.Cluster.Submit(q, done)
}

// testEtcdLargeRanges checks that a range of several pages shows one revision, even if keys
// change between the pages.
func testEtcdLargeRanges(t *testing.T, n testNode) {
	const keys = 6
	c := newEtcd(t, n, "large", store.Settings{})
	for i := range keys {
		c.put(fmt.Sprint(i), strings.Repeat("x", store.PageBytes/3))
	}
	for limit, want := range map[int64]int{0: keys, 3: 3, 5: 5, keys: keys} {
		q := virtual.RangeAll(0)
		q.Limit = limit
		if response := succeed(c.Range(c.ctx, q))(t); len(response.Kvs) != want || response.Count != keys || response.More != (want < keys) {
			t.Errorf("limit %d: %d keys, count %d, more %v; want %d keys", limit, len(response.Kvs), response.Count, response.More, want)
		}
		stream, got := succeed(c.RangeStream(c.ctx, q))(t), new(pb.RangeResponse)
		for got.Header == nil {
			proto.Merge(got, succeed(stream.Recv())(t).RangeResponse)
		}
		if _, err := stream.Recv(); err != io.EOF || len(got.Kvs) != want || got.Count != keys || got.More != (want < keys) {
			t.Errorf("limit %d as a stream: %d keys, count %d, more %v, then %v", limit, len(got.Kvs), got.Count, got.More, err)
		}
	}
	for _, compact := range []bool{false, true} {
		requests, e := 0, c.direct
		e.Cluster = hookedCluster{e.Cluster, func() {
			requests++
			if requests == 2 {
				if revision := c.put(fmt.Sprint(keys-1), "new"); compact {
					succeed(c.Compact(c.ctx, &pb.CompactionRequest{Revision: revision}))(t)
				}
			}
		}}
		response := succeed(e.Range(c.ctx, virtual.RangeAll(0), func(int) error { return nil }))(t)
		if requests < 2 || len(response.Kvs) != keys || response.Kvs[keys-1].ModRevision != response.Header.Revision {
			t.Errorf("compaction %v: %d requests, %d keys, header %v; want several requests, and all keys at the header's revision", compact, requests, len(response.Kvs), response.Header)
		}
	}
}

// testEtcdLeases checks that a lease and its key expire without further calls, but no
// sooner than the TTL after the last keep-alive.
func testEtcdLeases(t *testing.T, n testNode) {
	c := newEtcd(t, n, "leases", store.Settings{})
	longLease := succeed(c.LeaseGrant(c.ctx, &pb.LeaseGrantRequest{TTL: 600}))(t).ID
	succeed(c.Put(c.ctx, &pb.PutRequest{Key: []byte("long"), Lease: longLease}))(t)
	w, keepAlives := c.watch(&pb.WatchCreateRequest{RangeEnd: []byte{0}}), succeed(c.LeaseKeepAlive(c.ctx))(t)
	renew := func(id int64) int64 {
		keepAlives.Send(&pb.LeaseKeepAliveRequest{ID: id})
		return succeed(keepAlives.Recv())(t).TTL
	}
	shortLease := succeed(c.LeaseGrant(c.ctx, &pb.LeaseGrantRequest{TTL: 3}))(t).ID
	succeed(c.Put(c.ctx, &pb.PutRequest{Key: []byte("short"), Lease: shortLease}))(t)
	time.Sleep(500 * time.Millisecond)
	renewedAt := time.Now()
	ttl := renew(shortLease)
	w.expect("PUT short 3", "DELETE short 4")
	if lifetime := time.Since(renewedAt); ttl != 3 || lifetime < 3*time.Second {
		t.Errorf("the lease has ended %v after it was renewed, want at least 3s", lifetime)
	}
	if endedTTL, keptTTL := renew(shortLease), renew(longLease); endedTTL != 0 || keptTTL != 600 {
		t.Errorf("keep-alives return the TTLs %d for the ended lease and %d for the other, want 0 and 600", endedTTL, keptTTL)
	}
	succeed(c.LeaseRevoke(c.ctx, &pb.LeaseRevokeRequest{ID: longLease}))(t)
	w.expect("DELETE long 5")
}

func testEtcdLimits(t *testing.T, n testNode) {
	c := newEtcd(t, n, "limits", store.Settings{MaxBytes: 10_000, MaxRequestBytes: 5000, MaxWatches: 2})
	put := func(c *etcdClient, size int) error {
		_, err := c.Put(c.ctx, &pb.PutRequest{Key: []byte("k"), Value: make([]byte, size)})
		return err
	}
	for i, x := range []struct {
		size int
		want error
	}{
		// All puts go to the same key, but its old revisions count toward MaxBytes until a compaction.
		{5000, rpctypes.ErrGRPCRequestTooLarge}, {4000, nil}, {4000, nil}, {4000, rpctypes.ErrGRPCNoSpace}, {1, nil}, {1, nil},
	} {
		if err := put(c, x.size); !errors.Is(err, x.want) {
			t.Errorf("put %d: got %v, want %v", i, err, x.want)
		}
	}
	succeed(c.Compact(c.ctx, &pb.CompactionRequest{Revision: 5}))(t)
	if err := put(c, 2*store.RequestBytesMax); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("a message that is too large: got %v, want ResourceExhausted", err)
	}
	large := newEtcd(t, n, "roomy", store.Settings{MaxRequestBytes: store.RequestBytesMax})
	if err := put(large, store.RequestBytesMax-100); err != nil || len(large.value("k")) != store.RequestBytesMax-100 {
		t.Errorf("the largest value: %v", err)
	}

	first := c.watch(new(pb.WatchCreateRequest))
	if response := first.create(&pb.WatchCreateRequest{Key: make([]byte, 5000)}); !response.Canceled {
		t.Errorf("a watcher with a long key, which counts twice: got %v, want it canceled", response)
	}
	second := c.watch(new(pb.WatchCreateRequest))
	if response := second.create(new(pb.WatchCreateRequest)); !response.Canceled {
		t.Errorf("a third watcher: got %v, want it canceled", response)
	}
	first.stop()
	wait.For(t, "a stream that has ended makes room", func() bool { return !second.create(new(pb.WatchCreateRequest)).Canceled })

	rateLimited := newEtcd(t, n, "slow", store.Settings{MaxRate: 1})
	wait.For(t, "writes that cannot wait are refused", func() bool {
		ctx, cancel := context.WithTimeout(rateLimited.ctx, 500*time.Millisecond)
		defer cancel()
		_, err := rateLimited.Put(ctx, &pb.PutRequest{Key: []byte("k")})
		return errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests)
	})
	large.put("k", "others go on")
	if err := put(rateLimited, 1); err != nil {
		t.Errorf("a write that can wait for the rate: %v", err)
	}
	wait.For(t, "the compaction makes room", func() bool { return put(c, 4000) == nil })
}

func testEtcdMetrics(t *testing.T, n testNode) {
	c := newEtcd(t, n, "secretname", store.Settings{})
	c.watch(new(pb.WatchCreateRequest))
	succeed(c.Defragment(c.ctx, new(pb.DefragmentRequest)))(t)
	c.request("POST", "/v3/maintenance/defragment", nil)
	c.Alarm(c.ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE})
	for _, want := range []string{
		`flotilla_etcd_calls_total{code="OK",method="Defragment"} 2`, `flotilla_etcd_calls_total{code="Unimplemented",method="Alarm"} 1`,
		`flotilla_etcd_call_seconds_count{method="Defragment"} 2`, "flotilla_etcd_watchers 1\n", "flotilla_etcd_active ",
	} {
		wait.For(t, "the metrics have "+want, func() bool {
			_, metrics := n.get("/metrics")
			return strings.Contains(metrics, want) && !strings.Contains(metrics, "secretname") && !strings.Contains(metrics, "flotilla_etcd_active 0")
		})
	}
}

// testEtcdAndRedis checks that Redis clients see a virtual etcd as a key that they can copy,
// but neither read nor change.
func testEtcdAndRedis(t *testing.T, n testNode) {
	c, r, key := newEtcd(t, n, "redis", store.Settings{}), n.redis(), store.Key("redis")
	for i := range 20 {
		c.put(fmt.Sprint(i), strings.Repeat("x", 1000))
	}
	for _, x := range []struct {
		args     []any
		wantText string
	}{
		{[]any{"type", key}, "etcd"},
		{[]any{"object", "encoding", key}, "etcd"},
		{[]any{"memory", "usage", key}, "<nil>"},
		{[]any{"scan", 0, "type", "etcd", "match", key, "count", 10_000}, key},
		{[]any{"get", key}, "WRONGTYPE"},
		{[]any{"incr", key}, "WRONGTYPE"},
		{[]any{"sort", key}, "WRONGTYPE"},
		{[]any{"dump", key}, "UNSUPPORTED"},
		{[]any{"etcd", key, "drop", "{}"}, "unknown command"},
		{[]any{"eval", "return redis.call('etcd', KEYS[1], 'drop', '{}')", 1, key}, "Unknown Redis command"},
		{[]any{"copy", key, store.Key("copy")}, "1 <nil>"},
		{[]any{"move", key, 3}, "holds a virtual etcd"},
		{[]any{"del", key}, "holds a virtual etcd"},
	} {
		if got := fmt.Sprintln(r.Do(c.ctx, x.args...).Result()); !strings.Contains(got, x.wantText) {
			t.Errorf("%v: got %s, want %s", x.args, got, x.wantText)
		}
	}
	if copied := dialEtcd(t, n, "copy"); copied.put("k", "v") != 22 || len(copied.value("7")) != 1000 || len(c.value("7")) != 1000 || c.value("k") != "" {
		t.Error("the copy or the original has other keys")
	}
}

// TestEtcdPortStopsAtOnce checks that neither streams nor silent connections delay a node
// that stops.
func TestEtcdPortStopsAtOnce(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.etcdCluster(1, nil)[0]
		c := newEtcd(t, n, "a", store.Settings{})
		silent := succeed(cl.Dial(t.Context(), "tcp", n.Addresses().Etcd))(t)
		defer silent.Close()
		w, lines := c.watch(&pb.WatchCreateRequest{Key: []byte("k")}), c.request("POST", "/v3/watch", strings.NewReader(`{"create_request":{}}`)).Body
		for range 5 {
			c.put("k", strings.Repeat("x", 100<<10)) // Together, these exceed the window of the unread stream.
		}
		began := time.Now()
		n.stop()
		if took := time.Since(began); took > handOverTimeout+time.Second {
			t.Errorf("the node took %v to stop", took)
		}
		var err error
		for err == nil {
			_, err = w.Recv()
		}
		if status.Code(err) != codes.Unavailable {
			t.Errorf("the watch ends with %v, on which clients do not try another node", err)
		}
		io.Copy(io.Discard, lines)
		wait.For(t, "all watchers are gone", func() bool { return n.servers.etcd.Stats().Watchers == 0 })
	})
}
