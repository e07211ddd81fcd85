package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/requeststats"
	"github.com/flotilla-kv/flotilla/internal/etcd/etcdport"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearlog"
	"github.com/flotilla-kv/flotilla/internal/keys/cursors"
	"github.com/flotilla-kv/flotilla/internal/ops/console"
	"github.com/flotilla-kv/flotilla/internal/ops/top"
	"github.com/flotilla-kv/flotilla/internal/ops/usage"
	"github.com/flotilla-kv/flotilla/internal/redis/resp"
	"github.com/flotilla-kv/flotilla/node/internal/clock"
	"github.com/flotilla-kv/flotilla/node/internal/findings"
	"github.com/flotilla-kv/flotilla/node/internal/guard"
	"github.com/flotilla-kv/flotilla/node/internal/httpport"
	"github.com/flotilla-kv/flotilla/node/internal/metrics"
	"github.com/flotilla-kv/flotilla/node/internal/openfiles"
	"github.com/flotilla-kv/flotilla/node/internal/ownclient"
	"github.com/flotilla-kv/flotilla/node/internal/readiness"
	"github.com/flotilla-kv/flotilla/node/internal/redisbackend"
	"github.com/flotilla-kv/flotilla/node/internal/relay"
	"github.com/flotilla-kv/flotilla/node/internal/security"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// servers are the node's servers: gRPC for nodes and clients, RESP, HTTP and etcd.
type servers struct {
	grpc   *admitrpc.Server
	guard  *guard.Guard
	health *readiness.HealthService
	usage  *usage.Server
	// pool runs the commands of the Redis and etcd ports, and the requests between groups.
	pool ownclient.Pool
	// clears records the clears at all ports.
	clears *clearlog.Recorder
	// served records the orders that end quarantines.
	served *shardctrler.ServedShards
	// cursors holds the cursors of SCAN, for the Redis port and for scripts.
	cursors *cursors.Table
	resp    *resp.Server
	http    *httpport.Server
	// etcd is nil if the etcd port is closed.
	etcd *etcdport.Server

	// finderKnown is true once the finder port is open, or known to stay closed.
	finderKnown atomic.Bool

	calls metrics.GRPCCalls
	// connectionRefusals counts the connections beyond the limits of the gRPC, HTTP and etcd ports.
	connectionRefusals atomic.Uint64
	groupWatch         *metrics.GroupWatch
	// history records the requests at the RESP and gRPC ports.
	history *requeststats.History
}

