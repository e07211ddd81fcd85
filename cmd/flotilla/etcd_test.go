package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/serve"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/usercmd"
	"github.com/flotilla-kv/flotilla/internal/etcd/snapshot"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/node"
)

func TestEtcdUsageErrors(t *testing.T) {
	for line, want := range map[string]string{
		"etcd create":                            "missing NAME...",
		"etcd create a Team":                     `"Team" cannot be the name`,
		"etcd create localhost":                  "choose another name",
		"etcd create a --max-bytes much":         `--max-bytes "much": want a size`,
		"etcd create a --max-bytes 0":            "above 0",
		"etcd create a --max-request-bytes 5MiB": "up to 4MiB",
		"etcd create a --max-watches 0":          "more than 0",
		"etcd create a --max-rate -1":            "more than 0",
		"etcd create a --progress-interval 1ms":  "at least 100ms",
		"etcd create a --max-txn-ops 2":          "from 3 to 65536",
		"etcd set a --max-txn-ops 65537":         "from 3 to 65536",
		"etcd set a --keep-revisions -1":         "0 or more",
		"etcd set a":                             "missing a limit",
		"etcd list a.b":                          "cannot be the name",
		"etcd delete a}":                         "cannot be the name",
		"etcd import a":                          "missing FILE",
		"etcd import a_b file":                   "cannot be the name",
		"dev --nodes 1 --etcd-listen 0.0.0.0:0":  "loopback only",
		"dev --nodes 1 --etcd-listen :0":         "loopback only",
		"dev --nodes 1 --etcd-listen [::]:0":     "loopback only",
		"dev --nodes 1 --etcd-listen 2379":       "HOST:PORT",
	} {
		if code, _, stderr := runCommand(t, strings.Fields(line)...); code != exitUsage || !strings.Contains(stderr, want) || strings.Count(stderr, "\n") != 1 {
			t.Errorf("%q: exit %d, %q; want %q", line, code, stderr, want)
		}
	}
}

// etcdNode is a cluster of one node, with a client.
type etcdNode struct {
	t      *testing.T
	server string
	client *client.Client
}

func startEtcdNode(t *testing.T) *etcdNode {
	c := nodetest.OnLoopback(t)
	c.Adjust = func(i int, o *node.Options) { o.EtcdListen = c.Etcd(i) }
	c.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 2})
	n, e := c.Node(0), &etcdNode{t: t, server: c.GRPC(0), client: c.Client()}
	var addressLine strings.Builder
	serve.PrintAddresses(&addressLine, n)
	if !strings.HasSuffix(addressLine.String(), "  etcd "+n.Addresses().Etcd+"\n") {
		t.Errorf("the line of addresses lacks the etcd port: %s", &addressLine)
	}
	return e
}

func (e *etcdNode) must(err error) {
	e.t.Helper()
	if err != nil {
		e.t.Fatal(err)
	}
}

// expect runs a command line, and checks its exit code and that its output contains each of wants.
func (e *etcdNode) expect(line string, wantCode int, wants ...string) (out string) {
	e.t.Helper()
	code, out, stderr := runCommand(e.t, append(strings.Fields(line), "--server", e.server)...)
	ok := code == wantCode && !strings.Contains(stderr, "rpc error")
	for _, want := range wants {
		ok = ok && strings.Contains(out+stderr, want)
	}
	if !ok {
		e.t.Fatalf("%s: exit %d\n%s%swant exit %d and %q", line, code, out, stderr, wantCode, wants)
	}
	return out
}

func (e *etcdNode) list() (etcds []usercmd.EtcdJSON) {
	e.t.Helper()
	e.must(json.Unmarshal([]byte(e.expect("etcd list -o json", exitOK, "[")), &etcds))
	return etcds
}

func (e *etcdNode) etcd(name string) virtual.Etcd { return virtual.Etcd{Cluster: e.client, Name: name} }

func callEtcd[Q, A any](e *etcdNode, name string, op store.Op[Q, A], q *Q) *A {
	e.t.Helper()
	result, err := virtual.Call(e.t.Context(), e.etcd(name), op, q)
	e.must(err)
	return result
}

