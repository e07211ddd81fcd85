package topology

import (
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// layout is an index of what each node and each group has. It is built once for each plan, in time that is
// linear in the size of the cluster. The plan then updates it with what it decides.
type layout struct {
	sizes   sizes
	nodes   map[raft.NodeID]*nodeUse
	groups  map[raft.GroupID]*groupUse
	routes  []*route // in the order of their first shards
	bytes   int64    // of one copy of all data
	changes int      // pending membership changes
	// countsTwice is true if a node in both groups of a move needs room for a second copy. That is so from feature level 5 on.
	countsTwice bool
}

// nodeUse is what a node has, counting pending changes.
type nodeUse struct {
	space
	zone string
	// size is the capacity relative to the usual disk. It is exactly 1 if the disk is nearly that, or not known.
	size  float64
	cores float64 // 1 if they are not known
	// replicas is the sum of the weights of its replicas, without the config group and groups that leave.
	replicas float64
	count    int // of these replicas
	incoming int // replicas that it is receiving
}

// add counts more or fewer replicas of a weight.
func (n *nodeUse) add(weight float64, replicas int) {
	if weight > 0 {
		n.replicas += weight * float64(replicas)
		n.count += replicas
	}
}

// fill is how full the node would be with more replicas. Equal nodes have their number of replicas.
func (n *nodeUse) fill(more float64) float64 { return (n.replicas + more) / n.size }

// groupUse is what a group has.
type groupUse struct {
	nodes    []raft.NodeID
	members  []shardmap.Member // after its pending change
	shards   int               // that it serves
	served   int64             // their bytes
	largest  int64             // bytes of the largest of them
	assigned int64             // bytes of the shards that the config assigns to it
	weight   float64           // their weight
	// replica is the weight of one replica: 1, unless the group is far larger than the others. Smaller
	// differences are evened out by moves of shards. If replicas reacted to them too, each would undo what
	// the other does.
	replica float64
}

// route has the shards that a group serves and the config assigns to another one.
type route struct {
	from, to raft.GroupID
	shards   []shardmap.ShardID // ascending
}

func layoutOf(s *State, o Observed) layout {
	l := layout{
		sizes:  sizesOf(s, o),
		nodes:  make(map[raft.NodeID]*nodeUse, len(s.Nodes)),
		groups: make(map[raft.GroupID]*groupUse, len(s.Groups)),

		countsTwice: s.Has(protocol.Level5),
	}
	for _, n := range s.Nodes {
		l.at(n.ID).zone = n.Zone
	}
	for _, g := range s.Groups {
		l.groups[g.ID] = &groupUse{nodes: nodesOf(g.Members), members: g.Members}
	}
	for _, op := range s.Operations {
		if c, ok := op.Body.(ChangeMembership); ok {
			l.of(c.Group).members = c.Members
			l.changes++
		}
	}
	l.addShards(s)
	l.addReplicas(s)
	l.addDisks(s, o)
	l.addMoves(s)
	return l
}

// at returns what a node has. Groups may name nodes that a recovered config group does not know.
func (l *layout) at(id raft.NodeID) *nodeUse {
	n := l.nodes[id]
	if n == nil {
		n = &nodeUse{size: 1, cores: 1, space: space{spare: unlimited}}
		l.nodes[id] = n
	}
	return n
}

// of returns what a group has.
func (l *layout) of(id raft.GroupID) *groupUse {
	g := l.groups[id]
	if g == nil {
		g = new(groupUse)
		l.groups[id] = g
	}
	return g
}

// bytesOf returns the room that a new replica of a group needs.
func (l *layout) bytesOf(id raft.GroupID) int64 { return max(l.of(id).served, l.of(id).assigned) }

func (l *layout) addShards(s *State) {
	routes := make(map[[2]raft.GroupID]*route)
	for i, owner := range s.owners() {
		shard, at := shardmap.ShardID(i), s.Shards[i].Group
		bytes, from := l.sizes.bytes[i], l.of(at)
		to := from
		if at != owner {
			to = l.of(owner)
			r := routes[[2]raft.GroupID{at, owner}]
			if r == nil {
				r = &route{from: at, to: owner}
				routes[[2]raft.GroupID{at, owner}], l.routes = r, append(l.routes, r)
			}
			r.shards = append(r.shards, shard)
		}
		l.bytes += bytes
		from.shards++
		from.served += bytes
		from.largest = max(from.largest, bytes)
		to.assigned += bytes
		to.weight += l.sizes.weight(shard)
	}
}

func (l *layout) addReplicas(s *State) {
	serving, all := s.servingGroups(), 0.0
	for _, id := range serving {
		all += l.of(id).weight
	}
	for _, g := range s.Groups {
		use := l.of(g.ID)
		if g.ID != raft.ConfigGroup && !g.Leaving {
			use.replica = ifClear(max(1, use.weight*float64(len(serving))/max(1, all)))
		}
		for _, m := range use.members {
			if m.Learner {
				l.addLearner(g.ID, m.Node)
				continue
			}
			l.at(m.Node).add(use.replica, 1)
			l.at(m.Node).stored += use.served
		}
	}
}

// addLearner counts a replica that a node is to receive.
func (l *layout) addLearner(group raft.GroupID, node raft.NodeID) {
	n := l.at(node)
	n.incoming++
	n.add(l.of(group).replica, 1)
	n.learning += l.of(group).served
}

// release counts a replica that is to leave a node.
func (l *layout) release(group raft.GroupID, node raft.NodeID) {
	n := l.at(node)
	n.add(l.of(group).replica, -1)
	n.released += l.of(group).assigned
}

// sameSize is the difference up to which disks count as equal, as a part of the usual one.
const sameSize = 0.05

func (l *layout) addDisks(s *State, o Observed) {
	var capacities []int64
	for _, seen := range o.Nodes {
		if n, _ := s.node(seen.ID); n.State == shardmap.NodeRemoved {
			continue
		}
		n := l.at(seen.ID)
		n.cores = float64(max(1, seen.Cores))
		if seen.Millicores > 0 {
			n.cores = min(n.cores, float64(seen.Millicores)/1000)
		}
		if n.measure(seen.Disk); n.capacity > 0 {
			capacities = append(capacities, n.capacity)
		}
	}
	usual := median(capacities)
	for _, n := range l.nodes {
		if size := float64(n.capacity) / float64(max(1, usual)); n.capacity > 0 && math.Abs(size-1) > sameSize {
			n.size = size
		}
	}
}

// median sorts its argument. It returns 0 for none.
func median[T int64 | uint64](values []T) T {
	if len(values) == 0 {
		return 0
	}
	slices.Sort(values)
	return values[len(values)/2]
}

func (l *layout) addMoves(s *State) {
	for _, r := range l.routes {
		bytes := int64(0)
		for _, shard := range r.shards {
			bytes += l.sizes.bytes[shard]
		}
		l.assign(l.of(r.from).nodes, l.of(r.to).nodes, bytes)
	}
	for _, m := range s.Moves {
		if m.State == MoveOrdered {
			l.addMove(m.From, m.To, l.sizes.bytes[m.Shard])
		}
	}
}

// addMove counts a move that has started.
func (l *layout) addMove(from, to raft.GroupID, bytes int64) {
	for _, id := range l.of(to).nodes {
		if l.countsTwice || !slices.Contains(l.of(from).nodes, id) {
			l.at(id).moving += bytes
		}
	}
}

// roomForMove returns the largest shard that could start to move from the nodes of one group to those of another, and
// the node that limits it.
func (l *layout) roomForMove(from, to []raft.NodeID) (room int64, tightest raft.NodeID) {
	room = math.MaxInt64
	for _, id := range to {
		n := l.at(id)
		has := n.roomNow()
		if slices.Contains(from, id) {
			has = l.roomForSecondCopy(n, from, to) - n.learning - n.moving
		}
		if has < room {
			room, tightest = has, id
		}
	}
	return room, tightest
}

// roomForSecondCopy returns the room for a shard on a node that is in both groups of its move, and so has it twice until
// the move ends. If the move frees another disk, it may borrow space. Otherwise a full cluster could not grow.
func (l *layout) roomForSecondCopy(n *nodeUse, from, to []raft.NodeID) int64 {
	switch {
	case !l.countsTwice:
		return unlimited
	case len(gainers(from, to)) > 0:
		return max(n.spare, n.lendable)
	}
	return n.spare
}

// assign counts bytes that are to move from the nodes of one group to those of another.
func (l *layout) assign(from, to []raft.NodeID, bytes int64) {
	for _, id := range gainers(to, from) {
		l.at(id).assigned += bytes
	}
	for _, id := range gainers(from, to) {
		l.at(id).released += bytes
	}
}

// mayAssign reports whether the nodes of a group have room for more bytes from those of another. largest is the size of
// the largest shard among these bytes.
func (l *layout) mayAssign(from, to []raft.NodeID, bytes, largest int64) bool {
	return !slices.ContainsFunc(to, func(id raft.NodeID) bool {
		if slices.Contains(from, id) {
			return l.roomForSecondCopy(l.at(id), from, to) < largest
		}
		return l.at(id).roomForBalance() < bytes
	})
}
