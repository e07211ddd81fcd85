package node

import (
	"cmp"
	"math"
	"runtime"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/node/internal/clock"
)

const (
	// callsMax limits the calls in progress of each of the node's own clients. Above the
	// limit, commands wait and are eventually refused.
	callsMax = 1 << 18
	// coresPerClient is how many cores share a client. More clients reduce contention,
	// because a client routes all its calls under one mutex. But only calls of the same
	// client share frames (messages with many requests), and each client has its own connection to every other node.
	// Routing takes about a twentieth of a node's CPU time, so twelve busy cores hold the mutex for half of the time.
	coresPerClient = 12
)

// clientPool holds the node's own clients: instances of the Go client library, through which the node runs commands.
// Each Redis connection always uses the same client, which preserves the order of its commands.
type clientPool struct {
	clients []*client.Client
	// handedOut counts the calls of next, which picks the clients in turn.
	handedOut atomic.Uint64
	// moment is the latest timestamp of the groups' hybrid logical clocks that any of the clients has seen.
	moment atomic.Int64
}

// ShareMoment implements routing.Options.ShareMoment. It raises the pool's timestamp to the given one, and returns the
// result. The clients share it for the sake of backups: a backup that has a write of an application must also have
// that application's earlier writes, even if they came over different connections to this node.
func (d *dialer) ShareMoment(moment int64) int64 {
	shared := &d.node.servers.pool.moment
	for {
		if latest := shared.Load(); latest >= moment || shared.CompareAndSwap(latest, moment) {
			return max(latest, moment)
		}
	}
}

// next returns the client for a new connection.
func (p *clientPool) next() *client.Client {
	return p.clients[p.handedOut.Add(1)%uint64(len(p.clients))]
}

// openClients fills the pool. The caller must close its clients, even after an error.
func (n *Node) openClients(clusterTime *clock.ClusterTime) error {
	servers := &n.servers
	cores := cmp.Or(n.options.Cores, runtime.GOMAXPROCS(0)) / max(n.options.SharedBy, 1)
	for range 1 + (cores-1)/coresPerClient {
		c, err := client.New(client.Options{
			Dialer:   &dialer{node: n, remote: remoteDialer{n}},
			Maps:     n.ctrl.Maps(),
			CallsMax: callsMax,
			BytesMax: math.MaxInt, // The ports have already reserved the memory for their requests.
			Logger:   n.logger,

			PreferZone:   n.options.Zone,
			Clock:        n.env.clock,
			ClusterClock: clusterTime.At,
		})
		if err != nil {
			return err
		}
		servers.pool.clients = append(servers.pool.clients, c)
	}
	servers.client = servers.pool.clients[0]
	servers.sharedClient.Store(servers.client)
	return nil
}
