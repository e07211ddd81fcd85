package node

import (
	"net"
	"strconv"
	"time"

	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/node/internal/neighbours"
	"github.com/flotilla-kv/flotilla/raft/logstore"
)

// openGossip opens the gossip port and begins to join the other nodes.
func (n *Node) openGossip(identity logstore.Identity) error {
	meta := n.meta(identity)
	meta.Boot = uint64(time.Now().UnixNano())
	options := gossip.Options{
		RandomID:  identity.RandomID,
		Listen:    n.listeners.ports[gossipIndex].listenAddr(),
		Advertise: n.listeners.hosts[gossipIndex],
		Join:      n.options.Join,
		Strict:    true,

		Key:     n.options.GossipKey,
		Meta:    meta,
		Logger:  n.logger,
		Network: n.options.Network,
	}
	if err := n.gossip.Start(options, n.options.Name, identity.LastNodes); err != nil {
		return err
	}
	n.listeners.addresses.Gossip = withPortOf(n.listeners.hosts[gossipIndex], n.gossip.Addr())
	return nil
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

		ClusterName: neighbours.AnnouncedClusterName(n.options.ClusterName, identity, n.gossip.CurrentMap()),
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
