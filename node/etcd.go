package node

import (
	"cmp"
	"path"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/base/datadir"
	"github.com/flotilla-kv/flotilla/internal/etcd/door"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// serveEtcd serves the etcd port, if the node has one. It always accepts maxClients connections. Beyond that, it takes
// connections from the pool that it shares with the gRPC port.
func (n *Node) serveEtcd(maxClients int, sharedConns *semaphore.Weighted) error {
	if n.listeners.etcd == nil {
		return nil
	}
	o := door.Options{
		Listener: &gate{Listener: n.delayUntilUsersFetched(n.listeners.etcd), portName: "etcd", connsMax: maxClients, spare: sharedConns, logger: n.logger,
			refusals: &n.vitals.connectionRefusals},
		Client:     n.servers.client,
		Gate:       n.admission,
		Users:      n.users,
		Passwords:  access.HashNodePasswords(n.options.RespPassword, n.options.RespPasswordTyped),
		TempDir:    filepath.Join(n.options.DataDir, datadir.StateDir),
		RosterFile: filepath.Join(n.options.DataDir, datadir.EtcdRosterFile),
		Nodes:      n.etcdAddresses,
		Ready:      n.serves,
		Refusal:    n.closures.Refusal,
		HasQuorum:  func(id raft.GroupID) bool { return n.hasQuorum(id) && !isMostlyDown(n.ctrl.Maps().Current(), id) },
		Observe:    n.etcdCallMetrics(),
		Logger:     n.logger,
	}
	if n.security.files != nil {
		o.TLS = n.security.files.OptionalClientCertConfig(door.Protocols)
	}
	server := door.Serve(o)
	n.servers.etcd = server
	gauge := func(name, help string, value func(door.Stats) int) {
		n.metrics.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Namespace: "flotilla", Name: name, Help: help},
			func() float64 { return float64(value(server.Stats())) }))
	}
	gauge("etcd_active", "Virtual etcds that clients have called at this node in about the last minute.", func(s door.Stats) int { return s.Etcds })
	gauge("etcd_watchers", "Watchers at the etcd port.", func(s door.Stats) int { return s.Watchers })
	return nil
}

// isMostlyDown reports whether the map lists at least half of a group's voters as down. In a large cluster, the map
// may be a node's only way to know this, because the node pings only a few others.
func isMostlyDown(m *shardmap.Map, id raft.GroupID) bool {
	if m == nil {
		return false
	}
	group, _ := m.Group(id)
	voters, down := 0, 0
	for _, member := range group.Members {
		if member.Learner {
			continue
		}
		voters++
		if node, _ := m.Node(member.Node); node.State == shardmap.NodeDown {
			down++
		}
	}
	return down > 0 && 2*down >= voters
}

// etcdAddress returns the address at which clients reach the etcd port, or "" if the port
// is closed.
func (n *Node) etcdAddress() string {
	return cmp.Or(n.options.EtcdAdvertise, n.listeners.addresses.Etcd)
}

// etcdAddresses returns the addresses of the etcd ports of this cluster's nodes, as gossip knows them.
func (n *Node) etcdAddresses() (all []string) {
	all = append(all, n.etcdAddress())
	for _, m := range n.gossip.listedMembers(n.gossip.currentMap()) {
		if m.EtcdAddr != "" {
			all = append(all, m.EtcdAddr)
		}
	}
	return all
}

// etcdCallMetrics returns a function that counts the calls of the etcd port. No label names
// a virtual etcd, because there may be thousands.
func (n *Node) etcdCallMetrics() func(method string, took time.Duration, err error) {
	calls := prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "flotilla", Name: "etcd_calls_total", Help: "Calls at the etcd port that have ended, by method and gRPC code.",
	}, []string{"method", "code"})
	seconds := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Namespace: "flotilla", Name: "etcd_call_seconds", Help: "How long calls at the etcd port take, without streams.",
		Buckets: prometheus.ExponentialBuckets(0.0005, 2, 15),
	}, []string{"method"})
	n.metrics.registry.MustRegister(calls, seconds)
	return func(method string, took time.Duration, err error) {
		method = path.Base(method)
		calls.WithLabelValues(method, status.Code(err).String()).Inc()
		if took >= 0 {
			seconds.WithLabelValues(method).Observe(took.Seconds())
		}
	}
}
