package virtual

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
)

// errMaxClients is how Redis refuses a connection.
const errMaxClients = refusal("ERR max number of clients reached")

// batchCluster is a cluster with the users batch and ops.
type batchCluster struct {
	*nodetest.Cluster
	t   *testing.T
	ops *conn
	// etcdToken is the token of batch.
	etcdToken string
}

func withBatchUser(t *testing.T, nodes int, test func(*testing.T, *batchCluster)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Adjust = func(i int, o *node.Options) { o.EtcdListen = c.Etcd(i) }
		c.Bootstrap(nodes, cluster.Shape{Groups: 3})
		m := &batchCluster{Cluster: c, t: t, ops: connTo(c, 0), etcdToken: "YmF0Y2ggc2VjcmV0"}
		m.must(m.ops, "ACL SETUSER ops on >secret ~* &* +@all")
		m.must(m.ops, "AUTH ops secret")
		m.set("batch on >secret ~* &* +@all")
		test(t, m)
	})
}

func (m *batchCluster) must(c *conn, command string) any {
	m.t.Helper()
	reply, err := c.do(command)
	if err != nil {
		m.t.Fatalf("%s: %v", command, err)
	}
	return reply
}

func (m *batchCluster) set(userAndRules string) { m.must(m.ops, "ACL SETUSER "+userAndRules) }

// redis returns a connection of batch to the first node.
func (m *batchCluster) redis() *conn {
	c := connTo(m.Cluster, 0)
	m.must(c, "AUTH batch secret")
	return c
}

func (m *batchCluster) goClient(user string, timeout time.Duration) *client.Client {
	return clientWith(m.t, m.Cluster, client.Options{User: user, Password: "secret", Timeout: timeout})
}

func (m *batchCluster) etcdConn() *grpc.ClientConn {
	c, err := grpc.NewClient("passthrough:///"+m.Etcd(0), m.DialOption(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() { c.Close() })
	return c
}

func (m *batchCluster) etcdContext() context.Context {
	return metadata.AppendToOutgoingContext(m.t.Context(), "token", m.etcdToken)
}

func (m *batchCluster) etcdPut(c *grpc.ClientConn) error {
	_, err := pb.NewKVClient(c).Put(m.etcdContext(), &pb.PutRequest{Key: []byte("k")})
	return err
}

func (m *batchCluster) jsonPut(c *http.Client) error {
	r, _ := http.NewRequest(http.MethodPost, "http://"+m.Etcd(0)+"/v3/kv/put", strings.NewReader(`{"key":"aw=="}`))
	r.Header.Set("Authorization", m.etcdToken)
	response, err := c.Do(r)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", response.Status, body)
	}
	return err
}

func (m *batchCluster) jsonClient() *http.Client {
	transport := &http.Transport{DialContext: m.Dial}
	m.t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}

func (m *batchCluster) metric(node int, name string) float64 {
	return m.Metric(node, "flotilla_user_"+name+`{user="batch"}`)
}

// callUntil starts n callers that repeat a call until the end. The result counts their successes.
func callUntil(callers *sync.WaitGroup, n int, end time.Time, call func(caller int) error) *atomic.Int64 {
	successes := new(atomic.Int64)
	for caller := range n {
		callers.Go(func() {
			for time.Now().Before(end) {
				if call(caller) == nil {
					successes.Add(1)
				} else {
					time.Sleep(10 * time.Millisecond)
				}
			}
		})
	}
	return successes
}

