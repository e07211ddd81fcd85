package node

import (
	"net"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/node/internal/guard"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// newGuard returns the guard that authenticates the callers of the gRPC port and of the web
// page.
func (n *Node) newGuard() *guard.Guard {
	g := guard.New(guard.Options{Users: n.users, HasTLS: n.security.Files != nil, Name: n.options.Name, Self: n.view.Self,
		MovedAddresses: n.gossipedAddresses, Cluster: n.ctrl,
		RedisPasswords:  access.HashNodePasswords(n.options.RespPassword, n.options.RespPasswordTyped),
		HasPagePassword: n.options.HTTPPassword != ""})
	g.LoadClients(n.options.DataDir, n.logger)
	return g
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
