package node

import (
	"context"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/nodeinfo"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// identity gives access to the record that says who the node is: its name, its IDs and its cluster. The log store keeps the
// record, which also has the last shard map and the list of continuous backups (archives).
type identity struct {
	log *logstore.Store
	// mu is held from reading the identity until the change is durable.
	mu sync.Mutex
}

// claimDataDir returns the node's identity, and creates one in a new data dir. It refuses a state directory that was
// written with another log.
func (i *identity) claimDataDir(fs vfs.FS, o Options) (logstore.Identity, error) {
	dir := filepath.Join(o.DataDir, datadir.StateDir)
	stored, _ := i.log.Identity()
	hasOwner, err := datadir.CheckOwner(fs, dir, stored.RandomID)
	if err != nil {
		return stored, datadir.WrapError(o.DataDir, err)
	}
	identity, err := i.loadOrCreate(o)
	if err != nil || hasOwner {
		return identity, err
	}
	// A node must be able to start on a full disk. The next start tries again.
	if err := datadir.MarkOwner(fs, dir, identity.RandomID); err != nil {
		o.Logger.Warn("could not mark the state directory as this node's", "error", err)
	}
	return identity, nil
}

// loadOrCreate returns the identity in the data dir. In a new data dir it creates a random id and
// makes it durable before the node sends anything: if the node repeats its registration
// after a crash, the controller finds the same node.
func (i *identity) loadOrCreate(o Options) (logstore.Identity, error) {
	current, known := i.log.Identity()
	if known {
		if !isStoredAs(o.Name, current.Name) {
			return current, fmt.Errorf("data dir %s belongs to node %s, not %s: correct the name, or choose another data dir", o.DataDir, current.Name, o.Name)
		}
		return current, nil
	}
	current = logstore.Identity{RandomID: rand.Text(), Name: o.Name}
	return current, i.log.SetIdentity(current)
}

// modify changes the durable identity. Changes exclude each other: otherwise saveMap could
// overwrite the cluster and node id that a registration has just stored.
func (i *identity) modify(change func(*logstore.Identity)) (logstore.Identity, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	current, _ := i.log.Identity()
	change(&current)
	return current, i.log.SetIdentity(current)
}

// announce gives gossip the node's metadata. It repeats that if the metadata has changed meanwhile, because it may then
// have overwritten a newer announcement.
func (i *identity) announce(g *gossip.Gossip, metaOf func(logstore.Identity) gossip.Meta) error {
	for announced := (gossip.Meta{}); ; {
		current, _ := i.log.Identity()
		meta := metaOf(current)
		if meta == announced {
			return nil
		}
		if err := g.UpdateMeta(meta); err != nil {
			return err
		}
		announced = meta
	}
}

// saveMap stores the controller's map, so that a restart needs neither gossip nor --join.
func (i *identity) saveMap(encoded []byte) error {
	_, err := i.modify(func(current *logstore.Identity) { current.LastNodes = encoded })
	return err
}

// saveArchives stores the archives that the function list returns. It calls list under the lock, so that an older result
// cannot replace a newer one.
func (i *identity) saveArchives(list func() []nodeinfo.Archive) error {
	_, err := i.modify(func(current *logstore.Identity) { current.Archives = list() })
	return err
}

// Found creates a new cluster with this node as its first member; see shardctrler.Home. After a crash at any point, the
// methods Found and Adopt may be called again.
func (n *Node) Found(ctx context.Context, id shardctrler.Identity) (shardctrler.Host, error) {
	first := raft.Membership{Epoch: 1, Voters: []raft.Member{{Replica: 1, Node: id.Node}}}
	if err := n.stores.log.Create(raft.ReplicaKey{Group: raft.ConfigGroup, Replica: 1}, first); err != nil {
		return nil, err
	}
	return n.Adopt(ctx, id)
}

// Adopt stores the identity that the controller gave the node, and opens the host of its
// replicas.
func (n *Node) Adopt(_ context.Context, id shardctrler.Identity) (shardctrler.Host, error) {
	_, err := n.identity.modify(func(i *logstore.Identity) { i.ClusterID, i.Node = id.ClusterID, id.Node })
	if err != nil {
		return nil, err
	}
	if err := n.identity.announce(n.gossip.Gossip, n.meta); err != nil {
		return nil, err
	}
	return n.openHost(id)
}
