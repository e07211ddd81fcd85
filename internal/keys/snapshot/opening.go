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
	// An opening waits only briefly for a follower, because another one can take its place. It waits longer if it has to ask
	// one that has failed before. No follower is asked a third time.
	firstSpareTimeout  = 500 * time.Millisecond
	secondSpareTimeout = 2 * time.Second
	// After sparesPatience, or half of its time, a read does without the spares that fail.
	sparesPatience = 5 * time.Second
)

// Options describe a view.
type Options struct {
	// ID is a random number other than 0.
	ID    uint64
	Map   *shardmap.Map
	Scope Scope
	// Earlier is the previous opening of the same read, which has failed. It may be nil.
	Earlier *Opening
	// TimeLeft is how long the caller can still wait.
	TimeLeft time.Duration
	// Members returns the nodes of a group that may keep a spare of the view, the best first. If it is nil, the view has no
	// spares, and is lost as soon as one of its nodes cannot be reached.
	Members func(raft.GroupID) []raft.NodeID
	// PrefersSpare reports whether reads should go to a spare first. It must be set if Members is.
	PrefersSpare func(leader, spare raft.NodeID) bool
}

// Opening opens a view. The caller sends the requests of Next, passes their responses to Take, and repeats that until Next
// returns none. If a request fails, the caller passes it to Fail.
type Opening struct {
	options Options
	groups  map[raft.GroupID]*group
	stage   stage
	// cut is the highest moment of any response to HOLD. A router adds the highest one that its client has seen.
	cut int64
	// nodes has a group for each node that may have a part of the view.
	nodes map[raft.NodeID]raft.GroupID
	// failures counts how often each follower has failed, also in earlier openings.
	failures map[follower]int
	// timeReserve is the Options.TimeLeft below which the view may lack spares.
	timeReserve time.Duration
}

// stage says which requests an opening has sent last.
type stage byte

const (
	holding stage = iota
	cuttingLeaders
	// Spares come last, when all that they need is committed. So they can respond when they are ready to be read.
	cuttingSpares
)

type follower struct {
	group raft.GroupID
	node  raft.NodeID
}

// group is what an opening knows of a group.
type group struct {
	// leader and spare are the nodes that hold the view, or 0.
	leader, spare raft.NodeID
	// candidates are the nodes that may keep the spare, the best first.
	candidates []raft.NodeID
	shards     *flotillav1.CutShards
}

// Open begins an opening.
func Open(options Options) *Opening {
	o := &Opening{
		groups: make(map[raft.GroupID]*group), nodes: make(map[raft.NodeID]raft.GroupID), failures: make(map[follower]int),
		timeReserve: options.TimeLeft - min(options.TimeLeft/2, sparesPatience),
	}
	ids := sortedGroups(options.Scope.Groups(options.Map))
	if earlier := options.Earlier; earlier != nil {
		ids, o.failures, o.timeReserve = append(ids, earlier.peers(options.Map)...), earlier.failures, earlier.timeReserve
	}
	options.Earlier = nil // A chain of openings would grow with each retry.
	o.options = options
	for _, id := range ids {
		o.groups[id] = &group{candidates: o.candidates(id)}
	}
	return o
}

func (o *Opening) candidates(id raft.GroupID) []raft.NodeID {
	if o.options.Members == nil {
		return nil
	}
	failures := func(node raft.NodeID) int { return o.failures[follower{id, node}] }
	nodes := slices.DeleteFunc(o.options.Members(id), func(node raft.NodeID) bool { return failures(node) > 1 })
	slices.SortStableFunc(nodes, func(a, b raft.NodeID) int { return failures(a) - failures(b) })
	return nodes
}

// Next returns the requests of the next round.
func (o *Opening) Next() (requests []*flotillav1.Request) {
	switch o.stage {
	case holding:
		if requests = o.holds(); len(requests) > 0 {
			return requests
		}
		o.stage = cuttingLeaders
		for _, id := range sortedGroups(o.groups) {
			requests = append(requests, toNode(o.request(flotillav1.Snapshot_CUT, id), o.groups[id].leader))
		}
	case cuttingLeaders:
		o.stage = cuttingSpares
		for _, id := range sortedGroups(o.groups) {
			if spare := o.groups[id].spare; spare != 0 {
				requests = append(requests, o.asSpare(o.request(flotillav1.Snapshot_CUT, id), spare))
			}
		}
	}
	return requests
}