func TestAllPortsShareTheRateOfAUser(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		// The connections are open before the limit exists.
		redis, finder, kv, etcd, gateway := m.redis(), connTo(m.Cluster, 0), m.goClient("batch", time.Minute), m.etcdConn(), m.jsonClient()
		finder.usesFinderPort = true
		m.must(finder, "AUTH batch secret")
		calls := map[string]func(int) error{
			"Redis":  func(int) error { _, err := redis.do("SET a 1"); return err },
			"finder": func(int) error { _, err := finder.do("SET b 1"); return err },
			"gRPC":   func(i int) error { _, err := kv.Put(t.Context(), fmt.Sprint("c", i), nil); return err },
			"etcd":   func(int) error { return m.etcdPut(etcd) },
			"JSON":   func(int) error { return m.jsonPut(gateway) },
		}
		for _, call := range calls {
			wait.NoError(t, func() error { return call(0) })
		}
		m.set("batch max-rate=50")
		var callers sync.WaitGroup
		counts, end := make(map[string]*atomic.Int64), time.Now().Add(10*time.Second)
		for port, call := range calls {
			n := map[string]int{"gRPC": 8, "etcd": 4}[port]
			counts[port] = callUntil(&callers, max(n, 1), end, call)
		}
		sample, err := flotillav1.NewClientsClient(m.Conn(0)).SampleClients(t.Context(), &flotillav1.SampleClientsRequest{IntervalMs: 1000})
		if !slices.ContainsFunc(sample.GetClients(), func(u *flotillav1.ClientUsage) bool { return u.Port == "etcd" && u.Login == "batch" && u.WaitedUs > 0 }) {
			t.Errorf("the sample for flotilla top is %v, %v; want an etcd client of batch that has waited", sample, err)
		}
		callers.Wait()
		total := int64(0)
		for port, n := range counts {
			if total += n.Load(); n.Load() < 80 || n.Load() > 130 {
				t.Errorf("%s has run %d commands; want a fifth of 500", port, n.Load())
			}
		}
		if total < 490 || total > 540 {
			t.Errorf("%d commands have run in 10 s at a rate of 50", total)
		}
		for _, protocol := range []string{"redis", "grpc"} {
			if slow := m.Metric(0, `flotilla_client_slow_requests_total{protocol="`+protocol+`"}`); slow > 10 {
				t.Errorf("%v requests at the %s port count as slow, although they have only waited for their user", slow, protocol)
			}
		}
	})
}

func TestAPipelineSlowsDownAndCountsWhereItEnters(t *testing.T) {
	withBatchUser(t, 3, func(t *testing.T, m *batchCluster) {
		m.set("batch max-rate=100")
		deep, single, began := m.redis(), m.redis(), time.Now()
		const commands, keys = 1000, 20
		var pipeline strings.Builder
		for i := range commands {
			fmt.Fprintf(&pipeline, "INCR key%d\n", i%keys)
		}
		var reading sync.WaitGroup
		reading.Go(func() {
			deep.send(pipeline.String())
			for i := range commands {
				if reply, err := deep.receive(time.Second); reply != i/keys+1 {
					t.Errorf("reply %d is %v, %v; want %d", i, reply, err, i/keys+1)
					return
				}
			}
		})
		for range 10 {
			time.Sleep(500 * time.Millisecond)
			sentAt := time.Now()
			if m.must(single, "GET other"); time.Since(sentAt) > 100*time.Millisecond {
				t.Errorf("a command beside the pipeline took %v", time.Since(sentAt))
			}
		}
		reading.Wait()
		if took := time.Since(began); took < 9700*time.Millisecond || took > 10200*time.Millisecond {
			t.Errorf("1,010 commands took %v at a rate of 100", took)
		}
		if n := m.metric(0, "commands_total"); n != commands+10 {
			t.Errorf("the node has counted %v commands; want 1,010", n)
		}
		if _, page := m.HTTPGet(1, "/metrics"); strings.Contains(page, `user="batch"`) {
			t.Error("a node has counted the commands that another has forwarded")
		}
	})
}

// The Redis clients close their sending direction at once, as nc does. The node cannot tell whether they still read.
func TestARefusedCommandHasNoEffect(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		m.set("batch max-rate=2")
		var increments, refusals atomic.Int64
		var callers sync.WaitGroup
		for range 20 {
			c := m.redis()
			callers.Go(func() {
				c.send("SELECT 1\nINCR n\nMULTI\nINCR n\nEXEC\nINCR n")
				c.netConn.(interface{ CloseWrite() error }).CloseWrite()
				wasRefused := false
				for i := range 6 {
					timeout := userlimit.WaitMax + time.Second
					if wasRefused { // The rest must not wait for a turn. Below level 9, nothing else keeps it from running.
						timeout = userlimit.WaitMax / 2
					}
					reply, err := c.receive(timeout)
					_, isNumber := reply.(int)
					_, isList := reply.([]any)
					switch {
					case (isNumber || isList) && wasRefused:
						t.Errorf("command %d has overtaken a refused one", i)
					case isNumber || isList:
						increments.Add(1)
					case err == nil:
					case i == 4 && strings.HasPrefix(err.Error(), "EXECABORT"):
					case i != 0 && strings.HasPrefix(err.Error(), "NOTAPPLIED"):
						wasRefused = true
						refusals.Add(1)
					default:
						t.Errorf("command %d: %v", i, err)
						return
					}
				}
			})
		}
		callers.Wait()
		inFirst := m.must(m.ops, "EXISTS n")
		m.must(m.ops, "SELECT 1")
		if n := m.must(m.ops, "INCRBY n 0"); n != int(increments.Load()) || inFirst != 0 || refusals.Load() == 0 {
			t.Errorf("the counter is %v after %d increments and %d refusals, and exists in database 0: %v", n, increments.Load(), refusals.Load(), inFirst)
		}
		etcd, tooMany := pb.NewKVClient(m.etcdConn()), atomic.Int64{}
		ctx, cancel := context.WithTimeout(m.etcdContext(), 3*time.Second)
		defer cancel()
		for range 20 {
			callers.Go(func() {
				if _, err := etcd.Put(ctx, &pb.PutRequest{Key: []byte("k")}); errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
					tooMany.Add(1)
				}
			})
		}
		callers.Wait()
		r, err := etcd.Range(m.etcdContext(), &pb.RangeRequest{Key: []byte("k")})
		if err != nil || tooMany.Load() < 14 || r.Kvs[0].Version != 20-tooMany.Load() {
			t.Errorf("%d of 20 calls got etcd's error for too many requests, and the key is %v (%v); want all but a few", tooMany.Load(), r, err)
		}
	})
}

