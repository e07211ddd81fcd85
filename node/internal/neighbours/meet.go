package neighbours

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/network/hosts"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// meetTimeout limits the duration of FindOthers.
const meetTimeout = 3 * time.Second

// FindOthers looks for other nodes before a cluster is created, so as not to create a second one. It also returns the
// addresses at which no node responds. If a --join address is a node's gRPC port by mistake, that node is found too.
func (g *Neighbours) FindOthers(ctx context.Context) (others []shardctrler.Peer, silent []string) {
	ctx, cancel := context.WithTimeout(ctx, meetTimeout)
	defer cancel()
	addrs := g.Meet(ctx)
	for _, lead := range g.Choice().Leads {
		others = append(others, shardctrler.Peer{Addr: lead.Addr, ClusterID: lead.ClusterID, Node: lead.Node})
	}
	maps := make([]*flotillav1.ShardMap, len(addrs))
	var asking sync.WaitGroup
	for i, addr := range addrs {
		asking.Go(func() { maps[i] = g.mapAt(ctx, addr) })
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
func (g *Neighbours) mapAt(ctx context.Context, addr string) *flotillav1.ShardMap {
	parts := g.attached.Load()
	if parts == nil {
		return nil // Gossip opens before the connections.
	}
	conn, err := parts.Conns.Get(addr)
	if err != nil {
		return nil
	}
	defer parts.Conns.Forget(addr)
	m, err := flotillav1.NewClusterClient(conn).GetMap(ctx, &flotillav1.GetMapRequest{AnyHash: true})
	if refusals.HasNoCluster(err) {
		return new(flotillav1.ShardMap)
	}
	if err != nil {
		return nil
	}
	return m
}

// diagnoseJoin explains why gossip gets no response from a --join address, if the address
// is a node's gRPC port. Otherwise it returns "".
func (g *Neighbours) diagnoseJoin(ctx context.Context, addr string) string {
	m := g.mapAt(ctx, addr)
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
func (g *Neighbours) rememberedGossip(ownName string, lastMap []byte) func() []string {
	last, err := shardctrler.DecodeMap(lastMap)
	if err != nil {
		last = nil // The controller logs the error.
	}
	return func() []string {
		m := cmp.Or(g.CurrentMap(), last)
		if m == nil {
			return nil
		}
		var addrs []string
		for _, node := range m.Nodes {
			if node.Name != ownName {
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
