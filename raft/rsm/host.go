package rsm

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// Host is one node: a directory, a port, and the groups that share them.
type Host struct {
	options  Options
	lifetime lifetime

	listener  net.Listener
	stores    stores
	transport *transport.Transport
	raft      *multiraft.Host
	server    *grpc.Server
	// gossip is nil if gossip is disabled.
	gossip       *gossip.Gossip
	peers        peers
	ledger       ledger
	decisionSync decisionSync

	// recordedReplicas holds the replicas that Open found on disk. It is never modified.
	recordedReplicas map[raft.GroupID]raft.ReplicaID
	// groups maps raft.GroupID to *Group.
	groups sync.Map
	// peersChanged wakes the goroutine that runs updateTransport.
	peersChanged chan struct{}
	// tasks is a semaphore that limits the goroutines that serve requests.
	tasks chan struct{}

	// closed is closed when the shutdown is complete.
	closed chan struct{}
	// closeErr is the result of the shutdown.
	closeErr error
}

// Open opens the directory and the port. It does not wait for other nodes. The host runs no group
// until [Host.Group] is called, even after a restart.
func Open(options Options) (*Host, error) {
	options, err := options.withDefaults()
	if err != nil {
		return nil, fmt.Errorf("rsm: %w", err)
	}
	h := &Host{
		options:      options,
		peersChanged: make(chan struct{}, 1),
		tasks:        make(chan struct{}, tasksMax),
		closed:       make(chan struct{}),
	}
	h.lifetime.ctx, h.lifetime.cancel = context.WithCancelCause(context.Background())
	if err := h.open(); err != nil {
		h.lifetime.cancel(ErrClosed)
		return nil, fmt.Errorf("rsm: %w", errors.Join(err, h.closeParts()))
	}
	// A failed host must close at once: while it answers pings, idle groups elect no other leader.
	context.AfterFunc(h.lifetime.ctx, func() {
		h.closeErr = h.closeParts()
		close(h.closed)
	})
	return h, nil
}

func (h *Host) open() error {
	creds := insecure.NewCredentials()
	if h.options.TLS != nil {
		creds = credentials.NewTLS(h.options.TLS)
	}
	if err := h.listen(); err != nil {
		return err
	}
	anchor := datadir.NewAnchor(h.options.Dir, h.lifetime.fail)
	h.options.fs = anchor.FS(h.options.fs)
	if err := h.openRaft(creds); err != nil {
		return err
	}
	anchor.SetOwner(h.stores.randomID)
	if err := h.ledger.open(h.options.fs, h.options.Dir, &h.stores.identity); err != nil {
		return err
	}
	h.decisionSync.startedAt = time.Now()
	if err := h.peers.open(h); err != nil {
		return err
	}
	if err := h.openGossip(); err != nil {
		return err
	}
	h.server = grpc.NewServer(append(transport.ServerOptions(), grpc.Creds(creds))...)
	h.transport.Register(h.server)
	h.server.RegisterService(requestServiceDesc(), h)
	h.server.RegisterService(greetingServiceDesc(), h)
	h.lifetime.spawn(func() {
		if err := h.server.Serve(h.transport.Listener(h.listener)); err != nil {
			h.lifetime.fail(err)
		}
	})
	h.lifetime.spawn(h.enforceDecisions)
	h.lifetime.spawn(h.peers.finishStart)
	h.lifetime.spawn(h.peers.findForgotten)
	h.lifetime.spawn(h.updateTransport)
	h.lifetime.spawn(h.stampProgress)
	h.lifetime.spawn(h.checkFiles)
	h.lifetime.spawn(h.compareReplicas)
	h.lifetime.spawn(h.upkeep)
	h.lifetime.spawn(func() { anchor.Watch(h.lifetime.ctx) })
	return nil
}

// listen opens the port. If the address has port 0, it fills in the chosen port.
func (h *Host) listen() (err error) {
	o := &h.options
	listen := new(net.ListenConfig).Listen
	if o.Network != nil {
		listen = o.Network.Listen
	}
	h.listener, err = listen(h.lifetime.ctx, "tcp", o.Listen)
	if err != nil {
		return err
	}
	if host, port, _ := net.SplitHostPort(o.Addr); port == "0" {
		_, port, err = net.SplitHostPort(h.listener.Addr().String())
		o.Addr = net.JoinHostPort(host, port)
	}
	return err
}

