package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ClusterClient returns a client of a node's Cluster service.
func (c *Cluster) ClusterClient(i int) flotillav1.ClusterClient {
	return flotillav1.NewClusterClient(c.Conn(i))
}

// callAnyNode calls the given function for each running node in turn, and repeats that until a call succeeds.
func (c *Cluster) callAnyNode(call func(i int) error) {
	c.t.Helper()
	wait.NoError(c.t, func() error {
		errs := []error{errors.New("no node answers")}
		for _, i := range c.RunningNodes() {
			err := call(i)
			if err == nil {
				return nil
			}
			errs = append(errs, err)
		}
		return errors.Join(errs...)
	})
}

// Map returns the newest shard map.
func (c *Cluster) Map() (m *flotillav1.ShardMap) {
	c.t.Helper()
	c.callAnyNode(func(i int) (err error) {
		m, err = c.mapAt(i, true /* linearizable */)
		return err
	})
	return m
}

// Status returns the status as the first node that responds sees it.
func (c *Cluster) Status() (s *flotillav1.ClusterStatus) {
	c.t.Helper()
	c.callAnyNode(func(i int) (err error) {
		s, err = c.StatusAt(i)
		return err
	})
	return s
}

// SetSetting changes a setting, as flotilla settings set does.
func (c *Cluster) SetSetting(name, value string) {
	c.t.Helper()
	c.callAnyNode(func(i int) error {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		defer cancel()
		_, err := flotillav1.NewSettingsClient(c.Conn(i)).SetSetting(ctx, &flotillav1.SetSettingRequest{Name: name, Value: value})
		return err
	})
}

// ID returns the ID that the cluster has given to a node.
func (c *Cluster) ID(i int) uint64 {
	c.t.Helper()
	m := c.Map()
	for _, n := range m.Nodes {
		if c.nodeIndex(m, n.Id) == i {
			return n.Id
		}
	}
	c.t.Fatalf("%s is not registered", c.Nodes[i].Name)
	return 0
}

// ShardingOf returns how the cluster of a map assigns keys to shards.
func ShardingOf(m *flotillav1.ShardMap) shardmap.Sharding {
	return shardmap.Sharding{Shards: len(m.Shards), Hash: shardmap.Hash(m.Hash)}
}

// Locate returns the shard of a key, and the group that serves it.
func (c *Cluster) Locate(key string) (shard, group uint64) {
	c.t.Helper()
	return locateIn(c.Map(), key)
}

func locateIn(m *flotillav1.ShardMap, key string) (shard, group uint64) {
	shard = uint64(ShardingOf(m).Shard([]byte(key)))
	return shard, m.Shards[shard].Group
}

// Leader waits until a group has a leader, and returns its node.
func (c *Cluster) Leader(group uint64) (leader int) {
	c.t.Helper()
	m := c.Map()
	c.callAnyNode(func(i int) error {
		s, err := c.StatusAt(i)
		for _, g := range s.GetGroups() {
			if g.Id == group && c.isNodeRunning(m, g.LeaderNode) {
				leader = c.nodeIndex(m, g.LeaderNode)
				return nil
			}
		}
		return errors.Join(fmt.Errorf("%s knows no leader of group %d", c.Nodes[i].Name, group), err)
	})
	return leader
}

// LeaderOf returns the node that leads the group of a key.
func (c *Cluster) LeaderOf(key string) int {
	c.t.Helper()
	_, group := c.Locate(key)
	return c.Leader(group)
}

// BusiestNode returns the running node that leads the most groups.
func (c *Cluster) BusiestNode() int {
	c.t.Helper()
	m, groupsLed := c.Map(), make([]int, len(c.Nodes))
	for _, g := range c.Status().Groups {
		if c.isNodeRunning(m, g.LeaderNode) {
			groupsLed[c.nodeIndex(m, g.LeaderNode)]++
		}
	}
	return slices.MaxFunc(c.RunningNodes(), func(a, b int) int { return groupsLed[a] - groupsLed[b] })
}

// MoveShardOf moves the shard of a key to the next group, and returns the move when it is done.
func (c *Cluster) MoveShardOf(key string) *flotillav1.Move {
	c.t.Helper()
	m := c.Map()
	shard, oldGroup := locateIn(m, key)
	groups := slices.DeleteFunc(m.Groups, func(g *flotillav1.Group) bool { return g.Id == uint64(raft.ConfigGroup) })
	position := slices.IndexFunc(groups, func(g *flotillav1.Group) bool { return g.Id == oldGroup })
	return c.MoveShard(shard, groups[(position+1)%len(groups)].Id)
}

// MoveShard moves a shard to a group, and returns the move when it is done.
func (c *Cluster) MoveShard(shard, toGroup uint64) *flotillav1.Move {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	response, err := c.ClusterClient(c.Leader(uint64(raft.ConfigGroup))).MoveShard(ctx, &flotillav1.MoveShardRequest{Shard: shard, ToGroup: toGroup})
	if err != nil {
		c.t.Fatalf("move shard %d to group %d: %v", shard, toGroup, err)
	}
	move := c.WaitMove(response.MoveId)
	if move.Phase != "done" {
		c.t.Fatalf("the move ended as %v", move)
	}
	return move
}

// WaitMove waits until a move has ended, successfully or not, and returns it.
func (c *Cluster) WaitMove(id uint64) (move *flotillav1.Move) {
	c.t.Helper()
	c.callAnyNode(func(i int) error {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		defer cancel()
		response, err := c.ClusterClient(i).ListMoves(ctx, &flotillav1.ListMovesRequest{Brief: true})
		for _, m := range response.GetMoves() {
			if m.Id == id && m.Ended != "" {
				move = m
				return nil
			}
		}
		return errors.Join(fmt.Errorf("move %d has not ended at %s", id, c.Nodes[i].Name), err)
	})
	return move
}
