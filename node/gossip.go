package node

import (
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// neighbours tracks the other nodes that gossip knows.
type neighbours struct {
	*gossip.Gossip
	// ctrl is the controller that gossip notifies of changes. It opens after gossip, so it
	// is nil at first.
	ctrl atomic.Pointer[shardctrler.Controller]

	// changes counts the changes of the member list.
	changes atomic.Uint64
	cached  atomic.Pointer[knownNodes]
	memory  peerMemory
}

// knownNodes caches the member list. It is valid while its field changes equals neighbours.changes.
type knownNodes struct {
	changes uint64
	nodes   map[raft.NodeID]bool
}

// knows reports whether gossip considers a node alive.
func (g *neighbours) knows(id raft.NodeID) bool { return g.current().nodes[id] }

// current returns what gossip knows now.
func (g *neighbours) current() *knownNodes {
	known, changes := g.cached.Load(), g.changes.Load()
	if known != nil && known.changes == changes {
		return known
	}
	known = &knownNodes{changes: changes, nodes: make(map[raft.NodeID]bool)}
	for _, m := range g.Members() {
		known.nodes[m.Node] = true
	}
	g.cached.Store(known)
	return known
}

// openGossip opens the gossip port and begins to join the other nodes.
func (n *Node) openGossip(identity logstore.Identity) error {
	meta := n.meta(identity)
	meta.Boot = uint64(time.Now().UnixNano())
	var err error
	n.gossip.Gossip, err = gossip.Start(gossip.Options{
		RandomID:  identity.RandomID,
		Listen:    n.listeners.ports[gossipIndex].listenAddr(),
		Advertise: n.listeners.hosts[gossipIndex],
		Join:      n.options.Join,
		Strict:    true,

		Remembered: n.rememberedGossip(identity),
		Diagnose:   n.diagnoseJoin,

		Key:     n.options.GossipKey,
		Meta:    meta,
		Logger:  n.logger,
		Network: n.options.Network,
		OnChange: func() {
			n.gossip.changes.Add(1)
			n.assignments.wake()
			n.gossip.notifyController(func(c *shardctrler.Controller) { c.PeersChanged() })
		},
		OnHint: func(h gossip.Hint) {
			n.gossip.notifyController(func(c *shardctrler.Controller) { c.LeaderChanged(h.Group, h.Leader) })
		},
		OnHighWater: func(revision uint64) {
			n.gossip.notifyController(func(c *shardctrler.Controller) { refreshMap(c.Maps(), revision) })
		},
	})
	if err != nil {
		return err
	}
	n.listeners.addresses.Gossip = withPortOf(n.listeners.hosts[gossipIndex], n.gossip.Addr())
	return nil
}

// refreshMap asks for a newer map if gossip names a higher revision than the node has. It asks only for the next one,
// because the revision may be that of another cluster, which this one would never reach.
func refreshMap(maps *shardctrler.MapSource, revision uint64) {
	if m := maps.Current(); m != nil && m.Revision < revision {
		maps.Refresh(m.Revision)
	}
}

// currentMap returns the controller's map, or nil if there is none yet.
func (g *neighbours) currentMap() *shardmap.Map {
	if ctrl := g.ctrl.Load(); ctrl != nil {
		return ctrl.Maps().Current()
	}
	return nil
}

// listedMembers returns the members that the map lists as nodes of its cluster. A removed node may still gossip.
func (g *neighbours) listedMembers(m *shardmap.Map) []gossip.Member {
	if m == nil {
		return nil
	}
	return slices.DeleteFunc(g.Members(), func(member gossip.Member) bool {
		_, isListed := m.Node(member.Node)
		return !isListed || member.ClusterID != m.ClusterID
	})
}

// notifyController passes a change from gossip to the controller, if that is open.
func (g *neighbours) notifyController(notify func(*shardctrler.Controller)) {
	if ctrl := g.ctrl.Load(); ctrl != nil {
		notify(ctrl)
	}
}

// meta returns the metadata that gossip announces for this node.
func (n *Node) meta(identity logstore.Identity) gossip.Meta {
	return gossip.Meta{
		Node:      identity.Node,
		ClusterID: identity.ClusterID,
		Addr:      n.listeners.addresses.GRPC,
		RespPort:  portOf(n.listeners.addresses.RESP),
		HTTPPort:  portOf(n.listeners.addresses.HTTP),
		Zone:      n.options.Zone,
		Release:   release(),
		EtcdAddr:  n.etcdAddress(),
		MemoryMiB: uint32(n.admission.Budget().Peak >> 20),

		ClusterName: announcedClusterName(n.options.ClusterName, identity, n.gossip.currentMap()),
	}
}

func portOf(addr string) uint16 {
	_, text, err := net.SplitHostPort(addr)
	if err != nil {
		return 0
	}
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return 0
	}
	return uint16(port)
}

// peers shows the controller the nodes that gossip knows.
type peers struct{ gossip *gossip.Gossip }

// Peers implements shardctrler.Peers.
func (p peers) Peers() []shardctrler.Peer {
	var all []shardctrler.Peer
	for _, m := range p.gossip.Members() {
		all = append(all, shardctrler.Peer{Addr: m.Addr, ClusterID: m.ClusterID, Node: m.Node})
	}
	return all
}
