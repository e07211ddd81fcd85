package redisport

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/ops/history"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Port is the Redis port of a node.
type Port struct {
	Node shardmap.Node
	// Err says why Find could not use the port. It is nil if the port works.
	Err error

	clusterID string
	server    remote.Server
}

// Route is the route of the operations that use the port.
func (p Port) Route() history.Route { return history.Route("redis " + p.Node.Name) }

// Find tries the Redis ports of all nodes at once, until ctx ends. login has everything but the address.
func Find(ctx context.Context, m *shardmap.Map, login remote.Server) []Port {
	var ports []Port
	for _, n := range m.Nodes {
		if n.State != shardmap.NodeRemoved {
			ports = append(ports, Port{Node: n, clusterID: m.ClusterID, server: login.WithAddr(n.RespAddr)})
		}
	}
	var attempts sync.WaitGroup
	for i, p := range ports {
		attempts.Go(func() { ports[i].Err = p.try(ctx) })
	}
	attempts.Wait()
	return ports
}

func (p Port) try(ctx context.Context) error {
	if p.server.Addr == "" {
		return errors.New("the node has no Redis port")
	}
	conn, err := p.dial(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%s does not respond", p.server.Addr)
	}
	if err == nil {
		conn.Close()
	}
	return err
}

// dial connects, logs in, and makes sure that the connection leads to the port's node.
func (p Port) dial(ctx context.Context) (*remote.Conn, error) {
	conn, err := p.server.Dial(ctx)
	if err != nil {
		return nil, err
	}
	info, err := conn.Info(ctx, "server")
	switch {
	case err != nil:
	case info["flotilla_cluster_id"] != p.clusterID:
		err = fmt.Errorf("%s does not lead to this cluster", p.server.Addr)
	case info.Int("flotilla_node_id") != int64(p.Node.ID):
		err = fmt.Errorf("%s leads to another node", p.server.Addr)
	default:
		return conn, nil
	}
	conn.Close()
	return nil, err
}