// A Go client sends far more than its rate. Its owner, its transactions and an etcd lease must not suffer.
func TestRenewalsAndLaterStepsPassTheRate(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		kv, ctx := m.goClient("batch", 3*time.Second), t.Context()
		owner, err := kv.NewOwner(ctx, client.OwnerTTL(2*time.Second))
		if err != nil {
			t.Fatal(err)
		}
		leases, etcdCtx := pb.NewLeaseClient(m.etcdConn()), metadata.AppendToOutgoingContext(ctx, "token", m.etcdToken)
		lease, err := leases.LeaseGrant(etcdCtx, &pb.LeaseGrantRequest{TTL: 5})
		if err != nil {
			t.Fatal(err)
		}
		renewals, _ := leases.LeaseKeepAlive(etcdCtx)
		m.set("batch max-rate=40")
		var callers sync.WaitGroup
		end := time.Now().Add(10 * time.Second)
		var busy atomic.Int64
		increments := callUntil(&callers, 100, end, func(int) error {
			_, err := kv.Incr(ctx, "n", 1)
			if errors.Is(err, client.ErrBusy) && strings.Contains(err.Error(), "--max-rate") {
				busy.Add(1)
			} else if err != nil {
				t.Errorf("%v; want success, or an error that names the limit", err)
			}
			return err
		})
		// The two keys of the transactions are in different groups.
		groupOf := func(key string) uint64 { _, group := m.Locate(key); return group }
		other := "x"
		for groupOf(other) == groupOf("x") {
			other += "y"
		}
		second := m.goClient("batch", 3*time.Second)
		transactions := callUntil(&callers, 1, end, func(int) error {
			_, err := second.Txn().Then(client.IncrOp("x", 1), client.IncrOp(other, 1)).Commit(ctx)
			if err != nil {
				t.Errorf("a transaction: %v", err)
			}
			return err
		})
		for time.Now().Before(end) {
			sentAt := time.Now()
			for range 20 {
				renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID})
				if r, err := renewals.Recv(); r.GetTTL() != 5 || time.Since(sentAt) > 500*time.Millisecond {
					t.Fatalf("a keep-alive got %v, %v after %v", r, err, time.Since(sentAt))
				}
			}
			time.Sleep(time.Second)
		}
		callers.Wait()
		commands := increments.Load() + 2*transactions.Load()
		if n := m.must(m.ops, "INCRBY n 0"); n != int(increments.Load()) || busy.Load() == 0 || commands < 380 || commands > 540 {
			t.Errorf("the counter is %v after %d increments and %d refusals, and %d commands have run at a rate of 40", n, increments.Load(), busy.Load(), commands)
		}
		if owner.Err() != nil || transactions.Load() < 50 {
			t.Errorf("the owner has the error %v, and %d transactions have run", owner.Err(), transactions.Load())
		}
	})
}

