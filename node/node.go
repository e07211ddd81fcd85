package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/datadir"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/base/sockets"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/ops/bundle"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
	"github.com/flotilla-kv/flotilla/node/internal/clock"
	"github.com/flotilla-kv/flotilla/node/internal/clusterview"
	"github.com/flotilla-kv/flotilla/node/internal/findings"
	"github.com/flotilla-kv/flotilla/node/internal/metrics"
	"github.com/flotilla-kv/flotilla/node/internal/openfiles"
	"github.com/flotilla-kv/flotilla/node/internal/relay"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// Node is one running node. Its parts open in the order of the fields, and close roughly
// in the opposite order; see open and closeAll.
type Node struct {
	options    Options
	logger     *slog.Logger
	recentLog  *bundle.Log
	metrics    *metrics.Metrics
	restart    restartCheck
	env        environment
	clock      *clock.Wall
	clockWatch *clock.Watch
	life       lifecycle

	memory    *memoryLimit
	sockets   *sockets.Pool
	admission *admit.Gate
	listeners *listeners
	security  security
	users     *access.Users
	stores    stores
	levels    *protocol.Levels
	identity  identity
	failures  *failures
	damage    *findings.Reporter
	transport *transport.Transport
	view      *clusterview.View
	gossip    neighbours
	connector connector
	// conns holds the connections for calls between controllers.
	conns  *conns
	kv     *shardkv.Server
	ctrl   *shardctrler.Controller
	pubsub *pubsub.Hub
	// scripts caches the scripts of Redis clients.
	scripts     *script.Cache
	keys        keyCount
	host        replicaHost
	assignments assignments
	// partnersWake signals that followPartners may have work.
	partnersWake chan struct{}
	replays      replays
	archives     archives
	closures     *closures
	servers      servers
}

// Start opens the node's ports and stores and begins to serve what it can. It
// returns before the node is ready; see WaitReady. If it fails, it closes what it
// has opened.
func Start(options Options) (*Node, error) {
	if err := options.Validate(); err != nil {
		return nil, err
	}
	recentLog := new(bundle.Log)
	options.Logger = recentLog.Tee(cmp.Or(options.Logger, slog.New(slog.DiscardHandler)))
	options = withValidText(options)
	if err := datadir.OfNode().Check(vfs.Default, options.DataDir); err != nil {
		return nil, err
	}
	if err := finishDeletion(options.DataDir); err != nil {
		return nil, err
	}
	n := &Node{options: options, logger: options.Logger, recentLog: recentLog, users: access.NewUsers(), replays: newReplays()}
	n.assignments = newAssignments(n)
	n.partnersWake = make(chan struct{}, 1)
	n.closures = newClosures(n)
	n.users.Hold()
	n.life.makeContext()
	n.openAdmission()
	if err := n.open(); err != nil {
		closeErr := n.closeAll(context.Background())
		if n.stores.states != nil && statestore.IsDamage(err) {
			return nil, n.explainStoreError(err) // Closing would only report the same corruption again.
		}
		return nil, errors.Join(err, closeErr)
	}
	n.life.running.Go(func() { n.clockWatch.Run(n.life.ctx) })
	n.life.running.Go(func() {
		n.memory.follow(n.life.ctx, n.admission, func() error { return n.identity.announce(n.gossip.Gossip, n.meta) })
	})
	n.startProbation()
	n.logger.Info("node started", "version", release(), "data_dir", options.DataDir, "memory", bytesize.Text(n.admission.Budget().Bytes), "open_files_max", n.options.OpenFiles)
	return n, nil
}

