package partition_test

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// service stands for an application's gRPC service. The name in a health check is the key.
type service struct {
	healthv1.UnimplementedHealthServer
	worker *partition.Worker[string]
	server *grpc.Server
	// effects counts the calls for which Do has called its function, and refusals the others.
	effects, refusals atomic.Int64
}

func (s *service) Check(ctx context.Context, q *healthv1.HealthCheckRequest) (*healthv1.HealthCheckResponse, error) {
	hasRun := false
	err := s.worker.Do(ctx, q.Service, func(*partition.Partition, string) error {
		hasRun = true
		s.effects.Add(1)
		switch q.Service {
		case "unavailable":
			return status.Error(codes.Unavailable, "the database is down")
		case "nested":
			return &partition.NotOwnerError{}
		}
		return nil
	})
	if !hasRun {
		s.refusals.Add(1)
		err = fmt.Errorf("check: %w", err)
	}
	return new(healthv1.HealthCheckResponse), err
}

// serve starts a worker and its server on the in-memory network.
func (f *fixture) serve(c *client.Client, ip string) *service {
	listener, err := f.cluster.Net.Host(ip).Listen(f.t.Context(), "tcp", ip+":80")
	check(f.t, err)
	s := &service{worker: f.join(c, ip+":80"), server: grpc.NewServer()}
	healthv1.RegisterHealthServer(s.server, s)
	go s.server.Serve(listener)
	f.t.Cleanup(s.server.Stop)
	return s
}

func (f *fixture) dialOptions() []grpc.DialOption {
	return []grpc.DialOption{f.cluster.DialOption(), grpc.WithTransportCredentials(insecure.NewCredentials())}
}

func (f *fixture) dial(d *partition.Directory) *grpc.ClientConn {
	conn, err := d.Dial(f.dialOptions()...)
	check(f.t, err)
	f.t.Cleanup(func() { conn.Close() })
	return conn
}

func call(ctx context.Context, conn *grpc.ClientConn, key string, options ...grpc.CallOption) error {
	_, err := healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{Service: key}, options...)
	return err
}

// callAll calls the owners of keys in all partitions.
func (f *fixture) callAll(conn *grpc.ClientConn, limit time.Duration) {
	ctx, cancel := context.WithTimeout(f.t.Context(), limit)
	defer cancel()
	var calls sync.WaitGroup
	for i := range 40 {
		calls.Go(func() {
			key := fmt.Sprint(i)
			if err := call(partition.WithKey(ctx, key), conn, key); err != nil {
				f.t.Errorf("key %s: %v", key, err)
			}
		})
	}
	calls.Wait()
}

func TestCallsFollowTheirKeys(t *testing.T) {
	withSet(t, 6, func(t *testing.T, f *fixture) {
		conn, doomed := f.dial(f.follow()), f.newClient()
		var calls sync.WaitGroup
		calls.Go(func() { f.callAll(conn, ttl) })
		time.Sleep(ttl / 2)
		a := f.serve(f.client, "10.5.0.1")
		calls.Wait()

		b := f.serve(doomed, "10.5.0.2")
		f.awaitBalance(handOverMax, "10.5.0.1:80", "10.5.0.2:80")
		f.callAll(conn, handOverMax)
		if refusals := a.refusals.Load() + b.refusals.Load(); refusals > 0 || b.effects.Load() == 0 {
			t.Errorf("the workers have refused %d calls, and the second has served %d", refusals, b.effects.Load())
		}

		b.server.Stop()
		doomed.Close()
		time.Sleep(10 * time.Millisecond) // A call that is sent before the caller sees the connection end would fail.
		calls.Go(func() { f.callAll(conn, ttl+time.Second) })
		f.serve(f.client, "10.5.0.2")
		f.callAll(conn, handOverMax)
		calls.Wait()

		calls.Go(func() { a.worker.Leave() })
		for range 5 {
			f.callAll(conn, handOverMax)
		}
		calls.Wait()
	})
}

func TestOnlyRefusedCallsAreRepeated(t *testing.T) {
	withSet(t, 1, func(t *testing.T, f *fixture) {
		const callerIP = "10.5.0.9"
		// The hash of its name keeps the only partition at a.
		a, b := f.serve(f.client, "10.5.0.2"), f.serve(f.client, "10.5.0.1")
		conn := f.dial(f.follow())
		for _, key := range []string{"unavailable", "nested"} {
			if err := call(partition.WithKey(t.Context(), key), conn, key); err == nil || a.effects.Swap(0) != 1 {
				t.Errorf("key %s: got the error %v, want one after a single attempt", key, err)
			}
		}

		// The next directory lags, so its calls go to a worker that has left.
		host := f.cluster.Net.Host(callerIP)
		dialer := &client.GRPCDialer{Options: []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return host.DialContext(ctx, "tcp", addr)
		})}}
		c, err := client.New(client.Options{Servers: f.cluster.Servers(), Dialer: dialer})
		check(t, err)
		defer c.Close()
		d, err := partition.Follow(t.Context(), c, "carts")
		check(t, err)
		conn = f.dial(d)
		f.cluster.Net.Cut(f.cluster.Nodes[0].Host, callerIP)
		check(t, a.worker.Leave())
		ctx := partition.WithKey(t.Context(), "key")
		shortCtx, cancel := context.WithTimeout(ctx, handOverMax)
		defer cancel()
		if err := call(shortCtx, conn, "key"); status.Code(err) != codes.DeadlineExceeded || a.refusals.Load() < 2 {
			t.Errorf("got %v after %d refusals, want the deadline after several", err, a.refusals.Load())
		}
		time.AfterFunc(handOverMax, f.cluster.Net.HealAll)
		if err := call(ctx, conn, "key"); err != nil || b.effects.Load() != 1 {
			t.Errorf("got %v, and the new owner has served %d calls", err, b.effects.Load())
		}
	})
}

func TestCallsThatCannotBeRoutedSayWhy(t *testing.T) {
	withSet(t, 1, func(t *testing.T, f *fixture) {
		d := f.follow()
		conn, ctx := f.dial(d), partition.WithKey(t.Context(), "key")
		wantError(t, call(t.Context(), conn, "key"), nil, "use partition.WithKey")
		wantError(t, call(ctx, conn, "key", grpc.WaitForReady(false)), nil, "no workers")
		f.join(f.client, "")
		wantError(t, call(ctx, conn, "key"), nil, "has no address")
		d.Close()
		wait.For(t, "calls fail", func() bool { return strings.Contains(call(ctx, conn, "key").Error(), "closed") })
		wantError(t, d.Err(), client.ErrClosed, "")
	})
}

func TestTheRecipeForCalls(t *testing.T) {
	withSet(t, 4, func(t *testing.T, f *fixture) {
		f.serve(f.client, "10.5.0.1")
		checkAda := func(ctx context.Context, conn *grpc.ClientConn) error { return call(ctx, conn, "ada") }
		check(t, callOwner(t.Context(), f.client, "ada", checkAda, f.dialOptions()...))
	})
}
