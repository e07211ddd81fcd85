package partition_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// dialBench is a set with two workers, for one row of TestDialOptions.
type dialBench struct {
	*fixture
	directory *partition.Directory
	a         *namedService
}

// routed dials, and checks that each partition's holder answers.
func (b dialBench) routed(options ...grpc.DialOption) *grpc.ClientConn {
	b.t.Helper()
	conn := b.dialWith(b.directory, options...)
	check(b.t, b.checkRoutes(conn, handOverMax))
	return conn
}

func wantCode(t *testing.T, err error, want codes.Code) {
	t.Helper()
	if status.Code(err) != want {
		t.Errorf("got the error %v, want the code %v", err, want)
	}
}

// onRPC is a stats.Handler that passes on the events of calls.
type onRPC func(context.Context, stats.RPCStats)

func (f onRPC) HandleRPC(ctx context.Context, s stats.RPCStats)                 { f(ctx, s) }
func (onRPC) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (onRPC) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (onRPC) HandleConn(context.Context, stats.ConnStats)                       {}

func methodConfig(fields string) grpc.DialOption {
	return grpc.WithDefaultServiceConfig(`{"methodConfig": [{"name": [{"service": "grpc.health.v1.Health"}], ` + fields + `}]}`)
}

func TestDialOptions(t *testing.T) {
	roundRobin := grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`)
	for name, test := range map[string]func(*testing.T, dialBench){
		"no service config":     func(_ *testing.T, b dialBench) { b.routed(grpc.WithDisableServiceConfig()) },
		"another balancer":      func(_ *testing.T, b dialBench) { b.routed(roundRobin) },
		"only another balancer": func(_ *testing.T, b dialBench) { b.routed(roundRobin, grpc.WithDisableServiceConfig()) },
		"authority":             func(_ *testing.T, b dialBench) { b.routed(grpc.WithAuthority("carts.test")) },
		"no proxy and no retry": func(_ *testing.T, b dialBench) { b.routed(grpc.WithNoProxy(), grpc.WithDisableRetry()) },
		"resolver of our scheme": func(_ *testing.T, b dialBench) {
			b.routed(grpc.WithResolvers(manual.NewBuilderWithScheme("flotilla-partition")))
		},
		"block": func(_ *testing.T, b dialBench) {
			//lint:ignore SA1019 Programs still pass it.
			b.routed(grpc.WithBlock())
		},
		"no credentials": func(t *testing.T, b dialBench) {
			_, err := b.directory.Dial()
			wantError(t, err, nil, "no transport security set")
		},
		"malformed service config": func(t *testing.T, b dialBench) {
			_, err := b.directory.Dial(append(b.dialOptions(), grpc.WithDefaultServiceConfig("{"))...)
			wantError(t, err, nil, "default service config is invalid")
		},
		"timeout": func(t *testing.T, b dialBench) {
			for _, err := range awaitTwo(t, startSlowCalls(b.toOwner(addressA), b.routed(methodConfig(`"timeout": "1s"`))), time.Second) {
				wantCode(t, err, codes.DeadlineExceeded)
			}
		},
		"retry policy": func(t *testing.T, b dialBench) {
			conn := b.routed(methodConfig(`"retryPolicy": {"maxAttempts": 3, "initialBackoff": "0.1s", "maxBackoff": "1s",
				"backoffMultiplier": 2, "retryableStatusCodes": ["UNAVAILABLE"]}`))
			b.a.calls.Store(0)
			if err := call(b.toOwner(addressA), conn, "unavailable"); err == nil || b.a.calls.Load() != 1 {
				t.Errorf("got %v after %d attempts, want an error after one", err, b.a.calls.Load())
			}
		},
		"no waiting": func(t *testing.T, b dialBench) {
			b.join(b.client, "10.5.0.3:80")
			b.awaitEvenShares(addressA, addressB, "10.5.0.3:80")
			ctx, cancel := context.WithTimeout(b.toOwner("10.5.0.3:80"), ttl)
			defer cancel()
			for _, option := range []grpc.DialOption{methodConfig(`"waitForReady": false`), grpc.WithDefaultCallOptions(grpc.WaitForReady(false))} {
				err := call(ctx, b.dialWith(b.directory, option), "")
				wantCode(t, err, codes.Unavailable)
				wantError(t, err, nil, `cannot reach worker "10.5.0.3:80"`)
			}
		},
		"default call options": func(t *testing.T, b dialBench) {
			conn := b.routed(grpc.WithDefaultCallOptions(grpc.MaxCallSendMsgSize(10)))
			wantCode(t, call(b.toOwner(addressA), conn, "more than ten bytes"), codes.ResourceExhausted)
		},
		"interceptors and stats handlers": func(t *testing.T, b dialBench) {
			var ends atomic.Int64
			conn := b.dialWith(b.directory,
				grpc.WithUnaryInterceptor(func(ctx context.Context, method string, request, reply any, cc *grpc.ClientConn,
					invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
					return invoke(partition.WithPartition(ctx, b.held()[addressA][0]), method, request, reply, cc, options...)
				}),
				grpc.WithChainStreamInterceptor(func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string,
					open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
					return open(partition.WithPartition(ctx, b.held()[addressA][0]), d, cc, method, options...)
				}),
				grpc.WithStatsHandler(onRPC(func(_ context.Context, s stats.RPCStats) {
					if _, ok := s.(*stats.End); ok {
						ends.Add(1)
					}
				})))
			close(b.a.release)
			check(t, errors.Join(call(t.Context(), conn, ""), readStream(t.Context(), conn)))
			if b.a.calls.Load() != 2 || ends.Load() != 2 {
				t.Errorf("the worker got %d calls, and the handler saw %d, want 2", b.a.calls.Load(), ends.Load())
			}
		},
		"keepalive": func(t *testing.T, b dialBench) {
			const callerIP = "10.5.0.9"
			host := b.cluster.Net.Host(callerIP)
			conn := b.routed(grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: time.Second}),
				grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) { return host.DialContext(ctx, "tcp", addr) }))
			errs := startSlowCalls(b.toOwner(addressA), conn)
			// A dead worker that Table.Lost lacks looks like this to its callers.
			check(t, b.a.worker.Leave())
			b.cluster.Net.Cut("10.5.0.1", callerIP)
			for _, err := range awaitTwo(t, errs, 12*time.Second) {
				wantCode(t, err, codes.Unavailable)
			}
		},
		"idle and back": func(t *testing.T, b dialBench) {
			conn := b.routed(grpc.WithIdleTimeout(time.Second))
			wait.For(t, "the connection is idle", func() bool { return conn.GetState() == connectivity.Idle })
			check(t, b.a.worker.Leave())
			b.awaitEvenShares(addressB)
			check(t, b.checkRoutes(conn, handOverMax))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSet(t, 6, func(t *testing.T, f *fixture) {
				a := f.serveAt(f.client, addressA)
				f.serveAt(f.client, addressB)
				f.awaitEvenShares(addressA, addressB)
				test(t, dialBench{f, f.follow(), a})
			})
		})
	}
}

func TestDialChecksTheCertificateOfEachAddress(t *testing.T) {
	for name, row := range map[string]struct {
		// addresses and certified have the workers' addresses, and the hosts in their certificates.
		addresses, certified  [2]string
		authority, serverName string
		wantErr               string
	}{
		"IPv4":       {addresses: [2]string{addressA, addressB}, certified: [2]string{"10.5.0.1", "10.5.0.2"}},
		"IPv6":       {addresses: [2]string{"[fd00::1]:80", "[fd00::2]:80"}, certified: [2]string{"fd00::1", "fd00::2"}},
		"host names": {addresses: [2]string{"a.test:80", "b.test:80"}, certified: [2]string{"a.test", "b.test"}},
		"authority":  {addresses: [2]string{addressA, addressB}, certified: [2]string{"carts.test", "carts.test"}, authority: "carts.test"},
		"wrong host": {addresses: [2]string{"a.test:80", "b.test:80"}, certified: [2]string{"a.test", "a.test"}, wantErr: "not b.test"},
		"server name": {addresses: [2]string{"a.test:80", "b.test:80"}, certified: [2]string{"carts.test", "carts.test"},
			serverName: "carts.test", wantErr: "certificate is valid for carts.test, not"},
	} {
		t.Run(name, func(t *testing.T) {
			withSet(t, 4, func(t *testing.T, f *fixture) {
				ca, listeners := tlstest.NewCA(t, "ca"), map[string]string{row.addresses[0]: addressA, row.addresses[1]: addressB}
				for i, address := range row.addresses {
					certificate := ca.Node(t, row.certified[i]).TLS(t)
					f.serveNamed(f.client, f.options(address), f.listenAt(listeners[address]), grpc.Creds(credentials.NewServerTLSFromCert(&certificate)))
				}
				f.awaitEvenShares(row.addresses[:]...)
				err := f.checkRoutes(f.dialWith(f.follow(), grpc.WithAuthority(row.authority),
					grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{RootCAs: ca.Pool(), ServerName: row.serverName})),
					grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
						return f.cluster.Dial(ctx, "tcp", listeners[addr])
					})), ttl)
				if row.wantErr == "" {
					check(t, err)
				} else {
					wantError(t, err, nil, row.wantErr)
				}
			})
		})
	}
}

// withOwnEnvironment runs a test in real time, in a process of its own, because net/http reads the proxy variables only
// once. In that process, each DNS query fails with dnsErr.
func withOwnEnvironment(t *testing.T, partitions int, proxy func() string, dnsErr error, test func(*fixture)) {
	const variable = "FLOTILLA_TEST_OWN_ENVIRONMENT"
	if os.Getenv(variable) == "" {
		t.Parallel()
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.timeout=3m", "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), variable+"=1")
		if output, err := child.CombinedOutput(); err != nil {
			t.Errorf("%v:\n%s", err, output)
		}
		return
	}
	t.Setenv("HTTPS_PROXY", proxy())
	t.Setenv("NO_PROXY", "direct.test")
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, dnsErr
	}}
	c := nodetest.OnLoopback(t)
	c.Bootstrap(1, cluster.Shape{Shards: 8, Groups: 2})
	test(&fixture{t: t, cluster: c, client: c.Client(), partitions: partitions, holders: make(map[int]holder)})
}

// mockProxy answers HTTP CONNECT for the hosts that it knows.
type mockProxy struct {
	// backends has the address of a listener for each address that a client may ask for.
	backends sync.Map
	// strangers counts the requests for other addresses.
	strangers atomic.Int64
}

func (p *mockProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	address, ok := p.backends.Load(r.Host)
	if !ok {
		p.strangers.Add(1)
		http.Error(w, "unknown host", http.StatusForbidden)
		return
	}
	backend, err := net.Dial("tcp", address.(string))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	defer backend.Close()
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer conn.Close()
	fmt.Fprint(conn, "HTTP/1.1 200 OK\r\n\r\n")
	go io.Copy(conn, backend)
	io.Copy(backend, buffered)
}

// dialSockets dials without a dialer, which would turn the proxy off.
func (f *fixture) dialSockets(options ...grpc.DialOption) *grpc.ClientConn {
	conn, err := f.follow().Dial(slices.Concat([]grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}, options)...)
	check(f.t, err)
	f.t.Cleanup(func() { conn.Close() })
	return conn
}

func TestDialUsesAProxyForEachAddress(t *testing.T) {
	proxy := new(mockProxy)
	start := func() string {
		server := httptest.NewServer(proxy)
		t.Cleanup(server.Close)
		return server.URL
	}
	withOwnEnvironment(t, 12, start, errors.New("no DNS"), func(f *fixture) {
		ca := tlstest.NewCA(t, "ca")
		var addresses []string
		for _, host := range []string{"a.test", "b.test", "127.0.0.1"} {
			listener, certificate := loopback.Listen(t, loopback.AnyPort), ca.Node(t, host).TLS(t)
			address := listener.Addr().String()
			if strings.HasSuffix(host, ".test") {
				address = host + ":80"
				proxy.backends.Store(address, listener.Addr().String())
			}
			o := f.options(address)
			o.TTL = time.Hour // A busy machine must not end a lease.
			f.serveNamed(f.client, o, listener, grpc.Creds(credentials.NewServerTLSFromCert(&certificate)))
			addresses = append(addresses, address)
		}
		f.awaitEvenShares(addresses...)
		withTLS := grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{RootCAs: ca.Pool()}))
		conn := f.dialSockets(withTLS)
		check(t, f.checkRoutes(conn, 20*time.Second))

		// A connection that bypasses the proxy has to resolve the name itself.
		noWaiting := grpc.WaitForReady(false)
		wantError(t, call(f.toOwner("a.test:80"), f.dialSockets(withTLS, grpc.WithNoProxy()), "", noWaiting), nil, "lookup a.test")
		o := f.options("direct.test:80")
		o.TTL = time.Hour
		_, err := f.tryJoin(f.client, o)
		check(t, err)
		f.awaitEvenShares(append(addresses, o.Address)...)
		wantError(t, call(f.toOwner(o.Address), f.dialSockets(withTLS), "", noWaiting), nil, "lookup direct.test")
		if n := proxy.strangers.Load(); n > 0 {
			t.Errorf("the proxy was asked %d times for an address that is exempt", n)
		}
	})
}

func TestDialNamesAProxyThatItCannotFind(t *testing.T) {
	// gRPC passes on only temporary errors of DNS. After others, it reports that the name has no addresses.
	for name, row := range map[string]struct {
		dnsErr error
		want   string
	}{
		"lasting":   {errors.New("no DNS"), "the host name in HTTPS_PROXY has no address"},
		"temporary": {os.ErrDeadlineExceeded, "lookup proxy.test"},
	} {
		t.Run(name, func(t *testing.T) {
			withOwnEnvironment(t, 1, func() string { return "http://proxy.test:3128" }, row.dnsErr, func(f *fixture) {
				f.join(f.client, "a.test:80")
				ctx, cancel := context.WithTimeout(partition.WithKey(t.Context(), "key"), 20*time.Second)
				defer cancel()
				conn := f.dialSockets()
				wait.Within(t, 20*time.Second, func() error {
					if err := call(ctx, conn, "", grpc.WaitForReady(false)); !strings.Contains(fmt.Sprint(err), row.want) {
						return fmt.Errorf("got %v, want an error with %q", err, row.want)
					}
					return nil
				})
			})
		})
	}
}
