package node

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/textproto"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

// TestEtcdParity checks corner cases in which the etcd port must behave as etcd's clients expect.
func TestEtcdParity(t *testing.T) {
	eachWithEtcdNode(t, map[string]func(*testing.T, testNode){
		"gzip": testEtcdGzip, "login": testEtcdNeedlessLogin, "health": testEtcdHealthWithoutLogin,
		"delete and put": testEtcdDeleteAndPut, "older import": testEtcdOlderImport, "chunks": testEtcdJSONChunks,
		"JSON keep-alives": testEtcdKeepAlivesShareAConnection,
	})
}

// testEtcdJSONChunks checks that each HTTP chunk of a stream is one whole message, whatever its size.
func testEtcdJSONChunks(t *testing.T, n testNode) {
	c := newEtcd(t, n, "a", store.Settings{})
	conn := succeed(n.cl.Dial(c.ctx, "tcp", n.Addresses().Etcd))(t)
	defer conn.Close()
	const create = `{"create_request":{"key":"aw=="}}`
	fmt.Fprintf(conn, "POST /v3/watch HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s", c.host, len(create), create)
	stream := textproto.NewReader(bufio.NewReader(conn))
	succeed(stream.ReadLine())(t)
	succeed(stream.ReadMIMEHeader())(t)
	expectMessage := func(bytesMin int) {
		t.Helper()
		size := succeed(strconv.ParseUint(succeed(stream.ReadLine())(t), 16, 31))(t)
		chunk := make([]byte, int(size)+len("\r\n"))
		succeed(io.ReadFull(stream.R, chunk))(t)
		if !json.Valid(chunk) || len(chunk) < bytesMin {
			t.Fatalf("a chunk of %d bytes is no message of at least %d bytes: %.100s", size, bytesMin, chunk)
		}
	}
	expectMessage(0)
	for _, size := range []int{1, 1400, 2048, 5000, 1 << 20, 1} {
		c.put("k", strings.Repeat("x", size))
		expectMessage(size)
	}
}

// testEtcdKeepAlivesShareAConnection renews a lease as JSON clients do, with one request each time.
func testEtcdKeepAlivesShareAConnection(t *testing.T, n testNode) {
	c := newEtcd(t, n, "a", store.Settings{})
	succeed(c.LeaseGrant(c.ctx, &pb.LeaseGrantRequest{ID: 7, TTL: 600}))(t)
	conn := succeed(n.cl.Dial(c.ctx, "tcp", n.Addresses().Etcd))(t)
	defer conn.Close()
	responses := bufio.NewReader(conn)
	post := func(body string, length int) *http.Response {
		fmt.Fprintf(conn, "POST /v3/lease/keepalive HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s", c.host, length, body)
		return succeed(http.ReadResponse(responses, nil))(t)
	}
	const renewal = `{"ID":7}`
	for range 20 {
		r := post(renewal, len(renewal))
		if text := succeed(io.ReadAll(r.Body))(t); r.Close || !strings.Contains(string(text), `"600"`) {
			t.Fatalf("got %s, and the connection ends: %v", text, r.Close)
		}
	}
	if r := post(renewal, 2*len(renewal)); !r.Close {
		t.Error("a connection is reused, although the rest of its request may never be read")
	}
}

// TestEtcdMembersForAnAuthorityWithoutAPort checks that a client which sends only the host learns addresses that it can
// dial, and those of the other nodes too.
func TestEtcdMembersForAnAuthorityWithoutAPort(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.etcdCluster(3, nil)
		want := dialEtcd(t, nodes[1], nodes[1].Addresses().Etcd).urls()
		host, _, _ := net.SplitHostPort(nodes[1].Addresses().Etcd)
		c := dialEtcd(t, nodes[1], host)
		if got := c.urls(); !slices.Equal(got, want) || len(got) != len(nodes) {
			t.Errorf("got %s, want %s", got, want)
		}
		asJSON := string(succeed(io.ReadAll(c.request("POST", "/v3/cluster/member/list", nil).Body))(t))
		for _, url := range want {
			if !strings.Contains(asJSON, strconv.Quote(url)) {
				t.Errorf("%s lacks %s", asJSON, url)
			}
		}
	})
}

func testEtcdGzip(t *testing.T, n testNode) {
	plain := newEtcd(t, n, "a", store.Settings{})
	//lint:ignore SA1019 Package encoding/gzip would also install gzip in the server under test.
	c := dialEtcd(t, n, plain.host, grpc.WithCompressor(grpc.NewGZIPCompressor()))
	w := c.watch(allKeysFrom(0))
	c.put("k", "v")
	w.expect("PUT k 2")
	_, err := c.Put(c.ctx, &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 2*store.RequestBytesMax)})
	if status.Code(err) != codes.ResourceExhausted || !strings.Contains(err.Error(), "decompression") {
		t.Errorf("a request that is small only while it is compressed: got %v, want ResourceExhausted", err)
	}
}

