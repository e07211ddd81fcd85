package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A watch is not a call: it stays at a node until it ends. It uses the same routes as
// calls, and updates them in the same way.

// Owner is the group that serves a shard as far as is known. If it returns 0, it has asked
// for a new map.
func (r *Router) Owner(shard shardmap.ShardID) raft.GroupID {
	if r.routes.current == nil || int(shard) >= len(r.routes.owners) {
		r.refresh()
		return 0
	}
	group := r.routes.owner(shard)
	if r.routes.group(group) == nil {
		r.routes.dropHint(shard)
		r.refresh()
		return 0
	}
	return group
}

// Leader is the leader of a group, or the next member to try if the leader is not known.
// Its address is empty if the group has no known member.
func (r *Router) Leader(now time.Time, group raft.GroupID) Target {
	g := r.routes.group(group)
	if g == nil {
		r.refresh()
		return Target{}
	}
	return g.leaderOrCandidate(r.usable(now))
}

// Watching records that a member serves a watch, which shows that it is the group's leader.
func (r *Router) Watching(group raft.GroupID, member Target) {
	if g := r.routes.group(group); g != nil {
		g.recordLeaderAnswer(member)
	}
}

// WatchMoved records that oldGroup has told a watch that a shard has moved to newGroup.
func (r *Router) WatchMoved(shard shardmap.ShardID, oldGroup, newGroup raft.GroupID) {
	r.refresh()
	if r.routes.current != nil && int(shard) < len(r.routes.owners) {
		r.routes.recordMove(shard, oldGroup, newGroup)
	}
}

// WatchEnded records that a watch ended at a member. The parameter code is the code of the member's response, or OK if
// there was no response. For NOT_LEADER, leader and addr name the leader that the member knows.
func (r *Router) WatchEnded(group raft.GroupID, member Target, code flotillav1.Code, leader raft.NodeID, addr string) {
	g := r.routes.group(group)
	if g == nil {
		return
	}
	switch code {
	case flotillav1.Code_NOT_LEADER:
		g.recordNotLeader(member, r.routes.node(leader, addr))
	case flotillav1.Code_BUSY:
	default:
		g.skip(member)
	}
}
