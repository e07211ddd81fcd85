package node

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/base/requests"
	"github.com/flotilla-kv/flotilla/internal/etcd/door"
	"github.com/flotilla-kv/flotilla/internal/ops/top"
	"github.com/flotilla-kv/flotilla/node/internal/clock"
	"github.com/flotilla-kv/flotilla/node/internal/findings"
	"github.com/flotilla-kv/flotilla/node/internal/guard"
	"github.com/flotilla-kv/flotilla/node/internal/metrics"
	"github.com/flotilla-kv/flotilla/node/internal/openfiles"
	"github.com/flotilla-kv/flotilla/node/internal/relay"
	"github.com/flotilla-kv/flotilla/resp"
)

// servers are the node's servers: gRPC for nodes and clients, RESP, HTTP and etcd.
type servers struct {
	grpc   *admitrpc.Server
	guard  *guard.Guard
	health *healthService
	// pool runs the commands of the Redis port. client is its first client, which also does all other work.
	pool   clientPool
	client *client.Client
	// sharedClient is the same as client. It is atomic, because the replica groups' server may read
	// it before it is set.
	sharedClient atomic.Pointer[client.Client]
	resp         *resp.Server
	http         *httpServer
	// etcd is nil if the etcd port is closed.
	etcd *door.Server

	// finderKnown is true once the finder port is open, or known to stay closed.
	finderKnown atomic.Bool

	calls metrics.GRPCCalls
	// connectionRefusals counts the connections beyond the limits of the gRPC, HTTP and etcd ports.
	connectionRefusals atomic.Uint64
	groupWatch         *metrics.GroupWatch
	// history records the requests at the RESP and gRPC ports.
	history *requests.History
}

