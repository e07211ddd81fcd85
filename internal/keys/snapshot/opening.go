package snapshot

import (
	"maps"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// spareTimeout is how long an opening waits for a follower. It can do without it.
	spareTimeout = 500 * time.Millisecond
	// spareRoundsMax limits the followers of a group that are asked.
	spareRoundsMax = 2
)

// Options describe a view.
type Options struct {
	// ID is a random number other than 0.
	ID    uint64
	Map   *shardmap.Map
	Scope Scope
	// Peers lists groups to include besides the owners of the scope; see Opening.Peers.
	Peers []raft.GroupID
	// Members returns the nodes of a group that may keep a spare of the view, the best first. If it is nil, the view has no
	// spares, and is lost as soon as one of its nodes cannot be reached.
	Members func(raft.GroupID) []raft.NodeID
	// PrefersSpare reports whether reads should go to a spare first. It must be set if Members is.
	PrefersSpare func(leader, spare raft.NodeID) bool
}

// Opening opens a view. The caller sends the requests of Next, passes their responses to Take, and repeats that until Next
// returns none. It must give up if a request fails that IsNeeded.
type Opening struct {
	options Options
	groups  map[raft.GroupID]*group
	rounds  int
	// cut is the highest moment of any response to HOLD. A router adds the highest one that its client has seen.
	cut   int64
	isCut bool
	// nodes has a group for each node that may have a part of the view.
	nodes map[raft.NodeID]raft.GroupID
}

// group is what an opening knows of a group.
type group struct {
	// leader and spare are the nodes that hold the view, or 0.
	leader, spare raft.NodeID
	// members are those that have not been asked for a spare yet.
	members []raft.NodeID
	shards  *flotillav1.CutShards
}

// Open begins an opening.
func Open(options Options) *Opening {
	o := &Opening{options: options, groups: make(map[raft.GroupID]*group), nodes: make(map[raft.NodeID]raft.GroupID)}
	for _, id := range slices.Concat(sortedGroups(options.Scope.Groups(options.Map)), options.Peers) {
		o.groups[id] = new(group)
		if options.Members != nil {
			o.groups[id].members = options.Members(id)
		}
	}
	return o
}

// IsNeeded reports whether a view cannot be opened without the response to a request.
func IsNeeded(q *flotillav1.Request) bool { return !q.Snapshot.Spare }

// Next returns the requests of the next round.
func (o *Opening) Next() (requests []*flotillav1.Request) {
	o.rounds++
	if o.isCut {
		return nil
	}
	for _, id := range sortedGroups(o.groups) {
		g := o.groups[id]
		if o.rounds == 1 {
			requests = append(requests, o.hold(id))
		}
		if g.spare == g.leader { // The router did not know the leader.
			g.spare = 0
		}
		g.members = slices.DeleteFunc(g.members, func(node raft.NodeID) bool { return node == g.leader })
		if g.spare == 0 && len(g.members) > 0 && o.rounds <= spareRoundsMax {
			requests = append(requests, asSpare(o.hold(id), g.members[0]))
			o.nodes[g.members[0]] = id
			g.members = g.members[1:]
		}
	}
	if len(requests) > 0 {
		return requests
	}
	o.isCut = true
	for _, id := range sortedGroups(o.groups) {
		g := o.groups[id]
		requests = append(requests, toNode(o.request(flotillav1.Snapshot_CUT, id), g.leader))
		if g.spare != 0 {
			requests = append(requests, asSpare(o.request(flotillav1.Snapshot_CUT, id), g.spare))
		}
	}
	return requests
}

func (o *Opening) request(step flotillav1.Snapshot_Step, group raft.GroupID) *flotillav1.Request {
	return &flotillav1.Request{Snapshot: &flotillav1.Snapshot{Step: step, View: o.options.ID, Group: uint64(group), Cut: o.cut}}
}

func (o *Opening) hold(group raft.GroupID) *flotillav1.Request {
	q, scope := o.request(flotillav1.Snapshot_HOLD, group), o.options.Scope
	q.Snapshot.Prefix, q.Snapshot.Shards = scope.Prefix, scope.Shards
	// A view of all shards has the home of each transaction, so its cut is past all acknowledged decisions.
	q.Snapshot.AwaitsIntents = len(scope.Shards) > 0
	return q
}

