package ownclient

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math"
	"runtime"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/internal/routing/nodeapi"
	"github.com/flotilla-kv/flotilla/node/internal/clusterview"
	"github.com/flotilla-kv/flotilla/node/internal/relay"
	"github.com/flotilla-kv/flotilla/node/internal/shortcut"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

const (
	// callsMax limits the calls in progress of each of the node's own clients. Above the
	// limit, commands wait and are eventually refused.
	callsMax = 1 << 18
	// CoresPerClient is how many cores share a client. More clients reduce contention,
	// because a client routes all its calls under one mutex. But only calls of the same
	// client share frames (messages with many requests), and each client has its own connection to every other node.
	// Routing takes about a twentieth of a node's CPU time, so twelve busy cores hold the mutex for half of the time.
	CoresPerClient = 12
)

// Options connects the clients with the rest of the node.
type Options struct {
	View *clusterview.View
	Maps client.MapSource
	// Host returns nil before the node has an identity.
	Host func() *multiraft.Host
	// Submit passes requests to the node's own groups.
	Submit    func(requests []*flotillav1.Request, done func(*flotillav1.Response))
	Admission *admit.Gate

	Relay       *relay.Relay
	Credentials func() credentials.TransportCredentials
	// DialOptions returns the options for gRPC connections to other nodes.
	DialOptions func() []grpc.DialOption
	// Lateness returns how much longer than usual responses may take.
	Lateness func() time.Duration
	// Life is canceled when the node stops.
	Life context.Context

	// Cores, SharedBy and Zone are as in node.Options.
	Cores, SharedBy int
	Zone            string
	// Clock and ClusterClock are as in client.Options.
	Clock        func() time.Time
	ClusterClock func(now time.Time) int64
	Logger       *slog.Logger
}

// Pool holds the node's own clients: instances of the Go client library, through which the node runs commands.
// Each Redis connection always uses the same client, which preserves the order of its commands.
type Pool struct {
	options Options
	clients []*client.Client
	// first is the first client. It is atomic, because the replica groups' server may read
	// it before it is set.
	first atomic.Pointer[client.Client]
	// self caches this node's ID. It is 0 until the ID is known.
	self atomic.Uint64
	// handedOut counts the calls of Next, which picks the clients in turn.
	handedOut atomic.Uint64
	// moment is the latest timestamp of the groups' hybrid logical clocks that any of the clients has seen.
	moment atomic.Int64
}

// Next returns the client for a new connection.
func (p *Pool) Next() *client.Client {
	return p.clients[p.handedOut.Add(1)%uint64(len(p.clients))]
}

// Open fills the pool. The caller must close it, even after an error.
func (p *Pool) Open(o Options) error {
	p.options = o
	cores := cmp.Or(o.Cores, runtime.GOMAXPROCS(0)) / max(o.SharedBy, 1)
	remote := remoteDialer{&p.options}
	options := client.Options{
		Dialer:   dialer{remote},
		Maps:     o.Maps,
		CallsMax: callsMax,
		BytesMax: math.MaxInt, // The ports have already reserved the memory for their requests.
		Logger:   o.Logger,

		PreferZone:   o.Zone,
		Clock:        o.Clock,
		ClusterClock: o.ClusterClock,
	}
	nodeapi.SetOptions(&options, nodeapi.Options{
		Self: p.Self, OwnerGone: p.isOwnerGone, ShareMoment: p.ShareMoment, WatchOptions: remote.watchOptions,
	})
	for range 1 + (cores-1)/CoresPerClient {
		c, err := client.New(options)
		if err != nil {
			return err
		}
		p.clients = append(p.clients, c)
	}
	p.first.Store(p.clients[0])
	return nil
}

// Self returns the ID of this node, so that the clients may read from its replicas. It returns 0 while a part of the host
// is stuck, because the replicas then get nothing from their leaders.
func (p *Pool) Self() raft.NodeID {
	if host := p.options.Host(); host != nil && host.Stuck() != "" {
		return 0
	}
	if self := p.self.Load(); self != 0 {
		return raft.NodeID(self)
	}
	id, _ := p.options.View.Identity()
	p.self.Store(uint64(id.Node))
	return id.Node
}

// isOwnerGone reports whether the connection of an outside client has closed. owner is the connection's admit.Tag.
// The node's own client then drops the slow reads that it runs for that connection.
func (p *Pool) isOwnerGone(owner uint64) bool {
	return p.options.Admission.ByTag(admit.Tag(owner)).Gone()
}

// First returns the client that does all work apart from the commands of Redis connections, or nil before the pool is open.
func (p *Pool) First() *client.Client { return p.first.Load() }

// NewShortcut returns the way on which reads reach the node's own replicas without a client.
func (p *Pool) NewShortcut() *shortcut.Replicas {
	return shortcut.New(shortcut.Node{ID: p.Self, Map: p.options.Maps.Current, Submit: p.options.Submit, ShareMoment: p.ShareMoment})
}

// ShareMoment raises the timestamp that the clients send with their requests, and returns the result. The clients share it
// for the sake of backups: a backup that has a write of an application must also have that application's earlier writes,
// even if they came over different connections to this node.
func (p *Pool) ShareMoment(moment int64) int64 {
	for {
		if latest := p.moment.Load(); latest >= moment || p.moment.CompareAndSwap(latest, moment) {
			return max(latest, moment)
		}
	}
}

// Send sends a request from one replica group to another, through the node's client.
func (p *Pool) Send(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	if c := p.first.Load(); c != nil {
		c.Submit(q, done)
		return
	}
	done(nil, errStarting)
}

// ReadTogether is nodeapi.Lane.ReadTogether for the requests of Send.
func (p *Pool) ReadTogether(timeout time.Duration, scope snapshot.Scope, read func(*snapshot.Snapshot) error) error {
	c := p.first.Load()
	if c == nil {
		return errStarting
	}
	lane := nodeapi.NewLane(c)
	lane.SetSerial()
	return lane.ReadTogether(timeout, scope, read)
}

// Forward carries out the request of a gRPC client that names no group; see nodeapi.Forward.
func (p *Pool) Forward(ctx context.Context, q *flotillav1.Request) *flotillav1.Response {
	if p.first.Load() == nil {
		return &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: errStarting.Error()}
	}
	r := nodeapi.Forward(ctx, p.Next(), q)
	r.Moment = max(r.Moment, p.moment.Load()) // A page of several shards has no moment of its own.
	return r
}

var errStarting = errors.New("the node is starting")

// Close closes the clients.
func (p *Pool) Close() error {
	var errs []error
	for _, c := range p.clients {
		errs = append(errs, c.Close())
	}
	return errors.Join(errs...)
}
