package planner

import (
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// layout is an index of the replicas, shards and bytes of each node and each group, from which the planner decides where
// data goes. It is built once for each plan, in linear time, and then updated with each operation that is planned. A weight
// is a relative size: a shard of the usual size weighs 1, and so does a replica of a group of the usual size.
type layout struct {
	sizes  sizes
	nodes  map[raft.NodeID]*nodeUse
	groups map[raft.GroupID]*groupUse
	// routes has one element for each pair of groups between which shards must move. It is sorted by the lowest shard
	// of each.
	routes []*route
	// bytes is the size of one copy of all data.
	bytes int64
	// pendingChanges counts the pending membership changes.
	pendingChanges int
}

// nodeUse holds the replicas and the disk usage of a node. It includes the effect of pending changes.
type nodeUse struct {
	space
	zone string
	// relativeSize is the capacity relative to the median disk. It is exactly 1 if the capacity is close to the median
	// or unknown.
	relativeSize float64
	// cores is 1 if the node has not reported its cores.
	cores float64
	// totalWeight is the total weight of the node's replicas, excluding the config group and groups that are being
	// removed.
	totalWeight float64
	// replicaCount is the number of those replicas.
	replicaCount int
	// incomingReplicas is the number of replicas that the node is receiving.
	incomingReplicas int
}

// add counts the given number of replicas, each with the given weight. A negative number of replicas removes them.
// Replicas of weight 0 are not counted.
func (n *nodeUse) add(weight float64, replicas int) {
	if weight > 0 {
		n.totalWeight += weight * float64(replicas)
		n.replicaCount += replicas
	}
}

// fullness returns how full the node would be with extraWeight added. If all disks and groups are equal, that is
// the number of replicas.
func (n *nodeUse) fullness(extraWeight float64) float64 {
	return (n.totalWeight + extraWeight) / n.relativeSize
}

// groupUse holds the members of a group and the size of its shards.
type groupUse struct {
	nodes []raft.NodeID
	// members is the membership after any pending change.
	members []shardmap.Member
	// shardCount is the number of shards that the group serves.
	shardCount int
	// servedBytes is the total size of those shards, in bytes.
	servedBytes int64
	// servedWeight is their total weight.
	servedWeight float64
	// largestShardBytes is the size of the largest of those shards.
	largestShardBytes int64
	// assignedBytes is the total size of the shards that the config assigns to the group.
	assignedBytes int64
	// weight is the total weight of the assigned shards.
	weight float64
	// replicaWeight is the weight of one replica. It is 1 unless the group is far larger than the others. Shard moves
	// even out smaller differences. If replica placement reacted to those too, the two would undo each other's
	// work.
	replicaWeight float64
}

// route holds the shards that one group serves and that the config assigns to another.
type route struct {
	from, to raft.GroupID
	// shards is sorted.
	shards []shardmap.ShardID
}

func layoutOf(s *topology.State, o topology.Observed) layout {
	l := layout{
		sizes:  sizesOf(s, o),
		nodes:  make(map[raft.NodeID]*nodeUse, len(s.Nodes)),
		groups: make(map[raft.GroupID]*groupUse, len(s.Groups)),
	}
	for _, n := range s.Nodes {
		l.nodeUse(n.ID).zone = n.Zone
	}
	for _, g := range s.Groups {
		l.groups[g.ID] = &groupUse{nodes: nodesOf(g.Members), members: g.Members}
	}
	for _, op := range s.Operations {
		if c, ok := op.Body.(topology.ChangeMembership); ok {
			l.groupUse(c.Group).members = c.Members
			l.pendingChanges++
		}
	}
	l.addShards(s)
	l.addReplicas(s)
	l.addReceived(s, o)
	l.addDisks(s, o)
	l.addMoves(s)
	return l
}

// nodeUse returns the usage of a node, and creates it if necessary. Groups may name nodes that a recovered config group
// does not know.
func (l *layout) nodeUse(id raft.NodeID) *nodeUse {
	n := l.nodes[id]
	if n == nil {
		n = &nodeUse{relativeSize: 1, cores: 1, space: space{spareBytes: unlimitedRoom}}
		l.nodes[id] = n
	}
	return n
}

// groupUse returns the usage of a group, and creates it if necessary.
func (l *layout) groupUse(id raft.GroupID) *groupUse {
	g := l.groups[id]
	if g == nil {
		g = new(groupUse)
		l.groups[id] = g
	}
	return g
}

// bytesOf returns the room that a new replica of a group needs.
func (l *layout) bytesOf(id raft.GroupID) int64 {
	return max(l.groupUse(id).servedBytes, l.groupUse(id).assignedBytes)
}

func (l *layout) addShards(s *topology.State) {
	routes := make(map[[2]raft.GroupID]*route)
	for i, owner := range s.Owners() {
		shard, current := shardmap.ShardID(i), s.Shards[i].Group
		bytes, from := l.sizes.bytes[i], l.groupUse(current)
		to := from
		if current != owner {
			to = l.groupUse(owner)
			r := routes[[2]raft.GroupID{current, owner}]
			if r == nil {
				r = &route{from: current, to: owner}
				routes[[2]raft.GroupID{current, owner}] = r
				l.routes = append(l.routes, r)
			}
			r.shards = append(r.shards, shard)
		}
		l.bytes += bytes
		from.shardCount++
		from.servedBytes += bytes
		from.servedWeight += l.sizes.weight(shard)
		from.largestShardBytes = max(from.largestShardBytes, bytes)
		to.assignedBytes += bytes
		to.weight += l.sizes.weight(shard)
	}
}

func (l *layout) addReplicas(s *topology.State) {
	serving, totalWeight := s.ServingGroups(), 0.0
	for _, id := range serving {
		totalWeight += l.groupUse(id).weight
	}
	for _, g := range s.Groups {
		use := l.groupUse(g.ID)
		if g.ID != raft.ConfigGroup && !g.Leaving {
			use.replicaWeight = dampen(max(1, use.weight*float64(len(serving))/max(1, totalWeight)))
		}
		for _, m := range use.members {
			if m.Learner {
				l.addLearner(g.ID, m.Node)
				continue
			}
			l.nodeUse(m.Node).add(use.replicaWeight, 1)
			l.nodeUse(m.Node).storedBytes += use.servedBytes
		}
	}
}

// addLearner counts a replica that a node is to receive.
func (l *layout) addLearner(group raft.GroupID, node raft.NodeID) {
	n := l.nodeUse(node)
	n.incomingReplicas++
	n.add(l.groupUse(group).replicaWeight, 1)
	n.learnerBytes += l.groupUse(group).servedBytes
}

// release counts a replica that is to leave a node.
func (l *layout) release(group raft.GroupID, node raft.NodeID) {
	n := l.nodeUse(node)
	n.add(l.groupUse(group).replicaWeight, -1)
	n.releasedBytes += l.groupUse(group).assignedBytes
}

// undoRelease reverses the method release.
func (l *layout) undoRelease(group raft.GroupID, node raft.NodeID) {
	n := l.nodeUse(node)
	n.add(l.groupUse(group).replicaWeight, 1)
	n.releasedBytes -= l.groupUse(group).assignedBytes
}

// addReceived counts what unfinished copies have written. Otherwise that would look like the data of other programs, and
// a disk would seem to shrink under a large copy.
func (l *layout) addReceived(s *topology.State, o topology.Observed) {
	for _, g := range o.Groups {
		for _, m := range g.Members {
			if m.Learner {
				l.nodeUse(m.Node).receivedBytes += topology.Choose(isCaughtUp(m), l.groupUse(g.ID).servedBytes, m.WrittenBytes)
			}
		}
	}
	for _, m := range s.MovesUnderWay() {
		holder, bytes := m.To, writtenBytesOf(&o, m.ID, l.sizes.bytes[m.Shard])
		if m.State == topology.MoveServed {
			holder, bytes = m.From, l.sizes.bytes[m.Shard]
		}
		for _, id := range l.groupUse(holder).nodes {
			l.nodeUse(id).receivedBytes += bytes
		}
	}
}

// sameSizeTolerance is the fraction of the median disk by which disks may differ and still count as equal.
const sameSizeTolerance = 0.05

func (l *layout) addDisks(s *topology.State, o topology.Observed) {
	var capacities []int64
	for _, observed := range o.Nodes {
		if n, _ := s.Node(observed.ID); n.State == shardmap.NodeRemoved {
			continue
		}
		n := l.nodeUse(observed.ID)
		n.cores = observed.UsableCores()
		n.measure(observed.Disk)
		if n.capacity > 0 {
			capacities = append(capacities, n.capacity)
		}
	}
	medianCapacity := median(capacities)
	for _, n := range l.nodes {
		if size := float64(n.capacity) / float64(max(1, medianCapacity)); n.capacity > 0 && math.Abs(size-1) > sameSizeTolerance {
			n.relativeSize = size
		}
	}
}

// median returns the median of values, or 0 if there are none. It sorts values in place.
func median[T int64 | uint64](values []T) T {
	if len(values) == 0 {
		return 0
	}
	slices.Sort(values)
	return values[len(values)/2]
}

func (l *layout) addMoves(s *topology.State) {
	for _, r := range l.routes {
		bytes := int64(0)
		for _, shard := range r.shards {
			bytes += l.sizes.bytes[shard]
		}
		l.assign(l.groupUse(r.from).nodes, l.groupUse(r.to).nodes, bytes)
	}
	for _, m := range s.Moves {
		if m.State == topology.MoveOrdered {
			l.addMove(m.To, l.sizes.bytes[m.Shard])
		}
	}
}

// addMove counts a move that has started. A node that is in both of its groups stores the shard twice until it ends.
func (l *layout) addMove(to raft.GroupID, bytes int64) {
	for _, id := range l.groupUse(to).nodes {
		l.nodeUse(id).movingBytes += bytes
	}
}

// roomForMove returns the size of the largest shard that could start to move from the nodes of one group to those of
// another, and the node that limits it.
func (l *layout) roomForMove(from, to []raft.NodeID) (room int64, tightest raft.NodeID) {
	room = math.MaxInt64
	for _, id := range to {
		n := l.nodeUse(id)
		nodeRoom := n.roomNow()
		if slices.Contains(from, id) {
			nodeRoom = l.roomForSecondCopy(n, from, to) - n.learnerBytes - n.movingBytes
		}
		if nodeRoom < room {
			room, tightest = nodeRoom, id
		}
	}
	return room, tightest
}

// roomForSecondCopy returns the room for a shard on a node that is in both groups of its move, and so stores it
// twice until the move ends. If the move frees space on another node, the second copy may exceed fillMax; see
// lendablePart. Otherwise a full cluster could not grow.
func (l *layout) roomForSecondCopy(n *nodeUse, from, to []raft.NodeID) int64 {
	if len(subtractNodes(from, to)) > 0 {
		return max(n.spareBytes, n.lendableBytes)
	}
	return n.spareBytes
}

// assign counts bytes that are to move from the nodes of one group to those of another.
func (l *layout) assign(from, to []raft.NodeID, bytes int64) {
	for _, id := range subtractNodes(to, from) {
		l.nodeUse(id).assignedBytes += bytes
	}
	for _, id := range subtractNodes(from, to) {
		l.nodeUse(id).releasedBytes += bytes
	}
}

// mayAssign reports whether the nodes of a target group have room for bytes that move there from the nodes of a source
// group. The bytes may belong to several shards, of which the largest has largestShardBytes.
func (l *layout) mayAssign(from, to []raft.NodeID, bytes, largestShardBytes int64) bool {
	return !slices.ContainsFunc(to, func(id raft.NodeID) bool {
		if slices.Contains(from, id) {
			return l.roomForSecondCopy(l.nodeUse(id), from, to) < largestShardBytes
		}
		return l.nodeUse(id).roomForBalance() < bytes
	})
}