func TestEtcdCommands(t *testing.T) {
	e := startEtcdNode(t)
	if etcds := e.list(); len(etcds) != 0 {
		t.Fatalf("got %v in a new cluster, want no etcds", etcds)
	}
	e.expect("etcd create a --max-bytes 1MiB --max-watches 7", exitOK, "created 1 virtual etcd: a", "a.etcd.example", "on '~etcd:{a}' '+flotilla|etcd'")
	e.expect("etcd create a a-1 b b --user app", exitFailed, "created 2 virtual etcds: a-1 and b", "the name is taken: a;")
	e.expect("user list", exitOK, "user app on ~etcd:{a-1} ~etcd:{b} resetchannels -@all +flotilla|etcd")
	e.expect("etcd set a --max-rate 5 --progress-interval 1s --max-request-bytes 1KiB", exitOK, "changed 1")
	e.expect("etcd set c --max-rate 5", exitFailed, "there is no virtual etcd c")
	callEtcd(e, "a", store.Put, &pb.PutRequest{Key: []byte("k")})

	e.expect("put etcd:{string} x", exitOK)
	e.expect("etcd create string", exitFailed, "not a virtual etcd")
	e.expect("etcd delete string --accept-loss", exitFailed, "not a virtual etcd")
	var placement cli.LocateJSON
	e.must(json.Unmarshal([]byte(e.expect("shard locate etcd:{a} -o json", exitOK)), &placement))
	etcds := e.list()
	want := usercmd.EtcdJSON{Name: "a", Revision: 2, Keys: 1, Bytes: etcds[0].Bytes, Shard: uint64(placement.Shard), Group: uint64(placement.Group),
		MaxBytes: 1 << 20, MaxRequestBytes: 1 << 10, MaxWatches: 7, MaxRate: 5, ProgressIntervalMs: 1000, MaxTxnOps: 128}
	if len(etcds) != 3 || etcds[0] != want {
		t.Errorf("got %+v; want three, and first %+v", etcds, want)
	}
	e.expect("etcd list a", exitOK, "SHARD", "1.0 MiB")
	e.expect("etcd create new --max-txn-ops 500 --keep-revisions 9 -o json", exitOK, `"max_txn_ops": 500`, `"keep_revisions": 9`)
	e.expect("etcd set new --keep-revisions 0 -o json", exitOK, `"max_txn_ops": 500`, `"keep_revisions": 0`)
	e.expect("etcd delete new", exitOK)
	e.expect("etcd list c", exitFailed, "there is no virtual etcd c")

	e.expect("etcd delete a b", exitFailed, "nothing was deleted", "a has 1 key: add --accept-loss")
	e.expect("etcd delete b c", exitFailed, "nothing was deleted", "no virtual etcd c")
	e.expect("etcd delete b", exitOK, "deleted 1 virtual etcd: b")
	e.expect("etcd delete a a-1 --accept-loss", exitOK, "deleted 2")

	createMany := "etcd create"
	for i := range 3 * usercmd.ConcurrentEtcdsMax {
		createMany += fmt.Sprint(" e", i)
	}
	e.expect(createMany, exitOK, "and 91 more")
	if len(e.list()) != 3*usercmd.ConcurrentEtcdsMax {
		t.Errorf("got %v, want all created etcds", e.list())
	}

	e.expect("user set default -flushall", exitOK)
	for _, line := range []string{"etcd create z", "etcd list", "etcd set e1 --max-rate 1", "etcd delete e1"} {
		e.expect(line, exitFailed, "needs a user without restrictions")
	}
}

