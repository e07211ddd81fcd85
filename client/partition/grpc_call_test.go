package partition_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// namedService answers every call, so that it hides no wrong route behind a refusal. Its headers say who has answered.
// The request "slow" and all streams wait for release, and "unavailable" fails.
type namedService struct {
	healthv1.UnimplementedHealthServer
	address string
	worker  *partition.Worker[string]
	release chan struct{}
	calls   atomic.Int64
}

func (s *namedService) Check(ctx context.Context, q *healthv1.HealthCheckRequest) (*healthv1.HealthCheckResponse, error) {
	s.calls.Add(1)
	switch q.Service {
	case "unavailable":
		return nil, status.Error(codes.Unavailable, "the database is down")
	case "slow":
		s.awaitRelease(ctx)
	}
	return new(healthv1.HealthCheckResponse), grpc.SetHeader(ctx, metadata.Pairs("worker", s.address))
}

func (s *namedService) Watch(_ *healthv1.HealthCheckRequest, stream healthv1.Health_WatchServer) error {
	s.calls.Add(1)
	s.awaitRelease(stream.Context())
	return stream.Send(new(healthv1.HealthCheckResponse))
}

func (s *namedService) awaitRelease(ctx context.Context) {
	select {
	case <-s.release:
	case <-ctx.Done():
	}
}

// serveNamed starts a worker whose address need not be that of its listener.
func (f *fixture) serveNamed(c *client.Client, o partition.Options, listener net.Listener, options ...grpc.ServerOption) *namedService {
	s, server := &namedService{address: o.Address, release: make(chan struct{})}, grpc.NewServer(options...)
	healthv1.RegisterHealthServer(server, s)
	go server.Serve(listener)
	f.t.Cleanup(server.Stop)
	var err error
	s.worker, err = f.tryJoin(c, o)
	check(f.t, err)
	return s
}

func (f *fixture) listenAt(address string) net.Listener {
	ip, _, err := net.SplitHostPort(address)
	check(f.t, err)
	listener, err := f.cluster.Net.Host(ip).Listen(f.t.Context(), "tcp", address)
	check(f.t, err)
	return listener
}

func (f *fixture) serveAt(c *client.Client, address string, options ...grpc.ServerOption) *namedService {
	return f.serveNamed(c, f.options(address), f.listenAt(address), options...)
}

func (f *fixture) dialWith(d *partition.Directory, options ...grpc.DialOption) *grpc.ClientConn {
	conn, err := d.Dial(append(f.dialOptions(), options...)...)
	check(f.t, err)
	f.t.Cleanup(func() { conn.Close() })
	return conn
}

// awaitEvenShares waits until each of the workers holds exactly its share. Their number must divide that of the partitions.
func (f *fixture) awaitEvenShares(workers ...string) {
	f.t.Helper()
	wait.For(f.t, "the shares are even", func() bool {
		held := f.held()
		return !slices.ContainsFunc(workers, func(name string) bool { return len(held[name]) != f.partitions/len(workers) })
	})
	time.Sleep(handOverMax) // Directories lag, and a worker that has not reported its loads would seem to die of them.
}

// toOwner returns a context whose calls go to a worker that holds a partition.
func (f *fixture) toOwner(address string) context.Context {
	return partition.WithPartition(f.t.Context(), f.held()[address][0])
}

// answerer returns the address of the namedService that answers a call.
func answerer(ctx context.Context, conn *grpc.ClientConn) (string, error) {
	var header metadata.MD
	err := call(ctx, conn, "", grpc.Header(&header))
	return strings.Join(header["worker"], ","), err
}

// checkRoutes calls each partition, and returns an error unless its holder answers.
func (f *fixture) checkRoutes(conn *grpc.ClientConn, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(f.t.Context(), limit)
	defer cancel()
	for holder, ids := range f.held() {
		for _, id := range ids {
			if got, err := answerer(partition.WithPartition(ctx, id), conn); err != nil || got != holder {
				return errors.Join(fmt.Errorf("partition %d of %s was answered by %q", id, holder, got), err)
			}
		}
	}
	return nil
}

// readStream returns nil if a stream ends in order.
func readStream(ctx context.Context, conn *grpc.ClientConn) error {
	stream, err := healthv1.NewHealthClient(conn).Watch(ctx, new(healthv1.HealthCheckRequest))
	for err == nil {
		_, err = stream.Recv()
	}
	if err == io.EOF {
		return nil
	}
	return err
}