// holds returns the requests for the replicas that do not hold yet.
func (o *Opening) holds() (requests []*flotillav1.Request) {
	for _, id := range sortedGroups(o.groups) {
		g := o.groups[id]
		if g.leader == 0 {
			requests = append(requests, o.hold(id))
		}
		if g.spare == g.leader { // The best candidate has turned out to be the leader.
			g.spare = 0
		}
		g.candidates = slices.DeleteFunc(g.candidates, func(node raft.NodeID) bool { return node == g.leader })
		if g.spare == 0 && len(g.candidates) > 0 {
			requests = append(requests, o.asSpare(o.hold(id), g.candidates[0]))
			o.nodes[g.candidates[0]] = id
			g.candidates = g.candidates[1:]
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

func (o *Opening) asSpare(q *flotillav1.Request, node raft.NodeID) *flotillav1.Request {
	timeout := firstSpareTimeout
	if o.failures[follower{raft.GroupID(q.Snapshot.Group), node}] > 0 {
		// The router gives up at once if a node seems silent, which a new connection to another zone may.
		timeout, q.Snapshot.Patient = secondSpareTimeout, true
	}
	q.Snapshot.Spare, q.TimeoutMs = true, uint32(max(min(timeout, o.options.TimeLeft/4).Milliseconds(), 1))
	return toNode(q, node)
}

// Take takes the successful response to a request of the last round.
func (o *Opening) Take(q *flotillav1.Request, r *flotillav1.Response) {
	id, node := raft.GroupID(q.Snapshot.Group), raft.NodeID(r.GetNode())
	switch g := o.groups[id]; {
	case o.stage == cuttingSpares:
	case o.stage == cuttingLeaders:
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

// Failure is what follows a failed request.
type Failure byte

const (
	// GoesOn means that the view does without a spare of that group.
	GoesOn Failure = iota
	// NeedsAnotherSpare means that the caller should start a new opening.
	NeedsAnotherSpare
	// Fatal is the failure of a leader.
	Fatal
)

// Fail takes a request of the last round that has failed.
func (o *Opening) Fail(q *flotillav1.Request) Failure {
	if !q.Snapshot.Spare {
		return Fatal
	}
	id := raft.GroupID(q.Snapshot.Group)
	o.failures[follower{id, raft.NodeID(q.Snapshot.Nodes[0])}]++
	if o.options.TimeLeft >= o.timeReserve {
		return NeedsAnotherSpare
	}
	o.groups[id].spare, o.groups[id].candidates = 0, nil
	return GoesOn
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

// peers returns the groups that the next opening should include, because its map may lag: those to which shards of the scope
// were handed off, and those of this opening that its own map did not ask for.
func (o *Opening) peers(next *shardmap.Map) (peers []raft.GroupID) {
	scope := o.options.Scope
	owners := scope.Groups(o.options.Map)
	for id, g := range o.groups {
		if _, isOwner := owners[id]; !isOwner {
			peers = append(peers, id)
		}
		for _, move := range g.shards.GetHandedOff() {
			if _, isInScope := slices.BinarySearch(scope.Shards, move.Shard); isInScope || len(scope.Shards) == 0 {
				peers = append(peers, raft.GroupID(move.Peer))
			}
		}
	}
	slices.Sort(peers)
	return slices.DeleteFunc(slices.Compact(peers), func(id raft.GroupID) bool { _, isKnown := next.Group(id); return !isKnown })
}

// ToAllNodes returns a request with the step RENEW or RELEASE for each node of the view.
func (o *Opening) ToAllNodes(step flotillav1.Snapshot_Step) (requests []*flotillav1.Request) {
	for _, node := range slices.Sorted(maps.Keys(o.nodes)) {
		requests = append(requests, toNode(o.request(step, o.nodes[node]), node))
	}
	return requests
}
