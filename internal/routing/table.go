package routing

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Table lets the client read a Router's routes (the group of each shard and the leader of each group), and update them with
// announcements: the changes of leaders and owners that nodes stream to clients. It is a part of the router, so the two
// must not be used concurrently. Output.RoutesChanged says when to look again. Only the method Map may be called before
// there is a map.
type Table struct{ routes *routes }

// Table returns the router's routes.
func (r *Router) Table() Table { return Table{&r.routes} }

// Leadership is what a router knows about the leader of a group.
type Leadership struct {
	// Leader is the node that gets the group's requests, if it has responded as the leader or was announced. It is zero
	// while the router looks for the leader.
	Leader Target
	// IsAnnounced is true while nodes announce a leader of the group. A change would then be announced too.
	IsAnnounced bool
	// AnsweredAt is when a leader last responded to a call.
	AnsweredAt time.Time
}

// announcement is a leader that nodes have announced. It is zero if there is none.
type announcement struct {
	node raft.NodeID
	term raft.Term
}

// Map is the newest shard map, nil if there is none yet.
func (t Table) Map() *shardmap.Map { return t.routes.current }

// Owner returns the group that gets the requests for a shard, or 0. isHint is true if that rests only on a response of
// the shard's previous group.
func (t Table) Owner(shard shardmap.ShardID) (group raft.GroupID, isHint bool) {
	return t.routes.owner(shard), t.routes.isMoving(shard)
}

// Leadership returns what is known about the leader of a group.
func (t Table) Leadership(group raft.GroupID) Leadership {
	g := t.routes.group(group)
	if g == nil {
		return Leadership{}
	}
	l := Leadership{IsAnnounced: g.announced.node != 0, AnsweredAt: g.answeredAt}
	if g.isConfirmed {
		l.Leader = g.leader
	}
	return l
}

// AnnounceLeader sends a group's requests to the given node. The node 0 withdraws the announcement: requests still go to
// that leader first, but it counts as unknown until it responds.
//
// Repeating an announcement changes nothing, so it does not undo what responses have said since. One that names a group
// or a node which the map lacks counts as withdrawn, so repeat it after each new map.
func (t Table) AnnounceLeader(group raft.GroupID, node raft.NodeID, term raft.Term) {
	g := t.routes.group(group)
	if g == nil {
		return
	}
	leader := t.routes.node(node, "")
	var next announcement
	if leader.Addr != "" {
		next = announcement{node, term}
	}
	previous := g.announced
	if next == previous {
		return
	}
	g.announced = next
	t.routes.changed = true
	switch {
	case next.node != 0:
		g.setLeader(leader, true /* isConfirmed */)
	case g.leader.Node == previous.node:
		g.setLeader(g.leader, false /* isConfirmed */)
	}
}

// AnnounceOwner sends a shard's requests to the given group, unless the router knows that generation or a later one. It
// does nothing if the map lacks the group, so repeat it after each new map.
func (t Table) AnnounceOwner(shard shardmap.ShardID, owner shardmap.Assignment) {
	r := t.routes
	if uint64(shard) >= uint64(len(r.owners)) || owner.Generation <= r.owners[shard].Generation || r.group(owner.Group) == nil {
		return
	}
	if &r.owners[0] == &r.current.Shards[0] {
		// A map must not be modified.
		r.owners = slices.Clone(r.owners)
	}
	r.owners[shard] = owner
	r.dropHint(shard)
	r.changed = true
}