func TestEtcdSaveAndImport(t *testing.T) {
	e := startEtcdNode(t)
	e.expect("etcd create old", exitOK)
	lease := callEtcd(e, "old", store.Grant, &pb.LeaseGrantRequest{TTL: 900}).ID
	callEtcd(e, "old", store.Grant, &pb.LeaseGrantRequest{TTL: 800})
	for i := range 12 {
		callEtcd(e, "old", store.Put, &pb.PutRequest{Key: fmt.Append(nil, i%9), Value: bytes.Repeat([]byte{byte(i)}, 50_000*i), Lease: lease * int64(i%2)})
	}
	callEtcd(e, "old", store.Delete, &pb.DeleteRangeRequest{Key: []byte("3")})
	var content bytes.Buffer
	e.must(snapshot.Save(t.Context(), e.etcd("old"), t.TempDir(), &content))
	t.Chdir(t.TempDir())
	e.must(os.WriteFile("whole", content.Bytes(), 0o400))
	// The last 32 bytes are the checksum.
	e.must(os.WriteFile("bare", content.Bytes()[:content.Len()-32], 0o400))
	e.must(os.WriteFile("half", content.Bytes()[:content.Len()/2], 0o400))

	e.expect("etcd import new missing", exitFailed, "missing")
	e.expect("etcd import new half", exitFailed, "half: the file is incomplete")
	e.expect("etcd import new whole --max-bytes 2MiB", exitFailed, "raise --max-bytes")
	e.expect("etcd import old whole", exitFailed, "exists already")
	e.expect("etcd import other bare", exitOK, "has no checksum")
	e.must(os.MkdirAll("member/snap", 0o700))
	e.must(os.MkdirAll("member/wal", 0o700))
	e.must(os.Rename("bare", "member/snap/db"))
	// This record of etcd's write-ahead log holds entry 127, a put of the key k.
	const walRecord = "\x0d\x00\x00\x00\x00\x00\x00\x83" + "\x08\x02\x1a\x09" + "\x18\x7f\x22\x05" + "\x22\x03\x0a\x01k" + "\x00\x00\x00"
	appliedRecord, tornRecord := strings.Replace(walRecord, "\x7f", "\x00", 1), walRecord[:12]
	v2Record := strings.Replace(walRecord, "\x22\x03\x0a\x01k", "\x12\x01P\x22\x00", 1)
	e.must(os.WriteFile("member/wal/0-0.wal", []byte(appliedRecord+v2Record+walRecord+tornRecord), 0o400))
	e.expect("etcd import crashed member/snap/db", exitFailed, "may lack 1 write ")
	e.expect("etcd import crashed member/snap/db --accept-loss", exitOK)
	e.expect("etcd import later whole --bump-revision -1", exitUsage, "want a number from 1")
	e.expect("etcd import later whole --bump-revision 1000", exitOK, "at revision 1014")
	e.expect("etcd import small whole --keep-revisions 3 --max-txn-ops 4 -o json", exitOK, `"max_txn_ops": 4`, `"keep_revisions": 3`)
	e.expect("etcd import new whole", exitOK, "imported new: 8 keys and 2 leases at revision 14")

	anySize := func(int) error { return nil }
	before, err := e.etcd("old").Range(t.Context(), virtual.RangeAll(0), anySize)
	e.must(err)
	after, err := e.etcd("new").Range(t.Context(), virtual.RangeAll(0), anySize)
	e.must(err)
	before.Header = nil
	after.Header = nil
	if !proto.Equal(before, after) {
		t.Error("the keys of the imported etcd differ from the original")
	}
	if l := callEtcd(e, "new", store.TimeToLive, &pb.LeaseTimeToLiveRequest{ID: lease, Keys: true}); l.GrantedTTL != 900 || len(l.Keys) != 4 {
		t.Errorf("got the lease %v, want a TTL of 900 and 4 keys", l)
	}
}

func TestImportedLeasesEnd(t *testing.T) {
	e := startEtcdNode(t)
	e.expect("etcd create old", exitOK)
	callEtcd(e, "old", store.Grant, &pb.LeaseGrantRequest{TTL: 3})
	var content bytes.Buffer
	e.must(snapshot.Save(t.Context(), e.etcd("old"), t.TempDir(), &content))
	t.Chdir(t.TempDir())
	e.must(os.WriteFile("file", content.Bytes(), 0o400))
	e.expect("etcd import new file", exitOK)
	for deadline := time.Now().Add(time.Minute); callEtcd(e, "new", store.Describe, new(store.Nothing)).Leases > 0; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the lease does not end")
		}
	}
}
