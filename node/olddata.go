package node

import (
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/node/internal/recovery"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// startReplicas starts the replicas of a node that belongs to a cluster, and then the servers and the controller. If its
// files are of an earlier release, the replicas start later; see shardctrler.Controller.StartOnOldData.
func (n *Node) startReplicas(identity logstore.Identity, startServers func() error) error {
	if identity.Node == 0 || n.levels.Prepared() >= protocol.Serving {
		if err := n.openReplicas(identity); err != nil {
			return err
		}
		if err := startServers(); err != nil {
			return err
		}
		n.life.run(n.assignments.Follow)
		n.ctrl.Start()
		return nil
	}
	n.ctrl.Attach(shardctrler.Identity{ClusterID: identity.ClusterID, Node: identity.Node}, nil /* host */)
	if err := startServers(); err != nil {
		return err
	}
	n.ctrl.StartOnOldData(n.options.UpgradeData, func() bool {
		if err := n.openReplicas(identity); err != nil {
			n.fail(err)
			return false
		}
		n.life.run(n.assignments.Follow) // Any earlier, it could start a replica that openReplicas starts too.
		return true
	})
	return nil
}

// openReplicas prepares the node's files for protocol.Serving, and starts the replicas in them.
func (n *Node) openReplicas(identity logstore.Identity) error {
	if err := n.levels.Prepare(protocol.Serving); err != nil || identity.Node == 0 {
		return err
	}
	id := shardctrler.Identity{ClusterID: identity.ClusterID, Node: identity.Node}
	host, err := n.openHost(id)
	if err != nil {
		return err
	}
	n.ctrl.Attach(id, host)
	return recovery.Complete(n.host.Load(), identity)
}

// servingMaps gives the node's own clients only maps of a cluster that serves.
type servingMaps struct{ *shardctrler.MapSource }

// Current implements client.MapSource.
func (s servingMaps) Current() *shardmap.Map {
	if m := s.MapSource.Current(); m != nil && m.Level >= protocol.Serving {
		return m
	}
	return nil
}
