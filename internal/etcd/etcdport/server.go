package etcdport

import (
	"context"
	"crypto/tls"
	"errors"
	"hash/maphash"
	"iter"
	"log/slog"
	"net"
	"net/http"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearlog"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Client is the part of *client.Client that the port uses.
type Client interface {
	virtual.Cluster
	Map() *shardmap.Map
	Scan(ctx context.Context, options ...client.ScanOption) iter.Seq2[client.Item, error]
	WatchNamesWithPrefix(ctx context.Context, prefix string) (*client.Watcher, error)
}

// Options of a Server. All but Gate, TLS, Passwords and HasQuorum are required.
type Options struct {
	Listener net.Listener
	// TLS is nil for plain text. It should verify any certificate that a client presents.
	TLS       *tls.Config
	Client    Client
	Gate      *admit.Gate
	Users     *access.Users
	Passwords access.NodePasswords
	// TempDir holds snapshots while they are sent.
	TempDir string
	// KnownAddrsFile keeps the addresses that Nodes has returned.
	KnownAddrsFile string
	// Nodes returns the addresses of the etcd ports of all nodes that are up, this one first. It must not block.
	Nodes func() []string
	// Ready reports whether the node serves, and is not about to stop.
	Ready func() bool
	// Refusal returns the reason why clients must move to another cluster, or "" if they may stay. It must not block.
	Refusal func() string
	// HasQuorum returns false if most replicas of a group seem to be down or out of reach. It must not block.
	HasQuorum func(raft.GroupID) bool
	// Observe is called at the end of each call, with the full method name. For a stream, the duration is negative.
	Observe func(method string, duration time.Duration, err error)
	// Clears records the deletions of ranges. It may be nil.
	Clears *clearlog.Recorder
	Logger *slog.Logger
}

// Server serves the etcd port.
type Server struct {
	options Options
	// ctx is canceled by Close.
	ctx  context.Context
	stop context.CancelFunc
	// stopping is canceled when Close begins.
	stopping      context.Context
	beginStopping context.CancelFunc
	running       sync.WaitGroup
	grpc          *admitrpc.Server
	http          *http.Server

	tenants   tenants
	scheduler *virtual.Scheduler
	// leaseScheduler is used only for keep-alives, so that a lease does not expire because other calls are queued.
	leaseScheduler *virtual.Scheduler
	feeds          feeds
	namedEtcds     namedEtcdCache
	knownAddrs     knownAddrs
	watchers       atomic.Int64
	// calls counts the unary calls in progress.
	calls atomic.Int64
	// snapshots is a semaphore for the snapshots that are being sent.
	snapshots chan struct{}

	// healthScheduler limits the health checks of callers without rights.
	healthScheduler *virtual.Scheduler
	leaders         leaderProbes

	// replyLimit is the length of the largest reply.
	replyLimit atomic.Int64
	// speculativeReads counts the speculative reads in progress. Such a read has no reservation yet; see speculativeBytes.
	speculativeReads atomic.Int64
	spares           spares
	sizes            rangeSizes
}

// Limits of the port.
const (
	messageBytesMax = store.RequestBytesMax + 512<<10
	// streamsMax limits the concurrent streams of a connection.
	streamsMax = 16 << 10
	// windowBytes is how much a client can send on a stream that is not being read.
	windowBytes      = 64 << 10
	snapshotsMax     = 2
	handshakeTimeout = 5 * time.Second
	// idleTimeout applies to JSON connections.
	idleTimeout = 2 * time.Minute
	// bufferBytes is a connection's read buffer. It is small, because there can be thousands of nearly idle
	// connections.
	bufferBytes = 4 << 10
	// workers is the number of goroutines that gRPC reuses for calls, to avoid growing a new stack for each.
	workers = 256
	// turnsPerCPU sets the number of turns of each group, which limits the calls in flight to it. See
	// virtual.Scheduler.
	turnsPerCPU = 8
)

// Limits on the submessages of a request, such as compares. An empty one takes two bytes on the wire, but partBytes in
// memory.
const (
	partBytes = 128
	// partsBytesMax also limits the transactions of an etcd with a high store.Settings.MaxTxnOps.
	partsBytesMax = 8 << 20
)

// Serve starts a server. Close ends it, and closes the listener.
func Serve(o Options) *Server {
	s := &Server{options: o, snapshots: make(chan struct{}, snapshotsMax), knownAddrs: knownAddrs{seen: make(map[string]time.Time)}}
	o.Gate.FollowShare(replyShare, s.setReplyLimit)
	s.sizes.seed = maphash.MakeSeed()
	s.knownAddrs.load(o.KnownAddrsFile)
	s.namedEtcds.lock = make(chan struct{}, 1)
	s.ctx, s.stop = context.WithCancel(context.Background())
	s.stopping, s.beginStopping = context.WithCancel(context.Background())
	s.feeds.keyWatch = s.newKeyWatch()
	turns := turnsPerCPU * runtime.GOMAXPROCS(0)
	s.scheduler = virtual.NewScheduler(turns, s.groupOf)
	s.leaseScheduler = virtual.NewScheduler(turns, s.groupOf)
	s.healthScheduler = virtual.NewScheduler(1, s.groupOf)
	s.grpc = s.newGRPCServer()
	jsonGateway := newGateway(s)
	for _, registrar := range []grpc.ServiceRegistrar{s.grpc, jsonGateway} {
		pb.RegisterKVServer(registrar, &kvService{s: s})
		pb.RegisterLeaseServer(registrar, &leaseService{s: s})
		pb.RegisterWatchServer(registrar, &watchService{s: s})
		pb.RegisterClusterServer(registrar, &clusterService{s: s})
		pb.RegisterMaintenanceServer(registrar, &maintenanceService{s: s})
		pb.RegisterAuthServer(registrar, &authService{s: s})
		registerLocks(registrar, s)
	}
	healthv1.RegisterHealthServer(s.grpc, health.NewServer())
	s.http = &http.Server{
		Handler: jsonGateway, ReadHeaderTimeout: handshakeTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: 64 << 10,
		BaseContext: func(net.Listener) context.Context { return s.ctx }, ConnContext: withPeer,
		ErrorLog: slog.NewLogLogger(o.Logger.Handler(), slog.LevelDebug),
	}
	grpcListener := admitrpc.NewBranch(s.ctx, o.Listener.Addr())
	httpListener := admitrpc.NewBranch(s.ctx, o.Listener.Addr())
	// Serve fails only when its listener is closed.
	s.running.Go(func() { _ = s.grpc.Serve(grpcListener) })
	s.running.Go(func() { _ = s.http.Serve(httpListener) })
	s.running.Go(func() { s.split(grpcListener, httpListener) })
	s.running.Go(s.followNodes)
	s.running.Go(func() { s.maintainTenants(s.ctx) })
	return s
}

func (s *Server) newGRPCServer() *admitrpc.Server {
	o := admitrpc.Options{
		Gate:            s.options.Gate,
		Port:            admit.Etcd,
		Credentials:     handshakeDone{},
		MessageBytesMax: messageBytesMax,
		PartsBytesMax:   partsBytesMax,
		WindowBytes:     windowBytes,
		ReadBufferBytes: bufferBytes,
		User:            s.etcdOf,
		Urgent:          []string{pb.Lease_LeaseKeepAlive_FullMethodName},
		Logger:          s.options.Logger,
	}
	return admitrpc.NewServer(o, acceptGzip(), grpc.ConnectionTimeout(handshakeTimeout), grpc.WaitForHandlers(true),
		grpc.MaxConcurrentStreams(streamsMax), grpc.NumStreamWorkers(workers), grpc.StaticConnWindowSize(8<<20),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: time.Minute, Timeout: 20 * time.Second}),
		grpc.UnaryInterceptor(s.observeCall), grpc.ChainStreamInterceptor(s.observeStream, shareValues))
}

