package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/version"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/flow/sockets"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/cursors"
	"github.com/flotilla-kv/flotilla/internal/ops/debugbundle"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/node/internal/announcer"
	"github.com/flotilla-kv/flotilla/node/internal/archives"
	"github.com/flotilla-kv/flotilla/node/internal/assignments"
	"github.com/flotilla-kv/flotilla/node/internal/clock"
	"github.com/flotilla-kv/flotilla/node/internal/closedstate"
	"github.com/flotilla-kv/flotilla/node/internal/clusterview"
	"github.com/flotilla-kv/flotilla/node/internal/connpool"
	"github.com/flotilla-kv/flotilla/node/internal/diskspace"
	"github.com/flotilla-kv/flotilla/node/internal/findings"
	"github.com/flotilla-kv/flotilla/node/internal/memory"
	"github.com/flotilla-kv/flotilla/node/internal/metrics"
	"github.com/flotilla-kv/flotilla/node/internal/neighbours"
	"github.com/flotilla-kv/flotilla/node/internal/openfiles"
	"github.com/flotilla-kv/flotilla/node/internal/partners"
	"github.com/flotilla-kv/flotilla/node/internal/probation"
	"github.com/flotilla-kv/flotilla/node/internal/readiness"
	"github.com/flotilla-kv/flotilla/node/internal/recovery"
	"github.com/flotilla-kv/flotilla/node/internal/rejoin"
	"github.com/flotilla-kv/flotilla/node/internal/restartcheck"
	"github.com/flotilla-kv/flotilla/node/internal/security"
	"github.com/flotilla-kv/flotilla/node/internal/traffic"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// Node is one running node. Its parts open in the order of the fields, and close roughly
// in the opposite order; see open and closeAll.
type Node struct {
	options   Options
	logger    *slog.Logger
	recentLog *debugbundle.Log
	restart   restartcheck.Checker
	env       environment
	clock     *clock.Wall
	life      lifecycle

	memory     *memory.Limit
	peerMemory memory.Peers
	sockets    *sockets.Pool
	admission  *admit.Gate
	pacer      *pace.Pacer
	listeners  *listeners
	traffic    *traffic.Peers
	metrics    *metrics.Metrics
	security   security.TLS
	users      *access.Users
	newerUsers recovery.NewerUsers

	stores    stores
	damage    *findings.Reporter
	levels    *protocol.Levels
	identity  identity
	archives  *archives.Tracker
	failures  *probation.Failures
	probation *probation.Monitor

	transport  *transport.Transport
	links      links
	view       *clusterview.View
	clockWatch *clock.Watch
	groupSpace *diskspace.Groups
	gossip     neighbours.Neighbours
	connector  *connpool.Connector

	// scripts caches the scripts of Redis clients.
	scripts     *script.Cache
	kv          *shardkv.Server
	ctrl        *shardctrler.Controller
	assignments *assignments.Follower
	partners    *partners.Follower
	readiness   *readiness.Tracker
	closedState *closedstate.Tracker
	pubsub      *pubsub.Hub
	announcer   *announcer.Server

	host    replicaHost
	servers servers
}

