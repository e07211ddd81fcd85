package node

import (
	"context"
	"errors"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// kvOptions connects the server of the replica groups with the rest of the node. The controller
// opens after it, so the functions must read n.ctrl when they are called.
func (n *Node) kvOptions() shardkv.Options {
	return shardkv.Options{
		ClusterID: func() string {
			id, _ := n.ctrl.Identity()
			return id.ClusterID
		},
		Self: func() raft.NodeID {
			id, _ := n.ctrl.Identity()
			return id.Node
		},
		Shards: func() int {
			if m := n.ctrl.Maps().Current(); m != nil {
				return len(m.Shards)
			}
			return 0
		},
		Hash:      func() shardmap.Hash { return n.ctrl.Maps().Current().Hash },
		Level:     n.level,
		Address:   n.address,
		HasQuorum: n.hasQuorum,
		Pull:      newPuller(n).pull,
		Compare:   n.compareForMove,
		Send:      n.send,
		Scripts:   n.scripts,
		Gate:      n.admission,
		Cores:     n.options.Cores,
		WriteRate: n.stores.states.WriteRate,
		FullDisks: n.fullDisks,
		Users:     n.users,
		Publish:   func(messages []keyspace.Message, done func([]int)) { n.pubsub.PublishAll(messages, done) },
		Receivers: func(messages []keyspace.Message, done func([]int)) {
			go func() { done(n.pubsub.Receivers(messages)) }()
		},
		Owner: func(shard shardmap.ShardID) raft.GroupID {
			if m := n.ctrl.Maps().Current(); m != nil && int(shard) < len(m.Shards) {
				return m.Shards[shard].Group
			}
			return 0
		},
		MovePaused: func(d time.Duration) { n.metrics.movePauseSeconds.Observe(d.Seconds()) },
		Logger:     n.logger,
	}
}

// send sends a request from one replica group to another, through the node's client.
func (n *Node) send(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	if c := n.servers.sharedClient.Load(); c != nil {
		c.Submit(q, done)
		return
	}
	done(nil, errStarting)
}

// compareForMove compares a range of keys among the replicas of a group. It implements shardkv.Options.Compare.
func (n *Node) compareForMove(ctx context.Context, id raft.GroupID, keys statestore.KeyRange) (multiraft.Comparison, error) {
	return n.host.Load().CompareRange(ctx, id, keys)
}

var errStarting = errors.New("the node is starting")

// address returns a node's gRPC address, or "" if it is unknown.
func (n *Node) address(id raft.NodeID) string {
	if m := n.ctrl.Maps().Current(); m != nil {
		if node, ok := m.Node(id); ok {
			return node.Addr
		}
	}
	return ""
}

// hasQuorum reports whether a majority of a group's voters is on live nodes. It returns true if the
// group is unknown. If the group has no replica here, voters that this node does not ping count as alive.
// The host's callbacks may call hasQuorum, so it must not wait for the host. It uses the map and the transport.
func (n *Node) hasQuorum(id raft.GroupID) bool {
	m := n.ctrl.Maps().Current()
	if m == nil {
		return true
	}
	group, ok := m.Group(id)
	if !ok {
		return true
	}
	self, _ := n.ctrl.Identity()
	voters, alive := 0, 0
	hasLocalReplica := slices.ContainsFunc(group.Members, func(m shardmap.Member) bool { return m.Node == self.Node })
	for _, member := range group.Members {
		if member.Learner {
			continue
		}
		voters++
		if member.Node == self.Node || n.transport.Alive(member.Node) {
			alive++
		} else if !hasLocalReplica && !n.transport.Silent(member.Node) {
			alive++
		}
	}
	return voters == 0 || alive > voters/2
}
