package node

import (
	"context"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearlog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/node/internal/pull"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// kvOptions connects the server of the replica groups with the rest of the node. The controller
// opens after it, so the functions must read n.ctrl when they are called.
func (n *Node) kvOptions() shardkv.Options {
	puller := pull.New(pull.Options{
		View: n.view,
		Host: n.host.Load,
		Local: func(ctx context.Context, q *flotillav1.PullRequest) (*flotillav1.PullResponse, error) {
			return n.kv.Pull(ctx, q)
		},
		Dial:        n.connector.Calls.Get,
		DialPages:   n.connector.Pages.Get,
		ForgetPages: n.connector.Pages.Forget,
		Go:          n.life.run,
	})
	return shardkv.Options{
		ClusterID: func() string {
			id, _ := n.ctrl.Identity()
			return id.ClusterID
		},
		Self: n.view.Self,
		Shards: func() int {
			if m := n.ctrl.Maps().Current(); m != nil {
				return len(m.Shards)
			}
			return 0
		},
		Hash:      func() shardmap.Hash { return n.ctrl.Maps().Current().Hash },
		Level:     n.level,
		Address:   n.view.Address,
		HasQuorum: n.view.HasQuorum,
		Pull:      puller.Pull,
		Compare:   n.compareForMove,
		AskVoters: puller.AskVoters,
		Send:      n.servers.pool.Send,
		Forward:   n.servers.pool.Forward,
		Scripts:   n.scripts,
		Cursors:   n.servers.cursors,
		Gate:      n.admission,
		Cores:     n.options.Cores,
		WriteRate: n.stores.states.WriteRate,
		FullDisks: n.groupSpace.FullDisks,
		Users:     n.users,
		Clears:    clearlog.HandleOf(n.servers.clears),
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
		ShardArrived: func(shard shardmap.ShardID, owner shardmap.Assignment) { n.announcer.ShardArrived(shard, owner) },

		ReadTogether:   n.servers.pool.ReadTogether,
		Pacer:          n.pacer,
		Machine:        n.pacer.Machine,
		LacksDiskSpace: func() bool { return n.stores.diskSpace.LacksRoom(n.stores.states) },
		ViewsLackDisk:  func() bool { return n.stores.diskSpace.PinsCrowdOutWrites(n.stores.states) },
		OtherNodes:     n.view.OtherNodes,
		IsMoveHeld:     n.view.IsMoveHeld,
		MovePaused:     n.metrics.MovePaused,
		Logger:         n.logger,
	}
}

// compareForMove compares a range of keys among the replicas of a group. It implements shardkv.Options.Compare.
func (n *Node) compareForMove(ctx context.Context, id raft.GroupID, keys statestore.KeyRange) (multiraft.Comparison, error) {
	return n.host.Load().CompareRange(ctx, id, keys)
}