// testEtcdNeedlessLogin checks the error of a failed login. If the client needs no login and names an unknown user, it is
// told that authentication is not enabled.
func testEtcdNeedlessLogin(t *testing.T, n testNode) {
	namedClient, unnamedClient := newEtcd(t, n, "a", store.Settings{}), dialEtcd(t, n, n.Addresses().Etcd)
	expect := func(c *etcdClient, user string, want error) {
		t.Helper()
		if _, err := c.login(user, "wrong"); !errors.Is(err, want) {
			t.Errorf("%s at %s: got %v, want %v", user, c.host, err, want)
		}
	}
	expect(unnamedClient, "root", rpctypes.ErrGRPCAuthNotEnabled)
	setEtcdUser(t, n, "tenant", "on >secret ~etcd:{a} +flotilla|etcd")
	expect(namedClient, "root", rpctypes.ErrGRPCAuthNotEnabled)
	expect(namedClient, "tenant", rpctypes.ErrGRPCAuthFailed)
	expect(unnamedClient, "mistyped", rpctypes.ErrGRPCAuthFailed)
	setEtcdUser(t, n, "default", "resetpass >secret")
	expect(namedClient, "root", rpctypes.ErrGRPCAuthFailed)
}

func testEtcdHealthWithoutLogin(t *testing.T, n testNode) {
	newEtcd(t, n, "a", store.Settings{MaxRate: 1})
	setEtcdUser(t, n, "default", "resetpass >secret")
	for _, host := range []string{"a", "a", "a", "absent", n.Addresses().Etcd} {
		if r := dialEtcd(t, n, host).request("GET", "/health", nil); r.StatusCode != http.StatusOK {
			t.Errorf("/health of %s: got %s, want 200", host, r.Status)
		}
	}
	if refusals := n.users.Log.Entries(); len(refusals) > 0 {
		t.Errorf("the checks are logged as refusals: %v", refusals)
	}
}

func testEtcdDeleteAndPut(t *testing.T, n testNode) {
	c := newEtcd(t, n, "a", store.Settings{})
	c.put("k", "old")
	w := c.watch(allKeysFrom(0))
	fromA := &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte{0}}
	succeed(c.Txn(c.ctx, &pb.TxnRequest{Success: []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: fromA}},
		{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("k")}}},
	}}))(t)
	w.expect("DELETE k 3 old", "PUT k 3")
}

// testEtcdOlderImport checks that a watcher that is ahead of an imported snapshot has to
// start over.
func testEtcdOlderImport(t *testing.T, n testNode) {
	c := dialEtcd(t, n, "a"+etcdDomain)
	info := succeed(virtual.Call(c.ctx, c.direct, store.Create, &store.Creation{Loading: true}))(t)
	succeed(virtual.Call(c.ctx, c.direct, store.Load, &store.Part{ID: info.ID, Revision: 10}))(t)
	upToDate, ahead := c.watch(allKeysFrom(11)), c.watch(allKeysFrom(12))
	if r := ahead.next(); !r.Canceled || r.CompactRevision != 10 {
		t.Errorf("the watcher that is ahead got %v, want it canceled with the compact revision 10", r)
	}
	c.put("k", "")
	upToDate.expect("PUT k 11")
}

func (c *etcdClient) requireLeader() {
	c.ctx = metadata.AppendToOutgoingContext(c.ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
}

func TestEtcdCallsThatRequireALeaderFailAtOnce(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		c := newEtcd(t, cl.etcdCluster(3, nil)[0], "a", store.Settings{})
		c.requireLeader()
		c.put("k", "before")
		cl.Isolate(0)
		time.Sleep(time.Second)
		began := time.Now()
		_, putErr := c.Put(c.ctx, &pb.PutRequest{Key: []byte("k")})
		_, getErr := c.Range(c.ctx, virtual.RangeAll(0))
		_, watchErr := succeed(pb.NewWatchClient(c.conn).Watch(c.ctx))(t).Recv()
		_, keepAliveErr := succeed(c.LeaseKeepAlive(c.ctx))(t).Recv()
		for i, err := range []error{putErr, getErr, watchErr, keepAliveErr} {
			if !errors.Is(err, rpctypes.ErrGRPCNoLeader) {
				t.Errorf("call %d: got %v, want no leader", i, err)
			}
		}
		if took := time.Since(began); took > 300*time.Millisecond {
			t.Errorf("the calls took %v, want at most 300ms", took)
		}
		if r := c.request("GET", "/health", nil, "Authorization", "invalid"); r.StatusCode != http.StatusServiceUnavailable {
			t.Errorf("/health without rights: got %s, want 503", r.Status)
		}
		cl.Heal()
		cl.Settle()
		if got := c.value("k"); got != "before" {
			t.Errorf("the refused put has stored %q", got)
		}
	})
}

func TestEtcdFindsItsLeaderThroughAThirdNode(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		cl.openEtcd(nil)
		nodes := cl.createClusterAs(3, cluster.Shape{Groups: 1, Replicas: 1})
		leader := cl.LeaderOf(store.Key("a"))
		caller := (leader + 1) % len(nodes)
		c := newEtcd(t, nodes[caller], "a", store.Settings{})
		c.requireLeader()
		cl.Cut(caller, leader)
		time.Sleep(3 * time.Second)
		c.put("k", "")
	})
}
