package node

import (
	"context"
	"net"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/node/internal/guard"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// newGuard returns the guard that authenticates the callers of the gRPC port and of the web
// page.
func (n *Node) newGuard() *guard.Guard {
	g := guard.New(guard.Options{Users: n.users, HasTLS: n.security.Files != nil, Name: n.options.Name, Self: n.view.Self,
		MovedAddresses: n.gossipedAddresses, Cluster: n.ctrl,
		HasConfigQuorum: func() bool { return n.view.HasQuorum(raft.ConfigGroup) },
		RedisPasswords:  access.HashNodePasswords(n.options.RespPassword, n.options.RespPasswordTyped),
		HasPagePassword: n.options.HTTPPassword != ""})
	g.LoadClients(n.options.DataDir, n.logger)
	return g
}

// watchTLSFiles follows the node's TLS files until ctx ends.
func (n *Node) watchTLSFiles(ctx context.Context) {
	n.security.Files.Watch(ctx, tlsfiles.Cluster{IsNode: n.servers.guard.IsNodeCertificate, Register: n.registerCertificates})
}

// registerCertificates makes the other nodes accept this node's certificates with the given common names.
func (n *Node) registerCertificates(ctx context.Context, names []string) error {
	revision, err := shardctrler.CertificatesOf(n.ctrl).Register(ctx, names)
	if revision != 0 {
		n.servers.guard.AwaitConfirmations(ctx, revision)
	}
	return err
}

// delayedListener accepts no connections until a starting node has fetched the latest users.
// Clients wait in the backlog meanwhile.
type delayedListener struct {
	net.Listener
	// usersFetched is closed when clients may be served. stopped is closed when the node stops.
	usersFetched, stopped <-chan struct{}
}

func (n *Node) delayUntilUsersFetched(l net.Listener) net.Listener {
	return delayedListener{l, n.users.Held(), n.life.ctx.Done()}
}

// Accept implements net.Listener.
func (l delayedListener) Accept() (net.Conn, error) {
	select {
	case <-l.usersFetched:
	case <-l.stopped:
		if !isClosed(l.usersFetched) {
			return nil, net.ErrClosed
		}
	}
	return l.Listener.Accept()
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// gossipedAddresses returns the addresses that the nodes of a map announce in gossip. It
// returns none without a gossip key, because anybody could then forge them.
func (n *Node) gossipedAddresses(m *shardmap.Map) (addrs []string) {
	if len(n.options.GossipKey) == 0 {
		return nil
	}
	for _, member := range n.gossip.ListedMembers(m) {
		addrs = append(addrs, member.Addr)
	}
	return addrs
}
