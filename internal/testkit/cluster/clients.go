package cluster

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// Dial opens a plain connection to an address of a node. It fits the hooks of net/http and go-redis.
func (c *Cluster) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	return c.backend.Dial(ctx, network, addr)
}

// DialTLS is like Dial, followed by a TLS handshake unless config is nil.
func (c *Cluster) DialTLS(ctx context.Context, addr string, config *tls.Config) (net.Conn, error) {
	conn, err := c.Dial(ctx, "tcp", addr)
	if err != nil || config == nil {
		return conn, err
	}
	if config.ServerName == "" {
		config = config.Clone()
		config.ServerName, _, _ = net.SplitHostPort(addr)
	}
	tlsConn := tls.Client(conn, config)
	if err := tlsConn.HandshakeContext(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return tlsConn, nil
}

// DialOption makes a gRPC connection use the cluster's network.
func (c *Cluster) DialOption() grpc.DialOption {
	return grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) { return c.Dial(ctx, "tcp", addr) })
}

func transportCredentials(config *tls.Config) credentials.TransportCredentials {
	if config == nil {
		return insecure.NewCredentials()
	}
	return credentials.NewTLS(config)
}

// Client returns a Go client that starts with the addresses of the given nodes, or of all nodes if none are given. It is
// closed when the test ends.
func (c *Cluster) Client(nodes ...int) *client.Client {
	c.t.Helper()
	return c.ClientWithTLS(c.TLS, nodes...)
}

// ClientWithTLS is like Client, with other certificates.
func (c *Cluster) ClientWithTLS(config *tls.Config, nodes ...int) *client.Client {
	c.t.Helper()
	return c.client(client.Options{}, config, nodes)
}

// ClientInZone is like Client, for an application in the given zone.
func (c *Cluster) ClientInZone(zone string) *client.Client {
	c.t.Helper()
	return c.client(client.Options{PreferZone: zone}, c.TLS, nil)
}

// ClientWithPassword is like Client, for a cluster whose user default has a password.
func (c *Cluster) ClientWithPassword(password string) *client.Client {
	c.t.Helper()
	return c.client(client.Options{Password: password}, c.TLS, nil)
}

func (c *Cluster) client(o client.Options, config *tls.Config, nodes []int) *client.Client {
	c.t.Helper()
	o.Timeout = wait.Deadline
	o.Dialer = &client.GRPCDialer{Credentials: transportCredentials(config), Options: []grpc.DialOption{c.DialOption()}}
	for _, i := range nodes {
		o.Servers = append(o.Servers, c.GRPC(i))
	}
	if len(nodes) == 0 {
		o.Servers = c.Servers()
	}
	kv, err := client.New(o)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { kv.Close() })
	return kv
}

// HTTPClient returns an HTTP client that uses the cluster's network. config may be nil if the cluster has no TLS.
func (c *Cluster) HTTPClient(config *tls.Config) *http.Client {
	return &http.Client{Timeout: wait.Deadline, Transport: &http.Transport{DialContext: c.Dial, TLSClientConfig: config, DisableKeepAlives: true}}
}

// HTTPGet fetches a path from a node's HTTP port.
func (c *Cluster) HTTPGet(i int, path string) (status int, body string) {
	c.t.Helper()
	scheme := "http://"
	if c.TLS != nil {
		scheme = "https://"
	}
	response, err := c.HTTPClient(c.TLS).Get(scheme + c.HTTP(i) + path)
	if err != nil {
		c.t.Fatal(err)
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	if err != nil {
		c.t.Fatal(err)
	}
	return response.StatusCode, string(content)
}

// Metric returns the value of one series of a node's metrics. series is the name with its labels, as in name{a="b"}.
func (c *Cluster) Metric(i int, series string) float64 {
	c.t.Helper()
	_, page := c.HTTPGet(i, "/metrics")
	value, err := MetricIn(page, series)
	if err != nil {
		c.t.Fatalf("the metrics of %s: %v", c.Nodes[i].Name, err)
	}
	return value
}

// MetricIn returns one series of a page of metrics.
func MetricIn(page, series string) (float64, error) {
	for line := range strings.Lines(page) {
		if text, found := strings.CutPrefix(line, series+" "); found {
			return strconv.ParseFloat(strings.TrimSpace(text), 64)
		}
	}
	return 0, fmt.Errorf("there is no series %s", series)
}

// Conn returns the harness's gRPC connection to a node. The connection is closed when the harness kills, stops or
// starts that node. Any goroutine may call Conn.
func (c *Cluster) Conn(i int) *grpc.ClientConn {
	return c.conns.get(c.GRPC(i), c.TLS, func() *grpc.ClientConn { return c.open(c.GRPC(i), c.TLS) })
}

// ConnWithTLS returns a new gRPC connection with other certificates. It is closed when the test ends.
func (c *Cluster) ConnWithTLS(addr string, config *tls.Config, options ...grpc.DialOption) *grpc.ClientConn {
	conn := c.open(addr, config, options...)
	c.t.Cleanup(func() { conn.Close() })
	return conn
}

// reconnectPause is the time between two attempts to connect. gRPC's default backoff grows to minutes.
const reconnectPause = 50 * time.Millisecond

func (c *Cluster) open(addr string, config *tls.Config, options ...grpc.DialOption) *grpc.ClientConn {
	conn, err := grpc.NewClient("passthrough:///"+addr, append([]grpc.DialOption{
		c.DialOption(),
		grpc.WithTransportCredentials(transportCredentials(config)),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(limits.ReceiveBytesMax)),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: reconnectPause, Multiplier: 1, MaxDelay: reconnectPause},
			MinConnectTimeout: wait.Deadline,
		}),
	}, options...)...)
	if err != nil {
		// NewClient fails only for contradictory options.
		panic(err)
	}
	return conn
}

// connCache caches the harness's own connections.
type connCache struct {
	// mu guards byAddr.
	mu     sync.Mutex
	byAddr map[string]cachedConn
}

type cachedConn struct {
	*grpc.ClientConn
	config *tls.Config
}

func (c *connCache) get(addr string, config *tls.Config, open func() *grpc.ClientConn) *grpc.ClientConn {
	c.mu.Lock()
	cached, ok := c.byAddr[addr]
	if ok && cached.config == config {
		c.mu.Unlock()
		return cached.ClientConn
	}
	if c.byAddr == nil {
		c.byAddr = make(map[string]cachedConn)
	}
	conn := open()
	c.byAddr[addr] = cachedConn{conn, config}
	c.mu.Unlock()
	if ok {
		cached.Close()
	}
	return conn
}

func (c *connCache) forget(addr string) {
	c.mu.Lock()
	conn, ok := c.byAddr[addr]
	delete(c.byAddr, addr)
	c.mu.Unlock()
	if ok {
		conn.Close()
	}
}

func (c *connCache) close() {
	c.mu.Lock()
	connsByAddr := c.byAddr
	c.byAddr = nil
	c.mu.Unlock()
	for _, conn := range connsByAddr {
		conn.Close()
	}
}