// startSlowCalls starts a unary call and a stream, and returns a channel for their errors.
func startSlowCalls(ctx context.Context, conn *grpc.ClientConn) <-chan error {
	errs := make(chan error, 2)
	go func() { errs <- call(ctx, conn, "slow") }()
	go func() { errs <- readStream(ctx, conn) }()
	time.Sleep(handOverMax)
	return errs
}

func awaitTwo(t *testing.T, errs <-chan error, limit time.Duration) []error {
	t.Helper()
	wait.WithinPromise(t, limit, func() error {
		if len(errs) < 2 {
			return fmt.Errorf("%d of 2 calls have ended", len(errs))
		}
		return nil
	})
	return []error{<-errs, <-errs}
}

const addressA, addressB = "10.5.0.1:80", "10.5.0.2:80"

func TestCallsToALostWorkerFailAtOnce(t *testing.T) {
	for _, isRestarted := range []bool{false, true} {
		t.Run(fmt.Sprint("restarted=", isRestarted), func(t *testing.T) {
			withSet(t, 2, func(t *testing.T, f *fixture) {
				doomed := f.newClient()
				a, b := f.serveAt(f.client, addressA), f.serveAt(doomed, addressB)
				f.awaitEvenShares(addressA, addressB)
				conn, toB := f.dial(f.follow()), f.toOwner(addressB)
				healthy, lost := startSlowCalls(f.toOwner(addressA), conn), startSlowCalls(toB, conn)
				doomed.Close()
				if isRestarted {
					f.join(f.client, addressB)
				}
				for _, err := range awaitTwo(t, lost, ttl+handOverMax) {
					wantError(t, err, partition.ErrWorkerLost, `"10.5.0.2:80" of set "carts": the worker has lost its lease; the call may have had an effect`)
					if status.Code(err) != codes.Unavailable {
						t.Errorf("got the code %v, want Unavailable", status.Code(err))
					}
				}
				close(a.release)
				check(t, errors.Join(awaitTwo(t, healthy, handOverMax)...))
				if a.calls.Load() != 2 || b.calls.Load() != 2 {
					t.Errorf("the workers got %d and %d calls, want 2 each", a.calls.Load(), b.calls.Load())
				}
				check(t, call(toB, conn, ""))
			})
		})
	}
}

func TestCallsToAWorkerThatHasLeftFinish(t *testing.T) {
	withSet(t, 2, func(t *testing.T, f *fixture) {
		f.serveAt(f.client, addressA)
		b := f.serveAt(f.client, addressB)
		f.awaitEvenShares(addressA, addressB)
		errs := startSlowCalls(f.toOwner(addressB), f.dial(f.follow()))
		check(t, b.worker.Leave())
		time.Sleep(3 * ttl)
		close(b.release)
		check(t, errors.Join(awaitTwo(t, errs, handOverMax)...))
	})
}

func TestUnsentCallsGoToTheNextOwner(t *testing.T) {
	for _, obstacle := range []string{"no connection", "no free stream"} {
		t.Run(obstacle, func(t *testing.T) {
			withSet(t, 2, func(t *testing.T, f *fixture) {
				a, doomed := f.serveAt(f.client, addressA), f.newClient()
				close(a.release)
				if obstacle == "no connection" {
					f.join(doomed, addressB)
				} else {
					f.serveAt(doomed, addressB, grpc.MaxConcurrentStreams(2))
				}
				f.awaitEvenShares(addressA, addressB)
				conn, toB := f.dial(f.follow()), f.toOwner(addressB)
				if obstacle == "no free stream" {
					startSlowCalls(toB, conn)
				}
				errs := startSlowCalls(toB, conn)
				doomed.Close()
				check(t, errors.Join(awaitTwo(t, errs, ttl+handOverMax)...))
				if a.calls.Load() != 2 {
					t.Errorf("the next owner got %d calls, want 2", a.calls.Load())
				}
			})
		})
	}
}