// TestATransactionAboveTheRateCommits sends transactions whose first step leaves a debt. Meanwhile, another user keeps
// writing one of their keys.
func TestATransactionAboveTheRateCommits(t *testing.T) {
	const rate = 100
	for _, putsByGroup := range [][3]int{{40, 40, 1}, {400, 0, 1}, {400, 1, 1}, {400, 400, 400}} {
		t.Run(fmt.Sprint(putsByGroup), func(t *testing.T) {
			withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
				const firstGroup = 2
				var puts []client.Op
				var lockedFirst string
				for i, left := 0, putsByGroup; left != [3]int{}; i++ {
					key := fmt.Sprint("k", i)
					if _, group := m.Locate(key); left[group-firstGroup] > 0 {
						left[group-firstGroup]--
						puts = append(puts, client.PutOp(key, nil))
						if group == firstGroup {
							lockedFirst = key
						}
					}
				}
				m.set(fmt.Sprint("batch max-rate=", rate))
				// In the worst case, a first attempt is charged in vain.
				timeout := time.Second + 2*time.Duration(len(puts))*time.Second/rate
				kv, other := m.goClient("batch", timeout), m.goClient("ops", time.Minute)
				committed := make(chan error, 1)
				go func() {
					_, err := kv.Txn().Then(puts...).Commit(t.Context())
					committed <- err
				}()
				for len(committed) == 0 {
					time.Sleep(50 * time.Millisecond)
					began := time.Now()
					if _, err := other.Put(t.Context(), lockedFirst, nil); err != nil || time.Since(began) > 1200*time.Millisecond {
						t.Errorf("a put of another user took %v, and got the error %v", time.Since(began), err)
					}
				}
				if err := <-committed; err != nil {
					t.Fatal(err)
				}
				// Only a second participant can make the first attempt fail.
				if n := m.metric(0, "commands_total") - m.metric(0, "refused_commands_total"); n > float64(2*len(puts)) || (putsByGroup[1] == 0 && n != float64(len(puts))) {
					t.Errorf("%d puts count as %v commands", len(puts), n)
				}
			})
		})
	}
}

func TestLargeRequestsWaitForTheRateToo(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		m.set("batch max-rate=4")
		kv, redis, etcd, value := m.goClient("batch", time.Minute), m.redis(), pb.NewKVClient(m.etcdConn()), make([]byte, 300<<10)
		for port, write := range map[string]func() error{
			"gRPC": func() error { _, err := kv.Put(t.Context(), "k", value); return err },
			"Redis": func() error {
				_, err := redis.do(fmt.Sprintf("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n%s\r", len(value), value))
				return err
			},
			"etcd": func() error {
				_, err := etcd.Put(metadata.AppendToOutgoingContext(t.Context(), "token", m.etcdToken), &pb.PutRequest{Key: []byte("k"), Value: value})
				return err
			},
		} {
			began := time.Now()
			for range 5 {
				if err := write(); err != nil {
					t.Fatalf("%s: %v", port, err)
				}
			}
			if took := time.Since(began); took < time.Second || took > 1500*time.Millisecond {
				t.Errorf("%s: five writes took %v at a rate of 4", port, took)
			}
		}
	})
}

func TestAllPortsShareTheConnectionsOfAUser(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		m.set("batch max-connections=2")
		redis, etcd := m.redis(), m.etcdConn()
		if err := m.etcdPut(etcd); err != nil {
			t.Fatal(err)
		}
		m.must(redis, "AUTH batch secret")
		refused := connTo(m.Cluster, 0)
		if _, err := refused.do("HELLO 3 AUTH batch secret\nSET k v"); err != errMaxClients {
			t.Errorf("HELLO: %v; want a refusal of the connection", err)
		}
		kv := m.goClient("batch", time.Second)
		_, putErr := kv.Put(t.Context(), "k", nil)
		for name, err := range map[string]error{"gRPC": putErr, "etcd": m.etcdPut(m.etcdConn()), "JSON": m.jsonPut(m.jsonClient())} {
			if err == nil || !strings.Contains(err.Error(), "has too many connections") {
				t.Errorf("%s: %v; want a refusal of the connection", name, err)
			}
		}
		kv.Close()
		if _, err := refused.receive(userlimit.LobbyTime); !errors.Is(err, io.EOF) || !errors.Is(putErr, client.ErrBusy) || m.must(m.ops, "EXISTS k") != 0 {
			t.Errorf("the refused Redis connection has %v, and the Go client %v; want the end, ErrBusy and no write", err, putErr)
		}
		// The other refused connections must end too, or they would take the place that becomes free.
		time.Sleep(userlimit.LobbyTime)
		for name, release := range map[string]func(){
			"RESET": func() { m.must(redis, "RESET") },
			"AUTH":  func() { m.must(redis, "AUTH ops secret") },
			"close": func() { redis.close() },
		} {
			release()
			time.Sleep(time.Second)
			if n := m.metric(0, "connections"); n != 1 {
				t.Errorf("after %s, %v connections count; want 1", name, n)
			}
			redis = m.redis()
		}
		etcd.Close()
		wait.For(t, "the etcd connection is released", func() bool { return m.metric(0, "connections") == 1 })
	})
}

