package virtual

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

// A wait for a rate has no time limit. The tests in this file check what ends it, and what must not.

// longQueue is the number of seconds that as many calls wait at a rate of 1.
const longQueue = 300

func TestAnOperatorEndsTheWaitsOfAUser(t *testing.T) {
	for name, test := range map[string]struct {
		act            func(*batchCluster)
		runs, isForAll bool
	}{
		"higher limit": {func(m *batchCluster) { m.set("batch max-rate=1000") }, true, true},
		"no limit":     {func(m *batchCluster) { m.set("batch max-rate=0") }, true, true},
		"deleted user": {func(m *batchCluster) { m.must(m.ops, "ACL DELUSER batch") }, false, true},
		"CLIENT KILL":  {func(m *batchCluster) { m.must(m.ops, "CLIENT KILL USER batch") }, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
				etcd := m.etcdConn()
				mustSucceed(t, m.etcdPut(etcd))
				m.set("batch max-rate=1")
				var calls sync.WaitGroup
				for range longQueue {
					c := m.redis()
					calls.Go(func() {
						c.send("INCR n")
						c.receive(time.Hour)
					})
					if test.isForAll {
						calls.Go(func() { m.etcdPut(etcd) })
					}
				}
				time.Sleep(5 * time.Second)
				began := time.Now()
				test.act(m)
				calls.Wait()
				if took := time.Since(began); took > 3*time.Second {
					t.Errorf("the waits have ended after %v", took)
				}
				time.Sleep(time.Second)
				if n := m.must(m.ops, "INCRBY n 0").(int); (test.runs && n != longQueue) || (!test.runs && n > 15) {
					t.Errorf("%d of %d commands have run", n, longQueue)
				}
			})
		})
	}
}

// No further call arrives that would make the node read the settings again.
func TestWaitingCallsGetTheNewRateOfTheirEtcd(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		etcd, c := virtual.Etcd{Cluster: m.goClient("ops", time.Minute), Name: "default"}, m.etcdConn()
		_, err := virtual.Call(t.Context(), etcd, store.Create, &store.Creation{Settings: store.Settings{MaxRate: 1}})
		mustSucceed(t, err)
		var calls sync.WaitGroup
		for range longQueue {
			calls.Go(func() {
				if err := m.etcdPut(c); err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(100 * time.Second)
		_, err = virtual.Call(t.Context(), etcd, store.Configure, &store.Settings{MaxRate: 1000})
		mustSucceed(t, err)
		began := time.Now()
		calls.Wait()
		if took := time.Since(began); took > 31*time.Second {
			t.Errorf("the new rate has applied after %v", took)
		}
	})
}

// Neither client has timed out, although its input ends during a wait.
func TestWritesRunIfTheirClientEndsWithoutATimeout(t *testing.T) {
	for name, send := range map[string]func(*conn){
		"slow input of nc": func(c *conn) {
			c.send("INCR n\nINCR n\nINCR n")
			time.Sleep(300 * time.Millisecond)
			c.send("INCR n")
			c.netConn.(interface{ CloseWrite() error }).CloseWrite()
		},
		"no replies": func(c *conn) {
			c.send("CLIENT REPLY OFF\nINCR n\nINCR n\nINCR n\nINCR n")
			time.Sleep(300 * time.Millisecond)
			c.close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
				m.set("batch max-rate=2")
				send(m.redis())
				time.Sleep(10 * time.Second)
				if n := m.must(m.ops, "INCRBY n 0"); n != 4 {
					t.Errorf("%v of 4 writes have run", n)
				}
			})
		})
	}
}

func TestAWaitingConnectionIsReadOnlyWithinItsAllowance(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		received := func() (bytes int) {
			_, rest, _ := strings.Cut(m.must(m.ops, "INFO stats").(string), "total_net_input_bytes:")
			_, err := fmt.Sscan(rest, &bytes)
			mustSucceed(t, err)
			return bytes
		}
		m.set("batch max-rate=1")
		c := m.redis()
		m.must(c, "INCR n")
		before := received()
		go c.netConn.Write([]byte(strings.Repeat("INCR n\r\n", admit.AllowanceMax)))
		time.Sleep(500 * time.Millisecond)
		// The margin is for the first command and for INFO.
		if n := received() - before; n == 0 || n > admit.AllowanceMax+100 {
			t.Errorf("the node has read %d bytes; the allowance is at most %d", n, admit.AllowanceMax)
		}
		c.close()
	})
}

