package node

import (
	"cmp"
	"path/filepath"

	"golang.org/x/sync/semaphore"

	"github.com/flotilla-kv/flotilla/internal/etcd/etcdport"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/node/internal/openfiles"
	"github.com/flotilla-kv/flotilla/raft"
)

// serveEtcd serves the etcd port, if the node has one. It always accepts maxClients connections. Beyond that, it takes
// connections from the pool that it shares with the gRPC port.
func (n *Node) serveEtcd(maxClients int, sharedConns *semaphore.Weighted) error {
	if n.listeners.etcd == nil {
		return nil
	}
	o := etcdport.Options{
		Listener: &openfiles.ConnLimiter{Listener: n.delayUntilUsersFetched(n.listeners.etcd), PortName: "etcd", ConnsMax: maxClients, Spare: sharedConns, Logger: n.logger,
			Refusals: &n.servers.connectionRefusals},
		Client:         n.servers.pool.First(),
		Gate:           n.admission,
		Users:          n.users,
		Passwords:      access.HashNodePasswords(n.options.RespPassword, n.options.RespPasswordTyped),
		TempDir:        filepath.Join(n.options.DataDir, datadir.StateDir),
		KnownAddrsFile: filepath.Join(n.options.DataDir, datadir.EtcdRosterFile),
		Nodes:          n.etcdAddresses,
		Ready:          n.readiness.Serves,
		Refusal:        n.closedState.Refusal,
		HasQuorum:      func(id raft.GroupID) bool { return n.view.HasQuorum(id) && !n.view.IsMostlyDown(id) },
		Observe:        n.metrics.ExportEtcdCalls(),
		Clears:         n.servers.clears,
		Logger:         n.logger,
	}
	if n.security.Files != nil {
		o.TLS = n.security.Files.OptionalClientCertConfig(etcdport.Protocols)
	}
	n.servers.etcd = etcdport.Serve(o)
	n.metrics.ExportEtcd(n.servers.etcd.Stats)
	return nil
}

// etcdAddress returns the address at which clients reach the etcd port, or "" if the port
// is closed.
func (n *Node) etcdAddress() string {
	return cmp.Or(n.options.EtcdAdvertise, n.listeners.addresses.Etcd)
}

// etcdAddresses returns the addresses of the etcd ports of this cluster's nodes, as gossip knows them.
func (n *Node) etcdAddresses() (all []string) {
	all = append(all, n.etcdAddress())
	for _, m := range n.gossip.ListedMembers(n.gossip.CurrentMap()) {
		if m.EtcdAddr != "" {
			all = append(all, m.EtcdAddr)
		}
	}
	return all
}