// Start opens the node's ports and stores and begins to serve what it can. It
// returns before the node is ready; see WaitReady. If it fails, it closes what it
// has opened.
func Start(options Options) (*Node, error) {
	if err := options.Validate(); err != nil {
		return nil, err
	}
	recentLog := new(debugbundle.Log)
	options.Logger = recentLog.Tee(cmp.Or(options.Logger, slog.New(slog.DiscardHandler)))
	options, err := withValidText(options)
	if err != nil {
		return nil, err
	}
	if err := options.CheckExposure(context.Background()); err != nil { // Package hosts sets a timeout for each lookup.
		return nil, err
	}
	if err := datadir.OfNode().Check(vfs.Default, options.DataDir); err != nil {
		return nil, err
	}
	if err := rejoin.FinishDeletion(options.DataDir); err != nil {
		return nil, err
	}
	if err := datadir.CheckNotDiverged(vfs.Default, options.DataDir); err != nil {
		return nil, err
	}
	n := &Node{options: options, logger: options.Logger, recentLog: recentLog, users: access.NewUsers(), pacer: pace.New()}
	n.users.Hold()
	n.newerUsers = recovery.FindNewerUsers(options.DataDir)
	n.life.makeContext()
	n.openAdmission()
	if err := n.open(); err != nil {
		closeErr := n.closeAll(context.Background())
		if n.stores.states != nil && statestore.IsDamage(err) {
			return nil, explainStoreError(err, n.options.DataDir) // Closing would only report the same corruption again.
		}
		return nil, errors.Join(err, closeErr)
	}
	n.life.run(n.clockWatch.Run)
	n.life.run(n.pacer.Run)
	n.life.run(n.stores.anchor.Watch)
	n.life.running.Go(func() {
		n.memory.Follow(n.life.ctx, n.admission, func() error { return n.identity.announce(n.gossip.Gossip, n.meta) })
	})
	n.life.run(n.probation.CountFaults)
	n.life.run(n.probation.CheckAfterDiskError)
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
	compression := cmp.Or(strings.TrimSpace(os.Getenv(traffic.CompressionVariable)), "on")
	n.traffic, err = traffic.New(traffic.Options{Addr: n.listeners.addresses.GRPC, Zone: n.options.Zone, Compression: compression})
	if err != nil {
		return err
	}
	if n.options.Zone != "" {
		n.logger.Info("compression of messages to other zones", traffic.CompressionVariable, compression)
	}
	if !n.options.isInVirtualTime() {
		n.pacer.Machine = n.machine
	}
	n.metrics = metrics.New()
	if n.options.TLS.Given() {
		certificates, err := n.listeners.loadTLS(n.options)
		if err != nil {
			return err
		}
		n.security = security.New(certificates, n.options.RespPassword, n.logger)
	}
	if err := n.openStores(files.Stores); err != nil {
		return err
	}
	n.identity.log = n.stores.log
	identity, err := n.identity.claimDataDir(disk.Private(n.env.disk()), n.options)
	if err != nil {
		return err
	}
	n.stores.anchor.SetOwner(identity.RandomID)
	n.archives = archives.New(identity.Archives, n.identity.saveArchives)
	if lastMap, err := shardctrler.DecodeMap(identity.LastNodes); err == nil {
		if err := n.levels.Prepare(lastMap.Level); err != nil {
			return err
		}
	}
	n.failures = probation.OpenFailures(n.options.DataDir, n.stores.log.Cut(), n.logger)
	n.openFileCheck()
	n.probation = &probation.Monitor{Failures: n.failures, Files: n.stores.checker, Damaged: n.damage.Found(), HasLostVotes: n.stores.log.Lost, Logger: n.logger}
	if err := n.openNetwork(identity, files); err != nil {
		return err
	}
	n.openServices(identity)
	return n.startReplicas(identity, func() error { return n.startServers(files.ClientLimits) })
}

// machine returns the processors that the node shares with its neighbors.
func (n *Node) machine() pace.Machine {
	cores, millicores := n.options.Cores, n.options.Millicores
	if n.options.CPU != nil {
		cores, millicores = n.options.CPU()
	}
	if cores == 0 {
		cores = runtime.GOMAXPROCS(0)
	}
	millicores = min(1000*cores, cmp.Or(millicores, 1000*cores))
	return pace.Machine{Cores: float64(millicores) / 1000, Nodes: max(n.options.SharedBy, n.traffic.NodesOnMachine())}
}

