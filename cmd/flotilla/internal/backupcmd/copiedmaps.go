package backupcmd

import (
	"context"
	"sync/atomic"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// successorOf returns the cluster that a whole restore or a take-over opens. Only the users need its config group. So with
// --no-users, a lost config group does not keep the cluster closed.
func successorOf(operator *admin.Client, nodes *admin.Nodes, users repository.UsersChoice) backup.Cluster {
	if users != repository.SkipUsers {
		return nodes
	}
	return &copiedMaps{Nodes: nodes, operator: operator}
}

// copiedMaps is a backup.Cluster that uses a node's copy of the shard map once the config group has failed to answer. That
// is safe, because a group refuses the requests for a shard that it does not have.
type copiedMaps struct {
	*admin.Nodes
	operator *admin.Client
	// usesCopies keeps later calls from waiting for the config group again.
	usesCopies atomic.Bool
}

// Map implements backup.Cluster.
func (c *copiedMaps) Map(ctx context.Context) (*shardmap.Map, error) {
	if !c.usesCopies.Load() {
		if m, err := c.Nodes.Map(ctx); err == nil || ctx.Err() != nil {
			return m, err
		}
	}
	m, err := admin.Call(ctx, c.operator, flotillav1.ClusterClient.GetMap, &flotillav1.GetMapRequest{AnyHash: true})
	if err == nil {
		err = protocol.CheckServing(m.Level)
	}
	if err != nil {
		return nil, err
	}
	c.usesCopies.Store(true)
	c.AddMembers(m.ClusterId, m.Nodes...)
	return mapcodec.Decode(m)
}
