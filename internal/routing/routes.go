package routing

import (
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Target is a node to talk to.
type Target struct {
	// Node is 0 if the node's ID is unknown.
	Node raft.NodeID
	Addr string
}

// routes says which group serves a shard and where its members are. It combines the
// shard map with what answers have said since.
type routes struct {
	// current is nil until the first map arrives.
	current *shardmap.Map
	owners  []shardmap.Assignment
	hints   map[shardmap.ShardID]moveHint
	// groups is filled on demand by the method group.
	groups map[raft.GroupID]*groupRoute
	// zone is Options.PreferZone.
	zone string
	// changed is true if what a Table shows may have changed since the last call of Router.Take.
	changed bool
	// sharedLeft counts the lone transactions that should still be shared.
	sharedLeft int
	// sharedProbedAt is when the group that decides them was last probed, and sharedSilentSince when it was first probed after
	// a response.
	sharedProbedAt, sharedSilentSince time.Time
}

// moveHint is where a shard has moved or is about to move, according to the group that
// had it. The hint holds until a map has a newer owner, or until dropHint removes it.
type moveHint struct {
	// mapGeneration is the shard's generation in the map when the hint was recorded.
	mapGeneration shardmap.Generation
	group         raft.GroupID
}

// groupRoute is where a group's replicas are and which one leads.
type groupRoute struct {
	// revision is the revision of the map from which members was built.
	revision uint64
	// members lists the voters: the preferred leader first, and the others by replica ID.
	members []Target
	// leader has an empty Addr if the leader is unknown.
	leader Target
	// isConfirmed is true if the leader has responded as such, or is announced. It is false if another member has only
	// named it.
	isConfirmed bool
	announced   announcement
	// changed points to routes.changed.
	changed *bool
	// candidateIndex selects the member to try while the leader is unknown.
	candidateIndex int
	// readerIndex selects the member for follower reads, round robin.
	readerIndex int
	// questionIndex selects the member for the next question, and questionAt is its earliest time; see failover.go.
	questionIndex int
	questionAt    time.Time
	// lockedAt is when the group last refused a Prepare because of a lock.
	lockedAt time.Time
	// answeredAt is when a leader last responded.
	answeredAt  time.Time
	position    Position
	failedSpare failedSpare
	local       localReads
	batchers    [frame.KindCount]batcher
}

// update takes a new map. It returns false and does nothing if the map is not newer, or
// belongs to another cluster: a cluster's ID and its number of shards never change.
func (r *routes) update(m *shardmap.Map) bool {
	if m == nil || len(m.Shards) == 0 {
		return false
	}
	if r.current != nil && (m.Revision <= r.current.Revision || m.ClusterID != r.current.ClusterID || len(m.Shards) != len(r.owners)) {
		return false
	}
	r.owners = mergeOwners(r.owners, m.Shards)
	r.current = m
	r.changed = true
	for id, hint := range r.hints {
		if r.owners[id].Generation > hint.mapGeneration {
			delete(r.hints, id)
		}
	}
	if len(r.groups) > len(m.Groups) {
		// Some groups have been removed.
		maps.DeleteFunc(r.groups, func(id raft.GroupID, _ *groupRoute) bool { return r.group(id) == nil })
	}
	return true
}

// sharding returns how keys are assigned to shards. There must be a map.
func (r *routes) sharding() shardmap.Sharding { return r.current.Sharding() }

// mergeOwners keeps the assignment with the higher generation for each shard, even if
// the other one comes from a newer map. It modifies neither slice, and usually returns incoming.
func mergeOwners(known, incoming []shardmap.Assignment) []shardmap.Assignment {
	if len(known) == 0 || &known[0] == &incoming[0] {
		return incoming
	}
	merged := incoming
	for i, a := range known {
		if a.Generation <= incoming[i].Generation {
			continue
		}
		if &merged[0] == &incoming[0] {
			merged = slices.Clone(incoming)
		}
		merged[i] = a
	}
	return merged
}

// group is the route to a group, nil if the current map does not have the group. Routes
// are made on demand: a cluster may have thousands of groups, and few are used between
// two maps.
func (r *routes) group(id raft.GroupID) *groupRoute {
	route := r.groups[id]
	if r.current == nil {
		return route
	}
	if route != nil && route.revision == r.current.Revision {
		return route
	}
	g, ok := r.current.Group(id)
	if !ok {
		delete(r.groups, id)
		return nil
	}
	if route == nil {
		route = &groupRoute{changed: &r.changed}
		r.groups[id] = route
	}
	route.revision = r.current.Revision
	route.members = membersOf(r.current, g)
	route.local.setMembers(route.members, r.inZone)
	if r.isDisplaced(route.leader) {
		route.forgetLeader()
	}
	return route
}

// nodesAt returns the nodes that have an address in the map. There are several if one has taken the address of another
// that is down.
func (r *routes) nodesAt(addr string) (nodes []raft.NodeID) {
	for _, n := range r.current.Nodes {
		if n.Addr == addr && n.State != shardmap.NodeRemoved {
			nodes = append(nodes, n.ID)
		}
	}
	return nodes
}

// isDisplaced reports whether, according to the map, another node has taken over the target's address.
func (r *routes) isDisplaced(t Target) bool {
	n, ok := r.current.Node(t.Node)
	if t.Node == 0 {
		return false
	}
	if ok && n.Addr == t.Addr && n.State != shardmap.NodeRemoved {
		return false
	}
	return len(r.nodesAt(t.Addr)) > 0
}

// inZone reports whether a member is in the preferred zone.
func (r *routes) inZone(m Target) bool {
	if r.zone == "" {
		return false
	}
	n, _ := r.current.Node(m.Node)
	return n.Zone == r.zone
}

func membersOf(m *shardmap.Map, g shardmap.Group) []Target {
	var members []Target
	for _, member := range g.Members {
		node, ok := m.Node(member.Node)
		if !ok || member.Learner || node.Addr == "" {
			continue
		}
		t := Target{Node: node.ID, Addr: node.Addr}
		if node.ID == g.Preferred {
			members = slices.Insert(members, 0, t)
		} else {
			members = append(members, t)
		}
	}
	return members
}

// owner is the group that serves a shard as far as is known, 0 if none does.
func (r *routes) owner(shard shardmap.ShardID) raft.GroupID {
	if hint, ok := r.hints[shard]; ok {
		return hint.group
	}
	return r.owners[shard].Group
}

// isMoving reports whether a shard has another owner than the map says, or is about to get one.
func (r *routes) isMoving(shard shardmap.ShardID) bool {
	_, hinted := r.hints[shard]
	return hinted
}

// recordMove records oldGroup's hint that a shard has moved to newGroup. If oldGroup is not the known owner, the
// request took an outdated route, and the hint is ignored. recordMove reports whether the shard's route now leads away
// from oldGroup.
func (r *routes) recordMove(shard shardmap.ShardID, oldGroup, newGroup raft.GroupID) bool {
	switch {
	case r.owner(shard) != oldGroup || newGroup == oldGroup:
	case newGroup == 0:
		// The group does not know the shard. Drop the hint now, because a map that corrects it may never arrive.
		r.dropHint(shard)
	default:
		r.hints[shard] = moveHint{mapGeneration: r.owners[shard].Generation, group: newGroup}
		r.changed = true
	}
	return r.owner(shard) != oldGroup
}

// dropHint routes a shard to the owner in the map again, because the group in the hint is
// not in the map or does not answer. If the shard has moved there after all, the owner
// says so again.
func (r *routes) dropHint(shard shardmap.ShardID) {
	r.changed = r.changed || r.isMoving(shard)
	delete(r.hints, shard)
}

// node returns the Target for a node ID. It uses the address in the map, or addr if the map has none.
func (r *routes) node(id raft.NodeID, addr string) Target {
	if n, ok := r.current.Node(id); ok && id != 0 && n.Addr != "" {
		return Target{Node: id, Addr: n.Addr}
	}
	return Target{Node: id, Addr: addr}
}

// leaderOrCandidate is the leader, or the next member to try if the leader is not known.
func (g *groupRoute) leaderOrCandidate(usable func(addr string) bool) Target {
	if g.leader.Addr != "" {
		return g.leader
	}
	return g.pick(&g.candidateIndex, usable)
}

// reader is the member for a read that any replica may answer: the one on the preferred
// node, or else each in turn.
func (g *groupRoute) reader(preferredNode raft.NodeID, usable func(addr string) bool) Target {
	for _, m := range g.members {
		if m.Node == preferredNode && preferredNode != 0 && usable(m.Addr) {
			return m
		}
	}
	g.readerIndex++
	return g.pick(&g.readerIndex, usable)
}

// pick returns the first usable member at or after the cursor, and moves the cursor to it. If none is usable, it
// returns the member at the cursor.
func (g *groupRoute) pick(cursor *int, usable func(addr string) bool) Target {
	if len(g.members) == 0 {
		return Target{}
	}
	for i := range g.members {
		index := (*cursor + i) % len(g.members)
		if usable(g.members[index].Addr) {
			*cursor = index
			return g.members[index]
		}
	}
	return g.members[*cursor%len(g.members)]
}

// recordNotLeader records that a member is not the leader, and which leader it named. It ignores the answer if another
// member has become known as the leader since.
func (g *groupRoute) recordNotLeader(member, namedLeader Target) {
	if g.leader.Addr != "" && g.leader.Addr != member.Addr {
		return
	}
	g.forgetLeader()
	if namedLeader.Addr != "" && namedLeader.Addr != member.Addr {
		g.setLeader(namedLeader, false /* isConfirmed */)
		return
	}
	g.skip(member)
}

// skip moves on from a member that could not serve a request.
func (g *groupRoute) skip(member Target) {
	if g.leader.Addr == member.Addr {
		g.forgetLeader()
	}
	if n := len(g.members); n > 0 && g.members[g.candidateIndex%n].Addr == member.Addr {
		g.candidateIndex = (g.candidateIndex + 1) % n
	}
}

// recordLeaderAnswer records that a member answered a request that only a leader can answer.
func (g *groupRoute) recordLeaderAnswer(member Target) {
	switch {
	case g.leader.Addr == "":
		g.setLeader(member, true /* isConfirmed */)
	case !g.isConfirmed && g.leader.Addr == member.Addr:
		g.setLeader(g.leader, true /* isConfirmed */)
	}
}

func (g *groupRoute) forgetLeader() { g.setLeader(Target{}, false /* isConfirmed */) }

func (g *groupRoute) setLeader(leader Target, isConfirmed bool) {
	if isConfirmed || g.isConfirmed {
		*g.changed = true
	}
	g.leader = leader
	g.isConfirmed = isConfirmed
}

// hasAnswered reports whether a group has responded to some request within answerAgeMax.
func (r *routes) hasAnswered(now time.Time, id raft.GroupID) bool {
	g := r.group(id)
	return g != nil && now.Sub(g.answeredAt) <= answerAgeMax
}

func (r *routes) hasMembers(id raft.GroupID) bool {
	g := r.group(id)
	return g != nil && len(g.members) > 0
}