func TestCallsLeaveNothingBehind(t *testing.T) {
	withSet(t, 1, func(t *testing.T, f *fixture) {
		close(f.serveAt(f.client, addressA).release)
		// gRPC derives a context of its own from the interceptor's, and ends it. Only the heap shows the rest.
		conn := f.dialWith(f.follow(), grpc.WithDefaultServiceConfig(`{"methodConfig": [{"name": [{}], "timeout": "3600s"}]}`))
		var kept atomic.Int64
		var calls sync.WaitGroup
		for i := range 20 {
			calls.Go(func() {
				marker := new([64]byte)
				kept.Add(1)
				runtime.AddCleanup(marker, func(struct{}) { kept.Add(-1) }, struct{}{})
				ctx := context.WithValue(partition.WithKey(t.Context(), "key"), marker, marker)
				var err error
				if i%2 == 0 {
					err = call(ctx, conn, "")
				} else {
					err = readStream(ctx, conn)
				}
				if err != nil {
					t.Error(err)
				}
			})
		}
		calls.Wait()
		// gRPC may keep the last few streams in its buffers.
		wait.Within(t, time.Second, func() error {
			runtime.GC()
			if n := kept.Load(); n > 4 {
				return fmt.Errorf("the contexts of %d calls are still in memory", n)
			}
			return nil
		})
	})
}

func TestCallsToAPartitionByItsNumber(t *testing.T) {
	withSet(t, 4, func(t *testing.T, f *fixture) {
		d := f.follow()
		conn := f.dial(d)
		wantError(t, call(partition.WithPartition(t.Context(), -1), conn, ""), client.ErrInvalid, "the partition is -1")
		f.serveAt(f.client, addressA)
		f.serveAt(f.client, addressB)
		f.awaitEvenShares(addressA, addressB)
		check(t, f.checkRoutes(conn, handOverMax))

		owner, err := d.Owner("key")
		check(t, err)
		other := map[string]string{addressA: addressB, addressB: addressA}[owner.Address]
		for want, ctx := range map[string]context.Context{
			owner.Address: partition.WithKey(f.toOwner(other), "key"),
			other:         partition.WithPartition(partition.WithKey(t.Context(), "key"), f.held()[other][0]),
		} {
			if got, err := answerer(ctx, conn); got != want {
				t.Errorf("got an answer from %q and the error %v, want an answer from %s", got, err, want)
			}
		}

		ctx := partition.WithPartition(t.Context(), 4)
		for _, err := range []error{call(ctx, conn, ""), readStream(ctx, conn)} {
			wantError(t, err, client.ErrInvalid, "the partition is 4, want 0 to 3")
			if status.Code(err) != codes.Internal {
				t.Errorf("got the code %v, want Internal", status.Code(err))
			}
		}
	})
}

func TestCallsGoByTheLastReadableTable(t *testing.T) {
	withSet(t, 4, func(t *testing.T, f *fixture) {
		a := f.serveAt(f.client, addressA)
		f.serveAt(f.client, addressB)
		f.awaitEvenShares(addressA, addressB)
		d := f.follow()
		conn := f.dial(d)
		errs := startSlowCalls(f.toOwner(addressA), conn)
		_, err := f.client.Put(t.Context(), "carts/{carts}/table/worker/x", []byte("not JSON"))
		check(t, err)
		wait.For(t, "the table is unreadable", func() bool { return d.Err() != nil })
		time.Sleep(ttl)
		check(t, f.checkRoutes(conn, handOverMax))
		check(t, f.checkRoutes(f.dial(d), handOverMax))
		check(t, call(partition.WithKey(t.Context(), "key"), conn, ""))
		close(a.release)
		check(t, errors.Join(awaitTwo(t, errs, handOverMax)...))
	})
}

// deniableStream fails when its context is cancelled with a status as the cause.
type deniableStream struct {
	grpc.ClientStream
	ctx context.Context
}

func (s deniableStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if cause := context.Cause(s.ctx); status.Code(cause) == codes.PermissionDenied {
		return cause
	}
	return err
}