// open opens the node's parts. If it fails, closeAll closes those that are open.
func (n *Node) open() error {
	var err error
	n.env, err = newEnvironment()
	if err != nil {
		return err
	}
	n.env = n.env.withOptions(n.options)
	n.clock = clock.NewWall(n.env.clock)
	if n.options.OpenFiles == 0 {
		n.options.OpenFiles = OpenFilesLimit()
		if n.options.OpenFiles < openfiles.Min {
			return fmt.Errorf("the process may open only %d files, but needs at least %d: raise the limit with ulimit -n", n.options.OpenFiles, openfiles.Min)
		}
	}
	files := openfiles.Divide(n.options.OpenFiles)
	if n.options.EtcdListen != "" {
		files.ClientLimits = files.ShareWithEtcd()
	}
	n.listeners, err = listen(n.options, n.sockets)
	if err != nil {
		return err
	}
	n.metrics = metrics.New()
	if err := n.openSecurity(); err != nil {
		return err
	}
	if err := n.openStores(files.Stores); err != nil {
		return err
	}
	n.identity.log = n.stores.log
	identity, err := n.claimDataDir()
	if err != nil {
		return err
	}
	n.openArchives(identity)
	if lastMap, err := shardctrler.DecodeMap(identity.LastNodes); err == nil {
		if err := n.levels.Prepare(lastMap.Level); err != nil {
			return err
		}
	}
	n.failures = openFailures(n.options.DataDir, n.stores.log.Cut(), n.logger)
	n.openFileCheck()
	n.transport, err = transport.New(transport.Options{
		Logger:      n.logger,
		Credentials: n.security.credentials(),
		Clock:       n.env.clock,
		Wall:        n.clock.Now,
		Dial:        n.env.dial,
		Levels:      n.levels,
		Limits:      transport.Limits{AllQueuesBytes: sendQueuesBytes(n.admission.Budget())},
		ReuseChunks: true,
		OnTwin:      func(err error) { n.fail(fmt.Errorf("data dir %s: %w", n.options.DataDir, err)) },
	})
	if err != nil {
		return err
	}
	n.transport.SetPartners(nil) // followPartners sets them later.
	n.view = &clusterview.View{  // The controller opens later, so the functions must read n.ctrl when they are called.
		Identity: func() (shardctrler.Identity, bool) { return n.ctrl.Identity() },
		Map:      func() *shardmap.Map { return n.ctrl.Maps().Current() },
		Pings:    n.transport,
	}
	n.clockWatch = clock.NewWatch(n.clock, n.view.Self, n.transport, n.logger)
	if err := n.openGossip(identity); err != nil {
		return err
	}
	n.openConnector(files)
	n.conns = newConns(n.security.credentials(), n.env.dialOptions(), func() *relay.Route { return n.connector.NewRoute(false /* ownerResends */) })
	n.scripts = script.NewCache(n.admission.Share(script.CacheMemoryDivisor))
	n.admission.FollowShare(script.CacheMemoryDivisor, n.scripts.Resize)
	n.kv = shardkv.NewServer(n.kvOptions())
	n.ctrl = shardctrler.New(n.controllerOptions(identity))
	n.gossip.ctrl.Store(n.ctrl)
	n.pubsub = n.newHub()
	if identity.Node != 0 {
		id := shardctrler.Identity{ClusterID: identity.ClusterID, Node: identity.Node}
		host, err := n.openHost(id)
		if err != nil {
			return err
		}
		n.ctrl.Attach(id, host)
		if err := recoverConfig(n.host.Load(), identity); err != nil {
			return err
		}
	}
	return n.startServers(files.ClientLimits)
}

// fail reports the first fatal error; see Failed.
func (n *Node) fail(err error) {
	n.life.failOnce.Do(func() {
		n.life.stopping.Store(true)
		n.life.crashed.Store(true)
		if errors.Is(err, syscall.EIO) || statestore.IsDamage(err) { // A replica may notice it before its store does.
			n.markDiskError()
		}
		err = n.explainStoreError(err)
		n.logger.Error("node must stop because of a fatal error", "error", err)
		n.life.failed <- err
	})
}

// Failed delivers the error that ends the node, if there is one: a disk has failed, or a replica has encountered a log
// entry that it can neither apply nor skip. The caller then has to stop the process.
func (n *Node) Failed() <-chan error { return n.life.failed }

// Addresses returns the addresses at which others reach the node.
func (n *Node) Addresses() Addresses { return n.listeners.addresses }

// AnnounceStop makes the health checks fail, while the node continues to serve. Load balancers then
// send new connections elsewhere.
func (n *Node) AnnounceStop() { n.beginStop() }

// HandOver transfers the leaderships of this node's replicas to other nodes that are up,
// until ctx ends or handOverTimeout has passed. Stopping the node afterwards makes no request
// fail.
func (n *Node) HandOver(ctx context.Context) {
	host := n.host.Load()
	if host == nil {
		return
	}
	n.beginStop()
	n.logger.Info("node stopping, transferring its leaderships to other nodes")
	n.ctrl.BeginStop()
	n.transport.Leave()
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	if err := host.Drain(ctx); err != nil {
		n.logger.Warn("could not transfer all leaderships before stopping", "error", err)
	}
}

// handOverTimeout bounds HandOver: if no other node is up, none can take over, and waiting
// longer is useless.
const handOverTimeout = 5 * time.Second

// Stop ends the node: it answers the requests in progress, flushes and closes. Further
// calls wait for the first one, and return the same result.
func (n *Node) Stop(ctx context.Context) error {
	n.beginStop()
	n.life.closeOnce.Do(func() {
		go func() {
			defer close(n.life.closeDone)
			n.life.closeErr = n.closeAll(ctx)
		}()
	})
	select {
	case <-n.life.closeDone:
		return n.life.closeErr
	case <-ctx.Done():
		return fmt.Errorf("the node did not stop in time: %w", ctx.Err())
	}
}

// closeAll closes the parts that are open: first those that accept requests, then those
// that process them, and the stores last.
func (n *Node) closeAll(ctx context.Context) error {
	n.life.cancel()
	n.admission.Close()
	if n.failures != nil && !n.life.crashed.Load() {
		n.failures.recordOrderlyStop()
	}
	errs := []error{n.servers.closeToClients(ctx)}
	if n.gossip.Gossip != nil {
		errs = append(errs, n.gossip.Stop())
	}
	if n.ctrl != nil {
		n.ctrl.Close()
	}
	if n.kv != nil {
		n.kv.Close()
	}
	if n.pubsub != nil {
		n.pubsub.Close()
	}
	if n.servers.grpc != nil {
		n.servers.grpc.Stop()
	}
	if n.transport != nil {
		n.transport.Close()
	}
	n.restart.close()
	n.life.running.Wait()
	if n.conns != nil {
		n.conns.close()
	}
	n.connector.close()
	if host := n.host.Load(); host != nil {
		host.Close()
	}
	errs = append(errs, n.stores.close())
	if n.listeners != nil {
		errs = append(errs, n.listeners.close())
	}
	return errors.Join(errs...)
}
