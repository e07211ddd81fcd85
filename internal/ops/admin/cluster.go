package admin

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	levels "github.com/flotilla-kv/flotilla/internal/protocol"
)

// Status returns the cluster's status. If shards is true, it includes each shard.
func (c *Client) Status(ctx context.Context, shards bool) (*flotillav1.ClusterStatus, error) {
	return c.StatusWith(ctx, &flotillav1.GetStatusRequest{Shards: shards})
}

// StatusWith is like Status, but the request selects the details.
func (c *Client) StatusWith(ctx context.Context, r *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error) {
	return Call(ctx, c, flotillav1.ClusterClient.GetStatus, r)
}

// groupsOn returns the groups that have a replica on a node.
func groupsOn(m *flotillav1.ShardMap, node uint64) (groups []uint64) {
	for _, group := range m.Groups {
		if slices.ContainsFunc(group.Members, func(m *flotillav1.GroupMember) bool { return m.NodeId == node }) {
			groups = append(groups, group.Id)
		}
	}
	return groups
}

// Map reads the current shard map from the config group. If the cluster is still raising itself to the lowest feature
// level that this build works with, Map waits for that, but no longer than CallTimeout.
func (c *Client) Map(ctx context.Context) (*flotillav1.ShardMap, error) {
	for deadline := time.Now().Add(CallTimeout); ; {
		m, err := c.mapAtAnyLevel(ctx)
		if err != nil {
			return nil, err
		}
		if err = levels.CheckServing(m.Level); err == nil {
			return m, nil
		}
		if time.Now().After(deadline) || tick.Sleep(ctx, 200*time.Millisecond) != nil {
			return nil, err
		}
	}
}

func (c *Client) mapAtAnyLevel(ctx context.Context) (*flotillav1.ShardMap, error) {
	return Call(ctx, c, flotillav1.ClusterClient.GetMap, &flotillav1.GetMapRequest{Linearizable: true, AnyHash: true})
}

// Node looks up a node by ID or name in the current shard map. It works at any feature level, because an operator may
// have to remove a node before the cluster can be raised.
func (c *Client) Node(ctx context.Context, idOrName string) (*flotillav1.Node, error) {
	m, err := c.mapAtAnyLevel(ctx)
	if err != nil {
		return nil, err
	}
	return FindNode(m.Nodes, idOrName)
}

// FindNode returns the node with the given ID or name.
func FindNode(nodes []*flotillav1.Node, idOrName string) (*flotillav1.Node, error) {
	id, numberErr := strconv.ParseUint(idOrName, 10, 64)
	var names []string
	var found *flotillav1.Node
	for _, n := range nodes {
		hasID := numberErr == nil && n.Id == id
		if n.Name == idOrName || hasID {
			if found != nil {
				return nil, fmt.Errorf("%s is the name of one node and the id of another: use the id of the first, or the name of the second", idOrName)
			}
			found = n
		}
		names = append(names, fmt.Sprintf("%d (%s)", n.Id, n.Name))
	}
	if found != nil {
		return found, nil
	}
	return nil, fmt.Errorf("there is no node %s; the nodes are %s", idOrName, strings.Join(names, ", "))
}

// MoveShard orders a move and does not wait for it. A request without a target group unpins the shard.
func (c *Client) MoveShard(ctx context.Context, order *flotillav1.MoveShardRequest) (*flotillav1.MoveShardResponse, error) {
	return Call(ctx, c, flotillav1.ClusterClient.MoveShard, order)
}

// ServeShard ends the quarantine of a shard, if it is in one.
func (c *Client) ServeShard(ctx context.Context, shard uint64) error {
	_, err := CallService(ctx, c, c.timeoutPerServer(), flotillav1.NewMigrationClient,
		func(ctx context.Context, stub flotillav1.MigrationClient) (*flotillav1.ServeShardResponse, error) {
			return stub.ServeShard(ctx, &flotillav1.ServeShardRequest{Shard: shard})
		})
	return err
}

// Moves returns the current and recent moves, and the number of shards that still wait for a move to start. If brief is
// true, it omits the details that only the groups know.
func (c *Client) Moves(ctx context.Context, brief bool) (moves []*flotillav1.Move, planned uint64, err error) {
	response, err := Call(ctx, c, flotillav1.ClusterClient.ListMoves, &flotillav1.ListMovesRequest{Brief: brief})
	return response.GetMoves(), response.GetPlanned(), err
}