// openNetwork opens the parts that reach other nodes, and those that need only their pings.
func (n *Node) openNetwork(identity logstore.Identity, files openfiles.Shares) (err error) {
	// The host limits the snapshots that it sends. The transport must also admit those that the host keeps open while
	// they are held. The planner gives a node two new replicas at a time, whose snapshots may pause for hours. A third
	// place is left for the snapshot of a voter.
	limits := transport.Limits{
		SnapshotBytesPerSecond: -1, // Only the setting copy-rate and the pace limit them.
		AllQueuesBytes:         memory.SendQueuesBytes(n.admission.Budget()),
		SnapshotSendsMax:       2 * pace.ParkedSnapshotsMax,
		SnapshotReceivesMax:    3,
	}
	n.transport, err = transport.New(transport.Options{
		Logger:      n.logger,
		Credentials: n.security.Credentials(),
		DialOptions: n.traffic.DialOptions(),
		Clock:       n.env.clock,
		Wall:        n.clock.Now,
		Dial:        n.env.dial,
		Levels:      n.levels,
		Limits:      limits,
		ReuseChunks: true,
		Pacer:       n.pacer,
		OnRoundTrip: n.links.recordRoundTrip,
		OnTwin:      func(err error) { n.fail(fmt.Errorf("data dir %s: %w", n.options.DataDir, err)) },

		IsSnapshotHeld: func(key raft.ReplicaKey) bool { return n.view.IsReplicaHeld(key) },
	})
	if err != nil {
		return err
	}
	n.transport.SetPartners(nil) // n.partners sets them later.
	// The controller opens later, so the functions must read n.ctrl when they are called.
	n.view = &clusterview.View{
		Identity: func() (shardctrler.Identity, bool) { return n.ctrl.Identity() },
		Map:      func() *shardmap.Map { return n.ctrl.Maps().Current() },
		Pings:    n.transport,
	}
	n.clockWatch = clock.NewWatch(n.clock, n.view.Self, n.transport, n.logger)
	n.groupSpace = diskspace.NewGroups(diskspace.Options{
		Disk:          n.stores.diskSpace,
		View:          n.view,
		Peers:         n.transport.ForNode,
		Clock:         n.env.clock,
		ArchiveLogMax: func(free, total uint64) int64 { return archives.LogLimit(free, total, files.Archives) },
		Logger:        n.logger,
	})
	if err := n.openGossip(identity); err != nil {
		return err
	}
	n.connector = connpool.NewConnector(connpool.Options{
		View:        n.view,
		Pings:       n.transport,
		Credentials: n.security.Credentials(),
		DialOptions: n.dialOptions,
		Dial:        n.env.connect,
		RelayedMax:  files.Relayed,
		Logger:      n.logger,
	})
	return nil
}

// openServices opens the server of the replica groups, the controller, and the parts that need them.
func (n *Node) openServices(identity logstore.Identity) {
	n.scripts = script.NewCache(n.admission.Share(script.CacheMemoryDivisor))
	n.admission.FollowShare(script.CacheMemoryDivisor, n.scripts.Resize)
	n.servers.clears = n.newClearRecorder()
	n.servers.cursors = cursors.New(n.admission)
	n.kv = shardkv.NewServer(n.kvOptions())
	n.ctrl = shardctrler.New(n.controllerOptions(identity))
	n.assignments = n.newAssignments()
	n.announcer = announcer.New(announcer.Options{
		Identity: n.view.IDs, Maps: n.ctrl.Maps(), Leader: n.host.leader, HasQuorum: n.view.HasQuorum, Dial: n.connector.Calls.Get,
	})
	n.gossip.Attach(neighbours.Parts{Controller: n.ctrl, Conns: n.connector.Calls, OnChange: n.assignments.Wake})
	n.partners = partners.New(partners.Options{Self: n.view.Self, Maps: n.ctrl.Maps(), Host: n.host.Load, Pinger: n.transport.ForNode})
	n.readiness = n.newReadiness()
	n.closedState = closedstate.New(closedstate.Options{
		View:     n.view,
		Groups:   n.kv,
		Dial:     n.connector.Calls.Get,
		Archives: n.archives.Describe,
		Allows:   func(ctx context.Context, method string) bool { return n.servers.guard.Allows(ctx, method) },
	})
	n.pubsub = pubsub.New(pubsub.Options{
		Admission:     n.admission,
		Identity:      n.view.IDs,
		Map:           n.ctrl.Maps().Current,
		Dial:          n.connector.Calls.Get,
		RefusalReason: n.closedState.Refusal,
	})
	n.servers.cursors.Connect(n.pubsub)
}

