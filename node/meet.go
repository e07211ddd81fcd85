package node

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/hosts"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// meetTimeout limits the duration of meet.
const meetTimeout = 3 * time.Second

// meet looks for other nodes before a cluster is created; see shardctrler.Options. It also returns the addresses at
// which no node responds. If a --join address is a node's gRPC port by mistake, that node is found too.
func (n *Node) meet(ctx context.Context) (others []shardctrler.Peer, silent []string) {
	ctx, cancel := context.WithTimeout(ctx, meetTimeout)
	defer cancel()
	addrs := n.gossip.Meet(ctx)
	for _, lead := range n.gossip.Choice().Leads {
		others = append(others, shardctrler.Peer{Addr: lead.Addr, ClusterID: lead.ClusterID, Node: lead.Node})
	}
	maps := make([]*flotillav1.ShardMap, len(addrs))
	var asking sync.WaitGroup
	for i, addr := range addrs {
		asking.Go(func() { maps[i] = n.mapAt(ctx, addr) })
	}
	asking.Wait()
	for i, addr := range addrs {
		if maps[i] == nil {
			silent = append(silent, addr)
		} else {
			others = append(others, shardctrler.Peer{Addr: addr, ClusterID: maps[i].ClusterId})
		}
	}
	return others, silent
}

// mapAt returns the shard map of the node with this gRPC address. The map is empty if the node has
// none yet, and nil if no node responds.
func (n *Node) mapAt(ctx context.Context, addr string) *flotillav1.ShardMap {
	if n.gossip.ctrl.Load() == nil {
		return nil // Gossip opens before n.conns.
	}
	conn, err := n.conns.get(addr)
	if err != nil {
		return nil
	}
	defer n.conns.forget(addr)
	m, err := flotillav1.NewClusterClient(conn).GetMap(ctx, &flotillav1.GetMapRequest{AnyHash: true})
	if err != nil && shardctrler.SaysNoCluster(status.Convert(err).Message()) {
		return new(flotillav1.ShardMap)
	}
	if err != nil {
		return nil
	}
	return m
}

// diagnoseJoin explains why gossip gets no response from a --join address, if the address
// is a node's gRPC port. Otherwise it returns "".
func (n *Node) diagnoseJoin(ctx context.Context, addr string) string {
	m := n.mapAt(ctx, addr)
	if m == nil {
		return ""
	}
	const mistake = "this is a node's gRPC port, but --join needs its gossip port"
	for _, node := range m.Nodes {
		if node.Addr == addr && node.GossipAddr != "" {
			return fmt.Sprintf("%s, %s", mistake, node.GossipAddr)
		}
	}
	return mistake + ", usually the next one"
}

// rememberedGossip returns a function that lists the gossip addresses of the other nodes, from the
// newest known map. If a node is known by a host name, it lists the name, because the IP address
// may have changed.
func (n *Node) rememberedGossip(identity logstore.Identity) func() []string {
	last, err := shardctrler.DecodeMap(identity.LastNodes)
	if err != nil {
		last = nil // The controller logs the error.
	}
	return func() []string {
		m := cmp.Or(n.gossip.currentMap(), last)
		if m == nil {
			return nil
		}
		var addrs []string
		for _, node := range m.Nodes {
			if node.Name != n.options.Name {
				addrs = append(addrs, gossipAddr(node))
			}
		}
		return addrs
	}
}

func gossipAddr(node shardmap.Node) string {
	host, _, err := net.SplitHostPort(node.Addr)
	_, port, gossipErr := net.SplitHostPort(node.GossipAddr)
	if err != nil || gossipErr != nil || !hosts.IsName(host) {
		return node.GossipAddr
	}
	return net.JoinHostPort(host, port)
}

// joinTrouble returns a message for the operator if no node responds at the --join addresses. It
// returns "" if one responds, or if there are no such addresses. It is meant for a node that does
// not belong to a cluster yet.
func (n *Node) joinTrouble() string {
	unreachable := n.gossip.Lonely()
	if len(unreachable) == 0 {
		return ""
	}
	return fmt.Sprintf("; cannot reach any --join address: %s (gossip listens on the gRPC port + 1); if the cluster exists, do not run init", strings.Join(unreachable, ", "))
}

// isolationReason returns a message for the operator if this node finds no other node of its cluster, and one
// of its groups therefore lacks a majority. Otherwise it returns "".
func (n *Node) isolationReason(m *shardmap.Map, self raft.NodeID) string {
	unreachable := n.gossip.Lonely()
	if len(unreachable) == 0 || len(n.transport.Clocks()) > 1 {
		return ""
	}
	for key := range m.Replicas(self) {
		if !n.view.HasQuorum(key.Group) {
			return fmt.Sprintf("the other nodes of the cluster: none answers at %s. If they have new addresses, restart this node with --join and the gossip address of one of them", strings.Join(unreachable, ", "))
		}
	}
	return ""
}