// startServers begins to serve: gRPC, the client, RESP, HTTP and etcd.
// limits has the number of connections for each port.
func (n *Node) startServers(limits openfiles.ClientLimits) error {
	s := &n.servers
	hasRestarted := n.Initialized()
	spare := semaphore.NewWeighted(int64(limits.Spare))
	grpcLimiter := &openfiles.ConnLimiter{Listener: n.listeners.grpc, PortName: "gRPC", ConnsMax: limits.GRPC, Spare: spare, ServesNodes: true, Logger: n.logger,
		Refusals: &s.connectionRefusals}
	access.LimiterOf(n.users).SetSlots(min(limits.RESP, limits.GRPC+limits.Spare))
	s.guard = n.newGuard()
	s.grpc = n.newGRPCServer(grpcLimiter)
	s.health = readiness.NewHealthService(n.readiness.Serves)
	n.transport.Register(s.grpc)
	flotillav1.RegisterKVServer(s.grpc, n.kv)
	flotillav1.RegisterClusterServer(s.grpc, n.ctrl)
	flotillav1.RegisterFoundingServer(s.grpc, n.ctrl.Founding())
	flotillav1.RegisterUpgradesServer(s.grpc, n.ctrl.Upgrades())
	flotillav1.RegisterSettingsServer(s.grpc, n.ctrl.Settings())
	flotillav1.RegisterHoldsServer(s.grpc, shardctrler.NewHoldsServer(n.ctrl))
	flotillav1.RegisterClearsServer(s.grpc, shardctrler.NewClearsServer(n.ctrl))
	flotillav1.RegisterBackupLocationsServer(s.grpc, shardctrler.NewBackupLocationsServer(n.ctrl))
	flotillav1.RegisterVerifierServer(s.grpc, n.ctrl.Verifier())
	flotillav1.RegisterCopiesServer(s.grpc, shardctrler.NewCopiesServer(n.ctrl))
	flotillav1.RegisterClientsServer(s.grpc, top.NewServer(n.admission))
	flotillav1.RegisterDiagnosticsServer(s.grpc, n.newDiagnostics())
	s.usage = n.newUsage()
	flotillav1.RegisterUsageServer(s.grpc, s.usage)
	flotillav1.RegisterAccessServer(s.grpc, s.guard)
	s.served = shardctrler.NewServedShards(n.ctrl)
	flotillav1.RegisterMigrationServer(s.grpc, shardkv.Migration{Server: n.kv, RecordServed: s.served.Record})
	flotillav1.RegisterClosuresServer(s.grpc, n.closedState)
	flotillav1.RegisterLeadersServer(s.grpc, n.announcer)
	n.kv.RegisterBackup(s.grpc, n.backupSource)
	n.pubsub.Register(s.grpc)
	n.connector.Relay.Register(s.grpc)
	flotillav1.RegisterTunnelsServer(s.grpc, &relay.Tunnels{Relay: n.connector.Relay, WindowBytes: n.clientWindowBytes(), Buffers: n.sockets,
		TakeSocket: grpcLimiter.TakeSocket})
	healthv1.RegisterHealthServer(s.grpc, s.health)
	reflection.Register(s.grpc)

	clusterClock := clock.NewClusterTime(n.clusterClock)
	err := s.pool.Open(ownclient.Options{
		View:      n.view,
		Maps:      servingMaps{n.ctrl.Maps()},
		Host:      n.host.Load,
		Submit:    n.kv.SubmitLocal,
		Admission: n.admission,

		Relay:       n.connector.Relay,
		Credentials: n.security.Credentials,
		DialOptions: n.dialOptions,
		Lateness:    n.transport.Lateness,
		Life:        n.life.ctx,

		Cores:        n.options.Cores,
		SharedBy:     n.options.SharedBy,
		Zone:         n.options.Zone,
		Clock:        n.env.clock,
		ClusterClock: clusterClock.At,
		Logger:       n.logger,
	})
	if err != nil {
		return err
	}
	backend := redisbackend.New(redisbackend.Options{
		Name:      n.options.Name,
		Identity:  n.ctrl.Identity,
		Map:       servingMaps{n.ctrl.Maps()}.Current,
		Host:      n.host.Load,
		Clients:   &s.pool,
		CountKeys: n.ctrl.CountKeyspace,
		Settings:  n.ctrl.Settings(),
	})
	s.resp, err = resp.New(resp.Options{
		Listener:         n.security.RespListener(n.delayUntilUsersFetched(n.listeners.resp), n.options.RespPassword),
		Backend:          backend,
		Users:            n.users,
		Access:           s.guard,
		Password:         n.options.RespPassword,
		PasswordTyped:    n.options.RespPasswordTyped,
		Admission:        n.admission,
		MaxClients:       limits.RESP,
		HandshakeTimeout: security.HandshakeTimeout,
		ClusterClock:     clusterClock,
		PubSub:           n.pubsub,
		Scripts:          n.scripts,
		Cursors:          s.cursors,
		Changes:          backend,
		Names:            backend,
		ClosedState:      n.closedState,
		Clears:           clearlog.HandleOf(s.clears),
		Version:          release(),
		Logger:           n.logger,
	})
	if err != nil {
		return err
	}
	s.history = requeststats.NewHistory(s.requests)
	n.exportMetrics()
	httpLimiter := &openfiles.ConnLimiter{Listener: n.listeners.http, PortName: "HTTP", ConnsMax: limits.HTTP, Logger: n.logger,
		Refusals: &s.connectionRefusals}
	pagePasswords := access.HashNodePasswords(n.options.HTTPPassword, n.options.HTTPPasswordTyped)
	scrapes := n.metrics.Handler(func(r *http.Request) bool { return s.guard.AdmitsToPage(pagePasswords, r) })
	s.http = httpport.Serve(n.security.HTTPListener(httpLimiter), scrapes, n.readiness, httpport.Options{
		Pages:     n.newConsole(limits.HTTP),
		Protect:   func(next http.Handler) http.Handler { return s.guard.ProtectPage(pagePasswords, next) },
		CheckOpen: n.closedState.CheckOpen,
		Pprof:     n.options.Pprof,
	}, n.logger)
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
	if n.security.Files != nil {
		n.life.run(n.watchTLSFiles)
		n.life.running.Go(func() {
			n.security.WatchTrust(ctx, security.Peers{Map: n.view.Map, Alive: n.transport.Alive, DialOptions: n.dialOptions}, n.logger)
		})
	}
	n.life.running.Go(func() { s.guard.SaveClients(ctx, n.options.DataDir, n.logger) })
	n.life.run(n.partners.Run)
	n.life.run(n.announcer.Run)
	n.life.run(s.history.Run)
	n.life.run(s.groupWatch.Run)
	n.life.run(s.health.Follow)
	n.life.run(n.closedState.Follow)
	n.life.run(s.clears.Run)
	n.life.run(s.served.Run)
	n.life.running.Go(func() {
		n.damage.Run(ctx, findings.Recipient{Self: n.view.Self, Clock: n.clusterClock, Record: n.ctrl.RecordFindings})
	})
	n.life.run(n.damage.WatchDifferences)
	return nil
}

// requests counts the requests of clients at the RESP and gRPC ports.
func (s *servers) requests() requeststats.Counts { return s.resp.Requests().Plus(s.calls.Counts()) }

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
		s.http.Stop()
	}
	errs = append(errs, s.pool.Close())
	return errors.Join(errs...)
}

// newConsole returns the web page that shows the cluster. It may use half of the HTTP port's connections, so that
// metrics and health checks have the rest.
func (n *Node) newConsole(connections int) *console.Console {
	return console.New(console.Options{
		Cluster:         n.ctrl,
		Copies:          shardctrler.NewCopiesServer(n.ctrl),
		NewObserver:     func() console.Observer { return n.ctrl.Observe() },
		Map:             n.ctrl.Maps().Current,
		Name:            n.options.Name,
		Version:         release(),
		PagesMax:        connections / 2,
		MayShowKeyNames: n.mayShowKeyNames,
		Usage:           n.usageForPage,
	})
}

// Console writes the web page that a browser shows at the HTTP port.
func (n *Node) Console(w http.ResponseWriter, r *http.Request) { n.servers.http.ServePage(w, r) }