// fail reports the first fatal error; see Failed.
func (n *Node) fail(err error) {
	n.life.failOnce.Do(func() {
		n.life.stopping.Store(true)
		n.life.crashed.Store(true)
		n.life.stopCause.Store(int32(stopCauseOf(err)))
		if errors.Is(err, syscall.EIO) || statestore.IsDamage(err) { // A replica may notice it before its store does.
			probation.MarkDiskError(n.options.DataDir, n.logger)
		}
		err = explainStoreError(err, n.options.DataDir)
		n.logger.Error("node must stop because of a fatal error", "error", err)
		n.life.failed <- err
	})
}

// Failed delivers the error that ends the node, if there is one: a disk has failed, or a replica has encountered a log
// entry that it can neither apply nor skip, or has another history than its leader. The caller then has to stop the process.
func (n *Node) Failed() <-chan error { return n.life.failed }

// Addresses returns the addresses at which others reach the node.
func (n *Node) Addresses() Addresses { return n.listeners.addresses }

// AnnounceStop makes the health checks fail, while the node continues to serve. Load balancers then
// send new connections elsewhere.
func (n *Node) AnnounceStop() { n.beginStop() }

// HandOver transfers the leaderships of this node's replicas to other nodes that are up,
// and waits for the messages of its last commits. Stopping the node afterwards makes no request
// fail, and loses no such message. That does not hold if ctx ends or five seconds pass first.
// HandOver then logs a warning and returns.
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
	for {
		if err := host.Drain(ctx); err != nil {
			n.logger.Warn("could not transfer all leaderships before stopping", "error", err)
			return
		}
		if err := n.kv.AwaitMessages(ctx); err != nil {
			n.logger.Warn("could not finish all requests that may publish messages before stopping", "error", err)
			return
		}
		// If a successor has lost its election meanwhile, this node may lead again.
		if remaining, err := host.DrainOnce(); remaining == 0 || err != nil {
			return
		}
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
	if cause := n.life.stopCause.Load(); cause != 0 && n.gossip.Gossip != nil {
		n.gossip.AnnounceFailure(gossip.Cause(cause)) // This comes first, because a failed node gets little time to stop.
	}
	n.life.cancel()
	n.admission.Close()
	if n.failures != nil && !n.life.crashed.Load() {
		n.failures.RecordOrderlyStop()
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
	n.restart.Close()
	n.life.running.Wait()
	if n.connector != nil {
		n.connector.Close()
	}
	if host := n.host.Load(); host != nil {
		host.Close()
	}
	errs = append(errs, n.stores.close())
	if n.listeners != nil {
		errs = append(errs, n.listeners.close())
	}
	return errors.Join(errs...)
}

// release returns the name of this build, as shown to other nodes, to clients and in the
// log.
func release() string { return version.Current().String() }

// openAdmission decides how much memory the node has, and opens the gate that keeps clients within it.
func (n *Node) openAdmission() {
	n.memory = memory.NewLimit(memory.Options{
		Configured:  n.options.Memory,
		Machine:     n.options.machine,
		IsSimulated: n.options.isSimulated(),
		Logger:      n.logger,
	})
	budget := n.memory.FirstBudget(n.options.SharedBy)
	n.sockets = sockets.NewPool(budget.Sockets())
	n.admission = admit.New(admit.Options{
		Budget:       budget,
		Node:         n.options.Name,
		SocketExcess: n.sockets.Excess,
		Cores:        n.options.Cores,
		SmallestPeer: n.peerMemory.Smallest,
		Logger:       n.logger,
	})
	n.admission.FollowBudget(func(b admit.Budget) { n.sockets.SetLimit(b.Sockets()) })
}

// beginStop makes the node permanently report that it is not ready.
func (n *Node) beginStop() {
	n.life.stopping.Store(true)
	n.servers.health.Shutdown()
}