// Each new connection has spare commands, so these must not write.
func TestConfigSetIsNoSpareCommand(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		m.set("batch max-rate=1")
		began := time.Now()
		for _, classes := range []string{"KEA", "Ex", "KEA", "Ex"} {
			m.must(m.redis(), "CONFIG SET notify-keyspace-events "+classes)
		}
		if took := time.Since(began); took < 3*time.Second {
			t.Errorf("four changes took %v at a rate of 1", took)
		}
	})
}

// The node does not know the timeout of a JSON client, so a release cannot wait until just before it.
func TestAJSONClientReleasesItsLockAboveARate(t *testing.T) {
	withEitherRate(t, 1, func(t *testing.T, m *batchCluster) {
		c := m.etcdConn()
		_, err := pb.NewKVClient(c).Put(m.etcdContext(), &pb.PutRequest{Key: []byte("lock")})
		mustSucceed(t, err)
		ctx, cancel := context.WithCancel(m.etcdContext())
		var crowd sync.WaitGroup
		for range 30 {
			other := pb.NewKVClient(m.etcdConn())
			crowd.Go(func() { other.Range(ctx, &pb.RangeRequest{Key: []byte("k")}) })
		}
		time.Sleep(time.Second)
		client := m.jsonClient()
		client.Timeout = 3 * time.Second
		r, _ := http.NewRequest(http.MethodPost, "http://"+m.Etcd(0)+"/v3/kv/deleterange", strings.NewReader(`{"key":"bG9jaw=="}`))
		r.Header.Set("Authorization", m.etcdToken)
		if response, err := client.Do(r); err == nil {
			response.Body.Close()
		}
		cancel()
		crowd.Wait()
		m.mustHaveNoLocks(c)
	})
}

// etcdGoContext is like etcdContext, with the header that etcd's Go client sends.
func (m *batchCluster) etcdGoContext() context.Context {
	return metadata.AppendToOutgoingContext(m.etcdContext(), rpctypes.MetadataClientAPIVersionKey, "3.5")
}

// isRepeatable reports whether etcd's Go client sends a write to its next endpoint after an error.
func isRepeatable(err error) bool {
	s := status.Convert(err)
	return s.Code() == codes.Unavailable && s.Message() == "there is no connection available"
}

func TestAStoppingNodeEndsAllWaits(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		etcd := m.etcdConn()
		mustSucceed(t, m.etcdPut(etcd))
		m.set("batch max-rate=1")
		var calls sync.WaitGroup
		for range longQueue {
			c := m.redis()
			calls.Go(func() {
				c.send("INCR n")
				if _, err := c.receive(time.Minute); err != nil {
					t.Errorf("a Redis command: %v", err)
				}
			})
			calls.Go(func() {
				if _, err := pb.NewKVClient(etcd).Put(m.etcdGoContext(), &pb.PutRequest{Key: []byte("k")}); err != nil && !isRepeatable(err) {
					t.Errorf("an etcd write: %v; want the error after which the client tries its next endpoint", err)
				}
			})
		}
		time.Sleep(5 * time.Second)
		m.Stop(0)
		calls.Wait()
	})
}

func TestEtcdsGoClientMayRepeatAWriteBeyondTheLimitOfConnections(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		m.set("batch max-connections=1")
		m.redis()
		kv, ctx := pb.NewKVClient(m.etcdConn()), m.etcdGoContext()
		if _, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("k")}); !isRepeatable(err) {
			t.Errorf("a write: %v; want the error after which the client tries its next endpoint", err)
		}
		if _, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("k")}); !strings.Contains(fmt.Sprint(err), "has too many connections") {
			t.Errorf("a read: %v; want the reason", err)
		}
	})
}
