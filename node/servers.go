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
	"github.com/flotilla-kv/flotilla/node/internal/guard"
	"github.com/flotilla-kv/flotilla/node/internal/relay"
	"github.com/flotilla-kv/flotilla/resp"
)

// servers are the node's servers: gRPC for nodes and clients, RESP and HTTP.
type servers struct {
	grpc   *admitrpc.Server
	guard  *guard.Guard
	health *healthService
	// pool runs the commands of the Redis port. client is its first client, which also does all other work.
	pool   clientPool
	client *client.Client
	// own is the same as client. It is atomic, because the replica groups' server may read
	// it before it is set.
	own  atomic.Pointer[client.Client]
	resp *resp.Server
	http *httpServer
	// etcd is nil if the etcd port is closed.
	etcd *door.Server

	// finderKnown is true once the finder port is open, or known to stay closed.
	finderKnown atomic.Bool

	calls grpcCalls
	// history records the requests at the RESP and gRPC ports.
	history *requests.History
}

// startServers begins to serve: gRPC, the controller's loops, the client, RESP and HTTP.
// limits has the number of connections for each port.
func (n *Node) startServers(limits clients) error {
	d := &n.servers
	spare := semaphore.NewWeighted(int64(limits.spare))
	callers := &gate{Listener: n.listeners.grpc, portName: "gRPC", max: limits.grpc, spare: spare, nodes: true, logger: n.logger,
		refusals: &n.vitals.connectionRefusals}
	d.guard = n.newGuard()
	d.grpc = n.newGRPCServer(callers)
	d.health = newHealthService(n.serves)
	n.transport.Register(d.grpc)
	flotillav1.RegisterKVServer(d.grpc, n.kv)
	flotillav1.RegisterClusterServer(d.grpc, n.ctrl)
	flotillav1.RegisterFoundingServer(d.grpc, n.ctrl.Founding())
	flotillav1.RegisterUpgradesServer(d.grpc, n.ctrl.Upgrades())
	flotillav1.RegisterSettingsServer(d.grpc, n.ctrl.Settings())
	flotillav1.RegisterVerifierServer(d.grpc, n.ctrl.Verifier())
	flotillav1.RegisterClientsServer(d.grpc, top.NewServer(n.admission))
	flotillav1.RegisterDiagnosticsServer(d.grpc, n.newDiagnostics())
	flotillav1.RegisterAccessServer(d.grpc, d.guard)
	flotillav1.RegisterMigrationServer(d.grpc, n.kv)
	flotillav1.RegisterClosuresServer(d.grpc, n.closures)
	n.kv.RegisterBackup(d.grpc, n.copies)
	n.pubsub.RegisterWith(d.grpc)
	n.reach.Register(d.grpc)
	flotillav1.RegisterTunnelsServer(d.grpc, &relay.Tunnels{Relay: n.reach.Relay, WindowBytes: n.clientWindowBytes(), TakeSocket: callers.takeSocket})
	healthv1.RegisterHealthServer(d.grpc, d.health)
	reflection.Register(d.grpc)

	clusterClock := &clusterTime{clock: n.clusterClock}
	if err := n.openClients(clusterClock); err != nil {
		return err
	}
	var err error
	d.resp, err = resp.New(resp.Options{
		Listener:         n.security.respListener(n.held(n.listeners.resp), n.options.RespPassword),
		Backend:          &backend{node: n},
		Users:            n.users,
		Access:           d.guard,
		Password:         n.options.RespPassword,
		PasswordTyped:    n.options.RespPasswordTyped,
		Admission:        n.admission,
		MaxClients:       limits.resp,
		HandshakeTimeout: handshakeTimeout,
		ClusterClock:     clusterClock,
		PubSub:           n.pubsub,
		Scripts:          n.scripts,
		Changes:          &backend{node: n},
		Names:            &backend{node: n},
		Closure:          n.closures,
		Version:          release(),
		Logger:           n.logger,
	})
	if err != nil {
		return err
	}
	d.history = requests.NewHistory(func() requests.Counts { return d.resp.Requests().Plus(d.calls.counts()) })
	browsers := &gate{Listener: n.listeners.http, portName: "HTTP", max: limits.http, logger: n.logger,
		refusals: &n.vitals.connectionRefusals}
	d.http = serveHTTP(n.security.httpListener(browsers), n.metrics.registry, n,
		httpOptions{pages: n.newPages(limits.http), protect: n.protectPage, checkOpen: n.closures.checkOpen, pprof: n.options.Pprof}, n.logger)
	if err := n.serveEtcd(limits.etcd, spare); err != nil {
		return err
	}

	if err := n.listeners.admit(); err != nil {
		return fmt.Errorf("the gRPC port failed: %w", err)
	}
	ctx := n.life.ctx
	n.life.running.Go(func() {
		if err := d.grpc.Serve(n.transport.Listener(callers)); err != nil && ctx.Err() == nil {
			n.fail(fmt.Errorf("the gRPC port failed: %w", err))
		}
	})
	n.life.running.Go(func() {
		if err := d.resp.Serve(); err != nil && ctx.Err() == nil {
			n.fail(fmt.Errorf("the RESP port failed: %w", err))
		}
	})
	n.life.running.Go(func() { n.serveFinder(ctx) })
	if n.security.files != nil {
		n.life.running.Go(func() { n.security.files.Watch(ctx) })
		n.life.running.Go(func() { n.watchTrust(ctx) })
	}
	n.life.running.Go(func() { n.saveClients(ctx) })
	n.life.running.Go(func() { n.assigned.follow(ctx) })
	n.life.running.Go(func() { n.followPartners(ctx) })
	n.life.running.Go(func() { d.history.Follow(ctx) })
	n.life.running.Go(func() { newGroupWatch(n).follow(ctx) })
	n.life.running.Go(func() { d.health.follow(ctx) })
	n.life.running.Go(func() { n.closures.follow(ctx) })
	n.life.running.Go(func() { n.damage.findings.run(ctx, n.deliverFindings) })
	n.life.running.Go(func() { n.damage.differences.watch(ctx) })
	n.ctrl.Start()
	return nil
}

// closeToClients closes the ports that are open, except gRPC: the other nodes need it until
// the controller and the replica groups' server have closed.
func (d *servers) closeToClients(ctx context.Context) error {
	var errs []error
	if d.resp != nil {
		errs = append(errs, d.resp.Close(ctx))
	}
	if d.etcd != nil {
		errs = append(errs, d.etcd.Close(ctx))
	}
	if d.http != nil {
		d.http.stop()
	}
	for _, c := range d.pool.clients {
		errs = append(errs, c.Close())
	}
	return errors.Join(errs...)
}
