package neighbours

import (
	"slices"
	"sync/atomic"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/node/internal/connpool"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Neighbours tracks the other nodes that gossip knows.
type Neighbours struct {
	*gossip.Gossip
	// attached has the parts that gossip notifies of changes. They open after gossip, so it
	// is nil at first.
	attached atomic.Pointer[Parts]

	// changes counts the changes of the member list.
	changes atomic.Uint64
	cached  atomic.Pointer[knownNodes]

	split splitWatch
}

// Controller is the part of shardctrler.Controller that learns from gossip.
type Controller interface {
	Maps() *shardctrler.MapSource
	PeersChanged()
	LeaderChanged(raft.GroupID, raft.NodeID)
}

// Parts are the parts of a node that open after gossip.
type Parts struct {
	Controller Controller
	// Conns has the connections for calls to other nodes.
	Conns *connpool.Pool
	// OnChange is called when the member list has changed. It must not block.
	OnChange func()
}

// knownNodes caches the member list. It is valid while its field changes equals Neighbours.changes.
type knownNodes struct {
	changes uint64
	nodes   map[raft.NodeID]bool
}

// Knows reports whether gossip considers a node alive.
func (g *Neighbours) Knows(id raft.NodeID) bool { return g.current().nodes[id] }

// current returns what gossip knows now.
func (g *Neighbours) current() *knownNodes {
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

// Start opens the gossip port and begins to join the other nodes. It sets the callbacks of the options. name is the name of
// this node, and lastMap is the encoded shard map that it had before its start.
func (g *Neighbours) Start(o gossip.Options, name string, lastMap []byte) error {
	o.Remembered = g.rememberedGossip(name, lastMap)
	o.Diagnose = g.diagnoseJoin
	o.OnChange = func() {
		g.changes.Add(1)
		if parts := g.attached.Load(); parts != nil {
			parts.OnChange()
			parts.Controller.PeersChanged()
		}
	}
	o.OnHint = func(h gossip.Hint) {
		if parts := g.attached.Load(); parts != nil {
			parts.Controller.LeaderChanged(h.Group, h.Leader)
		}
	}
	o.OnHighWater = func(revision uint64) {
		if parts := g.attached.Load(); parts != nil {
			refreshMap(parts.Controller.Maps(), revision)
		}
	}
	var err error
	g.Gossip, err = gossip.Start(o)
	return err
}

// Attach passes all later changes to the given parts.
func (g *Neighbours) Attach(parts Parts) { g.attached.Store(&parts) }

// refreshMap asks for a newer map if gossip names a higher revision than the node has. It asks only for the next one,
// because the revision may be that of another cluster, which this one would never reach.
func refreshMap(maps *shardctrler.MapSource, revision uint64) {
	if m := maps.Current(); m != nil && m.Revision < revision {
		maps.Refresh(m.Revision)
	}
}

// CurrentMap returns the controller's map, or nil if there is none yet.
func (g *Neighbours) CurrentMap() *shardmap.Map {
	if parts := g.attached.Load(); parts != nil {
		return parts.Controller.Maps().Current()
	}
	return nil
}

// ListedMembers returns the members that the map lists as nodes of its cluster. A removed node may still gossip.
func (g *Neighbours) ListedMembers(m *shardmap.Map) []gossip.Member {
	if m == nil {
		return nil
	}
	return slices.DeleteFunc(g.Members(), func(member gossip.Member) bool {
		_, isListed := m.Node(member.Node)
		return !isListed || member.ClusterID != m.ClusterID
	})
}

// StopCauses returns why other nodes have stopped by themselves, by their IDs.
func (g *Neighbours) StopCauses() map[uint64]flotillav1.StopCause {
	causes := make(map[uint64]flotillav1.StopCause)
	for node, cause := range g.Failures() {
		causes[uint64(node)] = flotillav1.StopCause(cause)
	}
	return causes
}

// Peers implements shardctrler.Peers.
func (g *Neighbours) Peers() []shardctrler.Peer {
	var all []shardctrler.Peer
	for _, m := range g.Members() {
		all = append(all, shardctrler.Peer{Addr: m.Addr, ClusterID: m.ClusterID, Node: m.Node})
	}
	return all
}
