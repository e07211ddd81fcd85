package node

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/datadir"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/node/internal/guard"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// clientsSaveEvery is how often datadir.ClientsFile is written while clients are active.
const clientsSaveEvery = time.Minute

// newGuard returns the guard that authenticates the callers of the gRPC port and of the web
// page.
func (n *Node) newGuard() *guard.Guard {
	g := guard.New(guard.Options{Users: n.users, HasTLS: n.security.files != nil, Name: n.options.Name, MovedAddresses: n.gossipedAddresses, Cluster: n.ctrl,
		RedisPasswords:  access.HashNodePasswords(n.options.RespPassword, n.options.RespPasswordTyped),
		HasPagePassword: n.options.HTTPPassword != ""})
	encoded, err := os.ReadFile(filepath.Join(n.options.DataDir, datadir.ClientsFile))
	if err == nil {
		err = g.DecodeClients(encoded)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.logger.Warn("the record of clients is unreadable and begins anew", "file", datadir.ClientsFile, "error", err)
	}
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

// delaysClients reports whether the node's ports still wait for the latest users.
func (n *Node) delaysClients() bool { return !isClosed(n.users.Held()) }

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
	for _, member := range n.gossip.listedMembers(m) {
		addrs = append(addrs, member.Addr)
	}
	return addrs
}

// saveClients writes the record of clients from time to time, and when ctx ends.
func (n *Node) saveClients(ctx context.Context) {
	path := filepath.Join(n.options.DataDir, datadir.ClientsFile)
	newPath := filepath.Join(n.options.DataDir, datadir.NewClientsFile)
	for isStopping := false; !isStopping; {
		isStopping = tick.Sleep(ctx, clientsSaveEvery) != nil
		encoded := n.servers.guard.EncodeClients()
		if encoded == nil {
			continue
		}
		err := os.WriteFile(newPath, encoded, 0o600)
		if err == nil {
			err = os.Rename(newPath, path)
		}
		if err != nil {
			n.logger.Warn("cannot save the record of clients", "error", err)
		}
	}
}