// startServers begins to serve: gRPC, the controller's loops, the client, RESP, HTTP and etcd.
// limits has the number of connections for each port.
func (n *Node) startServers(limits openfiles.ClientLimits) error {
	s := &n.servers
	hasRestarted := n.Initialized()
	spare := semaphore.NewWeighted(int64(limits.Spare))
	grpcLimiter := &openfiles.ConnLimiter{Listener: n.listeners.grpc, PortName: "gRPC", ConnsMax: limits.GRPC, Spare: spare, ServesNodes: true, Logger: n.logger,
		Refusals: &s.connectionRefusals}
	s.guard = n.newGuard()
	s.grpc = n.newGRPCServer(grpcLimiter)
	s.health = newHealthService(n.serves)
	n.transport.Register(s.grpc)
	flotillav1.RegisterKVServer(s.grpc, n.kv)
	flotillav1.RegisterClusterServer(s.grpc, n.ctrl)
	flotillav1.RegisterFoundingServer(s.grpc, n.ctrl.Founding())
	flotillav1.RegisterUpgradesServer(s.grpc, n.ctrl.Upgrades())
	flotillav1.RegisterSettingsServer(s.grpc, n.ctrl.Settings())
	flotillav1.RegisterVerifierServer(s.grpc, n.ctrl.Verifier())
	flotillav1.RegisterClientsServer(s.grpc, top.NewServer(n.admission))
	flotillav1.RegisterDiagnosticsServer(s.grpc, n.newDiagnostics())
	flotillav1.RegisterAccessServer(s.grpc, s.guard)
	flotillav1.RegisterMigrationServer(s.grpc, n.kv)
	flotillav1.RegisterClosuresServer(s.grpc, n.closures)
	n.kv.RegisterBackup(s.grpc, n.backupSource)
	n.pubsub.RegisterWith(s.grpc)
	n.connector.Register(s.grpc)
	flotillav1.RegisterTunnelsServer(s.grpc, &relay.Tunnels{Relay: n.connector.Relay, WindowBytes: n.clientWindowBytes(), Buffers: n.sockets,
		TakeSocket: grpcLimiter.TakeSocket})
	healthv1.RegisterHealthServer(s.grpc, s.health)
	reflection.Register(s.grpc)

	clusterClock := clock.NewClusterTime(n.clusterClock)
	if err := n.openClients(clusterClock); err != nil {
		return err
	}
	backend := newBackend(n)
	var err error
	s.resp, err = resp.New(resp.Options{
		Listener:         n.security.respListener(n.delayUntilUsersFetched(n.listeners.resp), n.options.RespPassword),
		Backend:          backend,
		Users:            n.users,
		Access:           s.guard,
		Password:         n.options.RespPassword,
		PasswordTyped:    n.options.RespPasswordTyped,
		Admission:        n.admission,
		MaxClients:       limits.RESP,
		HandshakeTimeout: handshakeTimeout,
		ClusterClock:     clusterClock,
		PubSub:           n.pubsub,
		Scripts:          n.scripts,
		Changes:          backend,
		Names:            backend,
		Closure:          n.closures,
		Version:          release(),
		Logger:           n.logger,
	})
	if err != nil {
		return err
	}
	s.history = requests.NewHistory(s.requests)
	n.exportMetrics()
	httpLimiter := &openfiles.ConnLimiter{Listener: n.listeners.http, PortName: "HTTP", ConnsMax: limits.HTTP, Logger: n.logger,
		Refusals: &s.connectionRefusals}
	s.http = serveHTTP(n.security.httpListener(httpLimiter), n.metrics.Handler(), n,
		httpOptions{pages: n.newConsole(limits.HTTP), protect: n.protectPage, checkOpen: n.closures.checkOpen, pprof: n.options.Pprof}, n.logger)
	if err := n.serveEtcd(limits.Etcd, spare); err != nil {
		return err
	}

	if err := n.listeners.stopTurningAway(); err != nil {
		return fmt.Errorf("the gRPC port failed: %w", err)
	}
	ctx := n.life.ctx
	n.life.running.Go(func() {
		if err := s.grpc.Serve(n.transport.Listener(grpcLimiter)); err != nil && ctx.Err() == nil {
			n.fail(fmt.Errorf("the gRPC port failed: %w", err))
		}
	})
	n.life.running.Go(func() {
		if err := s.resp.Serve(); err != nil && ctx.Err() == nil {
			n.fail(fmt.Errorf("the RESP port failed: %w", err))
		}
	})
	n.life.running.Go(func() { n.serveFinder(ctx, hasRestarted) })
	if n.security.files != nil {
		n.life.running.Go(func() { n.security.files.Watch(ctx) })
		n.life.running.Go(func() { n.watchTrust(ctx) })
	}
	n.life.running.Go(func() { n.saveClients(ctx) })
	n.life.running.Go(func() { n.assignments.follow(ctx) })
	n.life.running.Go(func() { n.followPartners(ctx) })
	n.life.running.Go(func() { s.history.Run(ctx) })
	n.life.running.Go(func() { s.groupWatch.Run(ctx) })
	n.life.running.Go(func() { s.health.follow(ctx) })
	n.life.running.Go(func() { n.closures.follow(ctx) })
	n.life.running.Go(func() {
		n.damage.Run(ctx, findings.Recipient{Self: n.view.Self, Clock: n.clusterClock, Record: n.ctrl.RecordFindings})
	})
	n.life.running.Go(func() { n.damage.WatchDifferences(ctx) })
	n.ctrl.Start()
	return nil
}

// requests counts the requests of clients at the RESP and gRPC ports.
func (s *servers) requests() requests.Counts { return s.resp.Requests().Plus(s.calls.Counts()) }

// refusedConnections counts the connections beyond the limits of all ports.
func (s *servers) refusedConnections() uint64 {
	return s.connectionRefusals.Load() + uint64(s.resp.Stats().Rejected)
}

// closeToClients closes the node's own clients and the open ports except gRPC. The other nodes
// need the gRPC port until the controller and the replica groups' server have closed.
func (s *servers) closeToClients(ctx context.Context) error {
	var errs []error
	if s.resp != nil {
		errs = append(errs, s.resp.Close(ctx))
	}
	if s.etcd != nil {
		errs = append(errs, s.etcd.Close(ctx))
	}
	if s.http != nil {
		s.http.stop()
	}
	for _, c := range s.pool.clients {
		errs = append(errs, c.Close())
	}
	return errors.Join(errs...)
}