func TestCallsGoOnWhileTheMirrorRestarts(t *testing.T) {
	withSet(t, 6, func(t *testing.T, f *fixture) {
		f.serveAt(f.client, addressA)
		f.serveAt(f.client, addressB)
		f.awaitEvenShares(addressA, addressB)
		errDenied := status.Error(codes.PermissionDenied, "the user has lost a right")
		allowed, deny := context.WithCancel(t.Context())
		defer deny()
		var isAllowedAgain atomic.Bool
		c := f.newClient(grpc.WithStreamInterceptor(func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string,
			open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
			if isAllowedAgain.Load() {
				return open(ctx, d, cc, method, options...)
			}
			ctx, cancel := context.WithCancelCause(ctx)
			context.AfterFunc(allowed, func() { cancel(errDenied) })
			if allowed.Err() != nil {
				return nil, errDenied
			}
			s, err := open(ctx, d, cc, method, options...)
			return deniableStream{s, ctx}, err
		}))
		d, err := partition.Follow(t.Context(), c, "carts")
		check(t, err)
		defer d.Close()
		conn := f.dial(d)
		check(t, f.checkRoutes(conn, handOverMax))

		deny()
		wait.For(t, "the mirror has ended", func() bool { return errors.Is(d.Err(), client.ErrDenied) })
		time.Sleep(ttl)
		check(t, f.checkRoutes(conn, handOverMax))

		isAllowedAgain.Store(true)
		f.serveAt(f.client, "10.5.0.3:80")
		f.awaitEvenShares(addressA, addressB, "10.5.0.3:80")
		wait.NoError(t, func() error { return f.checkRoutes(conn, handOverMax) })
	})
}

// TestAnUnreachableWorkerIsLogged replaces the default logger, so only its subtest is parallel.
func TestAnUnreachableWorkerIsLogged(t *testing.T) {
	lines, logger, writer, flags := make(logLines, 100), slog.Default(), log.Writer(), log.Flags()
	slog.SetDefault(slog.New(slog.NewTextHandler(lines, &slog.HandlerOptions{Level: slog.LevelWarn})))
	t.Cleanup(func() {
		slog.SetDefault(logger)
		log.SetOutput(writer)
		log.SetFlags(flags)
	})
	t.Run("set", func(t *testing.T) {
		withSet(t, 2, func(t *testing.T, f *fixture) {
			const gone = "10.5.0.3:80"
			workers := f.newClient()
			f.serveAt(workers, addressA)
			f.join(workers, addressB)
			leaver := f.join(workers, gone)
			f.dial(f.follow()).Connect()
			wantLines := func(after time.Duration, want int) {
				t.Helper()
				time.Sleep(after)
				if len(lines) != want {
					t.Fatalf("got %d warnings, want %d", len(lines), want)
				}
				for range want {
					if line := <-lines; !strings.Contains(line, "set=carts worker=10.5.0.2:80 address=10.5.0.2:80") || !strings.Contains(line, "refused") {
						t.Errorf("got %q, want the worker and the reason", line)
					}
				}
			}
			wantLines(25*time.Second, 0)
			check(t, leaver.Leave())
			wantLines(10*time.Second, 1)
			// The directory keeps its table, and minutes pass much faster without a node.
			f.cluster.Kill(0)
			workers.Close()
			wantLines(5*time.Minute, 1)
			server := grpc.NewServer()
			defer server.Stop()
			go server.Serve(f.listenAt(addressB))
			wantLines(5*time.Minute, 0)
		})
	})
}

func TestAWorkerIsReachedSoonAfterALongOutage(t *testing.T) {
	withSet(t, 1, func(t *testing.T, f *fixture) {
		workers := f.newClient()
		f.join(workers, addressA)
		f.awaitEvenShares(addressA)
		conn, ctx := f.dial(f.follow()), f.toOwner(addressA)
		// The directory keeps its table, and minutes pass much faster without a node.
		f.cluster.Kill(0)
		workers.Close()
		answered := make(chan error)
		go func() { answered <- call(ctx, conn, "") }()
		time.Sleep(10 * time.Minute)
		server := grpc.NewServer()
		defer server.Stop()
		healthv1.RegisterHealthServer(server, &namedService{address: addressA})
		go server.Serve(f.listenAt(addressA))
		began := time.Now()
		check(t, <-answered)
		if waited := time.Since(began); waited > 1250*time.Millisecond {
			t.Errorf("the call has waited %v after the outage, want about a second at most", waited)
		}
	})
}

// The Deployment in docs/reference/partitions.md puts brackets around the pod's address, whatever its kind.
func TestOnlyIPv6AddressesKeepTheirBrackets(t *testing.T) {
	withSet(t, 1, func(t *testing.T, f *fixture) {
		for given, want := range map[string]string{"[10.5.0.1]:80": "10.5.0.1:80", "[fd00::1]:80": "[fd00::1]:80", "http://a:80/b": "http://a:80/b"} {
			w := f.join(f.client, given)
			check(t, w.Do(t.Context(), "key", anything))
			if owner, _ := f.follow().OwnerOf(0); owner.Address != want {
				t.Errorf("the address %s became %q, want %s", given, owner.Address, want)
			}
			check(t, w.Leave())
		}
	})
}