// openRaft opens the stores, the transport and the multiraft host.
func (h *Host) openRaft(creds credentials.TransportCredentials) error {
	o := &h.options
	// The state store may call back before the multiraft host exists.
	var raftHost atomic.Pointer[multiraft.Host]
	err := h.stores.open(*o, h.lifetime.fail, func() {
		if host := raftHost.Load(); host != nil {
			host.Flushed()
		}
	}, func(key raft.ReplicaKey) {
		if host := raftHost.Load(); host != nil {
			host.Damaged(key)
		}
	})
	if err != nil {
		return err
	}
	transportOptions := transport.Options{Logger: o.Logger, Credentials: creds, ReuseChunks: true, OnTwin: h.lifetime.fail, Admit: h.peers.checkAdmitted}
	if o.Network != nil {
		transportOptions.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return o.Network.DialContext(ctx, "tcp", addr)
		}
	}
	h.transport, err = transport.New(transportOptions)
	if err != nil {
		return err
	}
	// No node needs to be pinged until there are groups.
	h.transport.SetPartners(nil)
	h.raft, err = multiraft.Open(multiraft.Options{
		Self: o.Self, Log: h.stores.log, States: h.stores.states, Logger: o.Logger,
		Transport:    guardedTransport{h.transport, &h.peers},
		Peers:        h.transport.CheckpointsOf,
		OnLeader:     h.leaderChanged,
		OnDifference: h.replicasDiffer,
		OnRemoved:    h.replicaRemoved,
		OnPartners:   func() { wakeup.Send(h.peersChanged) },
		OnFatal:      func(err error) { h.lifetime.fail(datadir.MarkIfDiverged(o.fs, o.Dir, err)) },
		Lateness:     h.transport.Lateness,
		Limits:       o.limits,
		Appliers:     o.appliers,
	})
	if err != nil {
		return err
	}
	raftHost.Store(h.raft)
	h.recordedReplicas = make(map[raft.GroupID]raft.ReplicaID)
	for _, record := range h.raft.Recorded() {
		h.recordedReplicas[record.ID.Group] = record.ID.Replica
	}
	return h.transport.Start(transport.Identity{ClusterID: o.Cluster, Self: o.Self, Boot: h.stores.boot}, h.raft)
}

func (h *Host) openGossip() (err error) {
	o := &h.options
	if o.GossipListen == "" {
		return nil
	}
	advertise, _, _ := net.SplitHostPort(o.Addr)
	h.gossip, err = gossip.Start(gossip.Options{
		RandomID: h.stores.randomID, Listen: o.GossipListen, Advertise: advertise, Join: o.Join, Key: o.GossipKey,
		Meta:     gossip.Meta{Boot: h.stores.boot, Node: o.Self, ClusterID: o.Cluster, Addr: o.Addr},
		Logger:   o.Logger,
		Network:  o.Network,
		OnChange: func() { wakeup.Send(h.peersChanged) },
	})
	return err
}

// updateTransport tells the transport which nodes to ping, and which addresses gossip has found, until the host ends.
func (h *Host) updateTransport() {
	for {
		select {
		case <-h.peersChanged:
		case <-h.lifetime.ctx.Done():
			return
		}
		h.transport.SetPartners(h.raft.Partners())
		if h.gossip == nil {
			continue
		}
		for _, m := range h.gossip.Members() {
			if m.ClusterID == h.options.Cluster {
				h.peers.learn(m.Node, m.Addr, m.Boot)
			}
		}
	}
}

// Addr returns the address at which other nodes reach this one.
func (h *Host) Addr() string { return h.options.Addr }

// Done is closed when the host ends: by Close, or by itself, for example because its disk has failed or
// is full. After a failure the program should exit.
func (h *Host) Done() <-chan struct{} { return h.lifetime.ctx.Done() }

// Err returns nil until Done is closed. Then it returns ErrClosed, together with the failure if there
// was one.
func (h *Host) Err() error { return h.lifetime.err() }

// handOverMax limits how long Close waits for other nodes to take over its leaderships.
const handOverMax = 2 * time.Second

// Close hands this node's leaderships to other nodes, ends the calls that wait, and closes the port and
// the directory. The node stays a member of its groups. Close waits for the functions that were passed to Read and for
// running ApplyFuncs, so those must not call Close. Further calls return the same result.
func (h *Host) Close() error {
	if h.lifetime.enter() == nil {
		ctx, cancel := context.WithTimeout(h.lifetime.ctx, handOverMax)
		h.lifetime.leaving.Store(true)
		h.transport.Leave()
		// If the transfer fails, the remaining groups hold an election.
		_ = h.raft.Drain(ctx)
		cancel()
		h.lifetime.leave()
	}
	h.lifetime.cancel(ErrClosed)
	<-h.closed
	return h.closeErr
}

// closeParts closes the open components, starting with those that accept work and ending with the stores.
func (h *Host) closeParts() (err error) {
	if h.server != nil {
		h.server.Stop()
	} else if h.listener != nil {
		err = h.listener.Close()
	}
	if h.transport != nil {
		h.transport.Close()
	}
	h.lifetime.wait()
	if h.gossip != nil {
		err = errors.Join(err, h.gossip.Stop())
	}
	if h.raft != nil {
		h.raft.Close()
	}
	return errors.Join(err, h.stores.close())
}
