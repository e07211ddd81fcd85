package planner

import (
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// checkRoomForReplica refuses an operator's command (order) to move a replica if the disk of the node c.To lacks room for
// it. An order that fails c.Check passes here, because it is refused for that reason anyway.
func checkRoomForReplica(c topology.MoveReplica, s *topology.State, o topology.Observed) error {
	g, _ := s.Group(c.Group)
	if c.Check(s) != nil || g.HasMember(c.To) || g.ID == raft.ConfigGroup {
		return nil
	}
	l := layoutOf(s, o)
	if bytes, room := l.bytesOf(g.ID), max(0, l.nodeUse(c.To).roomNow()); bytes > room {
		return topology.Stalef("there is no room for a replica of group %d: it has %s, and node %d has room for %s",
			g.ID, bytesize.Text(bytes), phrase.Node(c.To), bytesize.Text(room))
	}
	return nil
}

// checkRoomForShards refuses the order if a shard cannot start to move, or if a disk would be too full after all moves.
func checkRoomForShards(c topology.MoveShards, s *topology.State, o topology.Observed) error {
	if c.Check(s) != nil {
		return nil
	}
	before, moving := layoutOf(s, o), s.MovingShards()
	growth := make(map[raft.NodeID]int64)
	for _, r := range c.Shards {
		from, owner := s.Shards[r.Shard].Group, s.Owners()[r.Shard]
		if r.To == 0 || r.To == owner {
			continue
		}
		for _, node := range before.groupUse(r.To).nodes {
			growth[node] += before.sizes.bytes[r.Shard]
		}
		for _, node := range before.groupUse(owner).nodes {
			growth[node] -= before.sizes.bytes[r.Shard]
		}
		if m, isMoving := moving[r.Shard]; r.To == from || (isMoving && m.To == r.To) {
			continue
		}
		if err := checkRoomForShard(r, s, &before); err != nil {
			return err
		}
	}
	for _, n := range s.Nodes {
		use := before.nodeUse(n.ID)
		if room := max(0, use.room()+use.releasedBytes); growth[n.ID] > room {
			return topology.Stalef("there is no room for these shards: node %d (%s) would get %s more, and has room for %s. "+
				"Move fewer shards, enlarge the disk or delete data first", n.ID, n.Name, bytesize.Text(growth[n.ID]), bytesize.Text(room))
		}
	}
	return nil
}

// checkRoomForShard refuses to move a shard that does not fit on a node of the group r.To.
func checkRoomForShard(r topology.Reassigned, s *topology.State, l *layout) error {
	bytes := l.sizes.bytes[r.Shard]
	room, node := l.roomForMove(l.groupUse(s.Shards[r.Shard].Group).nodes, l.groupUse(r.To).nodes)
	if bytes <= max(0, room) {
		return nil
	}
	n, _ := s.Node(node)
	return topology.Stalef("there is no room for shard %d in group %d: it has %s, and node %d (%s) has room for %s. "+
		"A node in both groups holds the shard twice until the move ends. Wait for other copies, enlarge the disk or delete data first",
		r.Shard, r.To, bytesize.Text(bytes), node, n.Name, bytesize.Text(max(0, room)))
}