func TestAFullDefaultUserKeepsNobodyElseOut(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		first := connTo(m.Cluster, 0)
		m.must(first, "PING")
		// The connections of the test's own clients count too.
		m.set(fmt.Sprintf("default max-rate=1 max-connections=%v", m.Metric(0, `flotilla_user_connections{user="default"}`)))
		silent, err := m.Dial(t.Context(), "tcp", m.RESP(0))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := connTo(m.Cluster, 0).do("PING"); err != errMaxClients {
			t.Errorf("a further client of default: %v; want a refusal", err)
		}
		m.must(first, "PING")
		began := time.Now()
		other := m.redis()
		if m.must(other, "PING"); time.Since(began) > 100*time.Millisecond {
			t.Errorf("another user has waited %v for the rate of default", time.Since(began))
		}
		if text, err := io.ReadAll(silent); err != nil || string(text) != "-"+errMaxClients.Error()+"\r\n" {
			t.Errorf("a silent client reads %q, %v; want an error, and the end", text, err)
		}
		time.Sleep(userlimit.LobbyTime)
		m.must(other, "PING")
		m.must(first, "PING")
	})
}

func TestAStreamGetsTheLimitsOfAUserThatIsCreatedLater(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		kv := m.goClient("late", time.Minute)
		if _, err := kv.Put(t.Context(), "k", nil); !errors.Is(err, client.ErrDenied) {
			t.Fatalf("%v; want a denial", err)
		}
		m.set("late on >secret ~* +@all max-rate=4")
		began := time.Now()
		for range 5 {
			if _, err := kv.Put(t.Context(), "k", nil); err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(began); took < time.Second {
			t.Errorf("five writes took %v at a rate of 4", took)
		}
	})
}

func TestRedirectsDoNotUseUpTheRateOfAUser(t *testing.T) {
	withBatchUser(t, 3, func(t *testing.T, m *batchCluster) {
		m.set("batch max-rate=2")
		shard, group := m.Locate("k")
		follower := flotillav1.NewKVClient(m.Conn((m.Leader(group) + 1) % 3))
		ctx := metadata.AppendToOutgoingContext(t.Context(), wire.LoginUser, "batch", wire.LoginPassword, "secret")
		timeOfFive := func(shard, group uint64, want flotillav1.Code) time.Duration {
			began := time.Now()
			for range 5 {
				put := &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte("k")}}}
				if r, err := follower.Do(ctx, &flotillav1.Request{Shard: shard, Group: group, Ops: []*flotillav1.Op{put}}); err != nil || r.Code != want {
					t.Fatalf("%v, %v; want %v", r, err, want)
				}
			}
			return time.Since(began)
		}
		if took := timeOfFive(shard, group, flotillav1.Code_NOT_LEADER); took > 200*time.Millisecond {
			t.Errorf("five redirects took %v", took)
		}
		if took := timeOfFive(0, 0, flotillav1.Code_OK); took < 2*time.Second || took > 2300*time.Millisecond {
			t.Errorf("five forwarded writes took %v at a rate of 2", took)
		}
	})
}

func TestAClearCountsOnceAndNotForEachShard(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		const keys = 300
		for i := range keys {
			m.must(m.ops, fmt.Sprint("SET u:", i, " 1"))
		}
		m.set("batch max-rate=2")
		_, err := m.goClient("batch", 10*time.Second).Clear(t.Context(), client.Prefix("u:"))
		mustSucceed(t, err)
		if n, err := m.goClient("ops", 10*time.Second).Count(t.Context()); n != 0 || err != nil {
			t.Errorf("%d keys are left (%v)", n, err)
		}
	})
}

func TestAWatchStreamOutlastsALongWait(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		stream, err := pb.NewWatchClient(m.etcdConn()).Watch(metadata.AppendToOutgoingContext(t.Context(), "token", m.etcdToken))
		mustSucceed(t, err)
		createWatch := func() {
			create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}
			mustSucceed(t, stream.Send(&pb.WatchRequest{RequestUnion: create}))
			if r, err := stream.Recv(); err != nil || !r.Created {
				t.Fatalf("got %v, %v; want a new watch", r, err)
			}
		}
		createWatch()
		m.set("batch max-rate=2")
		// The user needs five seconds to pay for this transaction.
		_, err = m.goClient("batch", 10*time.Second).Txn().Then(slices.Repeat([]client.Op{client.IncrOp("n", 1)}, 10)...).Commit(t.Context())
		mustSucceed(t, err)
		began := time.Now()
		if createWatch(); time.Since(began) < 3*time.Second {
			t.Errorf("the watch has waited for only %v", time.Since(began))
		}
	})
}