func toNode(q *flotillav1.Request, node raft.NodeID) *flotillav1.Request {
	q.Snapshot.Nodes = []uint64{uint64(node)}
	return q
}

func asSpare(q *flotillav1.Request, node raft.NodeID) *flotillav1.Request {
	q.Snapshot.Spare = true
	q.TimeoutMs = uint32(spareTimeout.Milliseconds())
	return toNode(q, node)
}

// Take takes the successful response to a request of the last round.
func (o *Opening) Take(q *flotillav1.Request, r *flotillav1.Response) {
	id, node := raft.GroupID(q.Snapshot.Group), raft.NodeID(r.GetNode())
	switch g := o.groups[id]; {
	case o.isCut && q.Snapshot.Spare:
	case o.isCut:
		g.shards = r.GetCutShards()
	case q.Snapshot.Spare:
		g.spare = node
		o.cut = max(o.cut, r.GetMoment()) // The follower has no state of an earlier moment.
	default:
		g.leader = node
		o.cut = max(o.cut, r.GetMoment())
		o.nodes[node] = id
	}
}

// View returns the view after the last round. ok is false if it lacks a shard, which has moved to another group.
func (o *Opening) View() (_ *Snapshot, ok bool) {
	m := *o.options.Map
	m.Shards = make([]shardmap.Assignment, len(m.Shards))
	s := &Snapshot{Map: &m, IsView: true, marks: make(map[raft.GroupID]*flotillav1.Snapshot, len(o.groups))}
	owners := make([]int, len(m.Shards))
	for id, g := range o.groups {
		s.marks[id] = o.mark(id, g)
		for _, shard := range o.shardsOf(g) {
			if int(shard) < len(owners) {
				m.Shards[shard].Group = id
				owners[shard]++
			}
		}
	}
	// A shard can have two owners only after a group was recovered from an earlier state.
	return s, !slices.ContainsFunc(o.options.Scope.shards(&m), func(shard uint32) bool { return owners[shard] != 1 })
}

// shardsOf returns the shards that the view has in a group. One that the group has handed off counts while its target
// still imports it, because nobody has written to it since.
func (o *Opening) shardsOf(g *group) []uint32 {
	shards := slices.Clip(g.shards.GetServed())
	for _, move := range g.shards.GetHandedOff() {
		isSameMove := func(other *flotillav1.CutShards_Move) bool { return other.Shard == move.Shard && other.Id == move.Id }
		if target := o.groups[raft.GroupID(move.Peer)]; target != nil && slices.ContainsFunc(target.shards.GetImporting(), isSameMove) {
			shards = append(shards, move.Shard)
		}
	}
	return shards
}

func (o *Opening) mark(id raft.GroupID, g *group) *flotillav1.Snapshot {
	mark := &flotillav1.Snapshot{View: o.options.ID, Group: uint64(id), Nodes: []uint64{uint64(g.leader)}, Patient: o.options.Members != nil}
	if g.spare != 0 {
		mark.Nodes = append(mark.Nodes, uint64(g.spare))
		if o.options.PrefersSpare(g.leader, g.spare) {
			slices.Reverse(mark.Nodes)
		}
	}
	return mark
}

// Peers returns the groups to which shards of the scope were handed off, and those of Options.Peers. The next opening
// should include them, because the map may lag.
func (o *Opening) Peers() []raft.GroupID {
	peers, scope := slices.Clone(o.options.Peers), o.options.Scope
	for _, g := range o.groups {
		for _, move := range g.shards.GetHandedOff() {
			if _, isInScope := slices.BinarySearch(scope.Shards, move.Shard); isInScope || len(scope.Shards) == 0 {
				peers = append(peers, raft.GroupID(move.Peer))
			}
		}
	}
	slices.Sort(peers)
	return slices.Compact(peers)
}

// ToAllNodes returns a request with the step RENEW or RELEASE for each node of the view.
func (o *Opening) ToAllNodes(step flotillav1.Snapshot_Step) (requests []*flotillav1.Request) {
	for _, node := range slices.Sorted(maps.Keys(o.nodes)) {
		requests = append(requests, toNode(o.request(step, o.nodes[node]), node))
	}
	return requests
}