// acceptGzip lets clients compress their requests. Package encoding/gzip would turn gzip on for all ports of the
// process, and would compress responses. The memory accounting would then miss the responses that wait to be sent.
func acceptGzip() grpc.ServerOption {
	//lint:ignore SA1019 gRPC supports this throughout 1.x, and has no other option for a single server.
	return grpc.RPCDecompressor(grpc.NewGZIPDecompressor())
}

// errStopping ends streams when the node stops. Clients then reconnect to another node.
var errStopping = status.Error(codes.Unavailable, "the node is stopping")

// Close sends clients to other nodes, and answers the calls in progress until ctx ends, for at most drainMax. Then it
// ends all connections. It may be called once.
func (s *Server) Close(ctx context.Context) error {
	err := s.options.Listener.Close()
	s.drain(ctx)
	// Cancel under the lock, so that no feed can start afterwards.
	s.feeds.mu.Lock()
	s.stop()
	s.feeds.mu.Unlock()
	s.grpc.Stop()
	err = errors.Join(err, s.http.Close())
	s.running.Wait()
	return err
}

// Limits of drain.
const (
	drainMax = 3 * time.Second
	// drainQuiet is the polling interval. It gives requests and responses in flight time to arrive.
	drainQuiet = 250 * time.Millisecond
)

// drain waits until the clients have disconnected. A client that does not read its streams never does, so drain also
// returns after two consecutive polls without a unary call.
func (s *Server) drain(ctx context.Context) {
	s.beginStopping()
	ctx, cancel := context.WithTimeout(ctx, drainMax)
	defer cancel()
	s.running.Go(func() {
		var servers sync.WaitGroup
		servers.Go(s.grpc.GracefulStop)
		// If Shutdown times out, Close ends the remaining connections.
		servers.Go(func() { _ = s.http.Shutdown(ctx) })
		servers.Wait()
		cancel()
	})
	for quietPolls := 0; quietPolls < 2 && tick.Sleep(ctx, drainQuiet) == nil; quietPolls++ {
		if s.calls.Load() > 0 {
			quietPolls = -1
		}
	}
}

// Stats are the gauges of a server.
type Stats struct {
	// Etcds is the number of virtual etcds recently used at this node.
	Etcds    int
	Watchers int
}

// Stats returns the gauges.
func (s *Server) Stats() Stats { return Stats{s.tenants.count(), int(s.watchers.Load())} }

func (s *Server) observeCall(ctx context.Context, q any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	s.calls.Add(1)
	defer s.calls.Add(-1)
	began := time.Now()
	a, err := handle(ctx, q)
	s.options.Observe(info.FullMethod, time.Since(began)-admitrpc.TimeLimited(ctx), err)
	return a, withAlternative(info.FullMethod, err)
}

// observeStream reserves memory for a stream, runs it, and reports its result. It reports no duration, because the
// client decides how long a stream lasts.
func (s *Server) observeStream(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	reserve := reserveStream
	if info.FullMethod == pb.Lease_LeaseKeepAlive_FullMethodName {
		reserve = s.reserveVitalStream
	}
	release, err := reserve(stream.Context())
	if err == nil {
		defer release()
		err = handle(service, stream)
	}
	s.options.Observe(info.FullMethod, -1, err)
	return err
}
