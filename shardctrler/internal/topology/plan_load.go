package topology

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// These are the thresholds of balancing by load. Shards move only if that makes a clear and lasting difference.
const (
	// loadSettle is how long loads must have been measured, shards must have been at rest, and a group must have
	// been overloaded, before load is balanced.
	loadSettle = 30 * time.Second
	// overloadMin is the load below which a group is never overloaded.
	overloadMin = 1_000
	// A group is overloaded if its load exceeds overloadFactor times the mean.
	overloadFactor = 1.25
	// loadGain is the fraction by which a plan must reduce the highest load.
	loadGain = 0.10
	// movableLoadMin is the fraction of the mean load below which a shard is not moved.
	movableLoadMin = 0.001
	// isolateLoadMin is the fraction of a group's load that the other shards in the group of a hot shard must have
	// together. If they have less, they are not moved away.
	isolateLoadMin = 0.2
	// reassignsMax limits the shards of one Reassign. The rest follow when these have settled.
	reassignsMax = 256
)

// atRest reports whether nothing else is planned, no shard has moved for a while, and all loads are known.
func (p *planner) atRest() bool {
	s := p.state
	anyMoves := len(p.routes) > 0 || len(s.MovingShards()) > 0
	if len(s.Config().Owners) == 0 || p.observed.Quiet < loadSettle || anyMoves || len(p.operations) > 0 || !p.balances() {
		return false
	}
	return !slices.ContainsFunc(s.replicaGroups(), func(g Group) bool {
		observed, _ := p.group(g.ID)
		return !g.Leaving && (!g.Born || observed.Leader == 0 || observed.Measured < loadSettle)
	})
}

// balanceLoad moves shards away from groups that have far more load than the others.
func (p *planner) balanceLoad() {
	s := p.state
	if !p.atRest() {
		return
	}
	config, groups := s.Config(), s.servingGroups()
	b := &loadBalance{weights: make(map[raft.GroupID]uint64), hottest: make(map[raft.GroupID]placedShard)}
	for _, id := range groups {
		observed, _ := p.group(id)
		for _, l := range ownLoads(s.Shards, id, observed.Loads) {
			b.weights[id] += l.weight()
			if _, pinned := slices.BinarySearch(config.Pinned, l.Shard); !pinned {
				b.shards = append(b.shards, placedShard{l.Shard, id, l.weight()})
			}
			if b.hottest[id].weight < l.weight() {
				b.hottest[id] = placedShard{l.Shard, id, l.weight()}
			}
		}
	}
	if e := config.Expected; e.Group != 0 && !config.Noted {
		load, others := b.weights[e.Group], uint64(0)
		for g, weight := range b.weights {
			if g != e.Group {
				others = max(others, weight)
			}
		}
		p.add(NoteEffect{config.Num, load, others}, "config %d was expected to leave group %d with a load of %d; it has %d, and no other group has more than %d",
			config.Num, e.Group, e.Weight, load, others)
		return
	}
	b.isHot = func(id raft.GroupID) bool { observed, _ := p.group(id); return observed.Hot() }
	// Assume that the target may get all shards of the source.
	b.hasRoom = func(to, from raft.GroupID) bool {
		return to == from || p.mayAssign(p.groupUse(from).nodes, p.groupUse(to).nodes, p.groupUse(from).served, p.groupUse(from).largest)
	}
	b.balance(groups)
	if len(b.moved) > 0 {
		expected := Expectation{b.reliefs[0].group, b.weights[b.reliefs[0].group]}
		p.add(Reassign{Config: config.Num, Shards: b.moved, Expected: expected}, "%s", b.reason())
	}
}

// Overloaded returns the groups that have far more load than the others.
func Overloaded(s *State, o Observed) map[raft.GroupID]bool {
	type group struct {
		id     raft.GroupID
		weight uint64
	}
	var groups []group
	sum := uint64(0)
	for _, g := range o.Groups {
		if g.Measured > 0 {
			groups = append(groups, group{g.ID, loadAt(s, g)})
			sum += groups[len(groups)-1].weight
		}
	}
	slices.SortStableFunc(groups, func(a, b group) int { return cmp.Compare(b.weight, a.weight) })
	overloaded := make(map[raft.GroupID]bool)
	// Each group is compared with the mean of the groups that have at most its load.
	for i, g := range groups {
		if g.weight < overloadMin || float64(g.weight)*float64(len(groups)-i) <= overloadFactor*float64(sum) {
			break
		}
		overloaded[g.id] = true
		sum -= g.weight
	}
	return overloaded
}

// loadBalance is one attempt to balance the loads.
type loadBalance struct {
	weights map[raft.GroupID]uint64
	// hottest holds the shard with the most load in each group, pinned or not.
	hottest map[raft.GroupID]placedShard
	// shards are the shards that may move.
	shards []placedShard
	moved  []Reassigned
	// limit is the maximum length of moved.
	limit   int
	isHot   func(raft.GroupID) bool
	hasRoom func(to, from raft.GroupID) bool

	// reliefs is ordered by load, highest first.
	reliefs []relief
}

// placedShard is a shard with its load and its group.
type placedShard struct {
	shard  shardmap.ShardID
	group  raft.GroupID
	weight uint64
}

// relief describes how the load of one overloaded group is reduced.
type relief struct {
	group               raft.GroupID
	mean, before, after uint64
	// hot is the shard that causes most of the group's load. Its weight is 0 if there is none.
	hot placedShard
	// shards is the number of shards that leave the group.
	shards int
}

// balance relieves the groups in the order of their load, highest first. It usually moves the shards that even out
// the groups best. If a single shard has more load than a group should have, moving it would not help, so the
// other shards of its group move away instead. A group drops out of the mean once it has been handled.
func (b *loadBalance) balance(groups []raft.GroupID) {
	remaining := slices.Clone(groups)
	b.limit = reassignsMax
	for len(remaining) > 1 && len(b.moved) < b.limit {
		sum := uint64(0)
		for _, g := range remaining {
			sum += b.weights[g]
		}
		r := relief{mean: sum / uint64(len(remaining))}
		r.group = b.extreme(remaining, func(a, other uint64) bool { return a > other })
		r.before = b.weights[r.group]
		if r.before < overloadMin || float64(r.before) <= overloadFactor*float64(r.mean) {
			break
		}
		takers := slices.DeleteFunc(slices.Clone(remaining), func(g raft.GroupID) bool { return !b.hasRoom(g, r.group) })
		if unlimitedRelief := r; b.isHot(r.group) && len(takers) > 1 && b.clone(len(b.shards)).relieve(&unlimitedRelief, takers) {
			// Move only up to the limit now. The rest follow when these shards have settled.
			attempt := b.clone(b.limit)
			attempt.relieve(&r, takers)
			r.shards = len(attempt.moved) - len(b.moved)
			b.weights, b.shards, b.moved = attempt.weights, attempt.shards, attempt.moved
			b.reliefs = append(b.reliefs, r)
		}
		remaining = slices.DeleteFunc(remaining, func(g raft.GroupID) bool { return g == r.group })
	}
	slices.SortFunc(b.moved, func(a, b Reassigned) int { return cmp.Compare(a.Shard, b.Shard) })
}

// clone returns a copy of b for a tentative plan, with a limit of at least the given one.
func (b *loadBalance) clone(limit int) *loadBalance {
	return &loadBalance{weights: maps.Clone(b.weights), hottest: b.hottest, shards: slices.Clone(b.shards), moved: slices.Clone(b.moved), limit: max(limit, b.limit)}
}

// relieve moves shards of a group to the groups with the lowest load, and reports
// whether that is worthwhile.
func (b *loadBalance) relieve(r *relief, remaining []raft.GroupID) bool {
	if hot := b.hottest[r.group]; hot.weight > r.mean && 2*hot.weight > r.before {
		r.hot = hot
		b.isolate(r, remaining)
		return float64(r.before-b.weights[r.group]) >= isolateLoadMin*float64(r.before)
	}
	b.evenOut(r, remaining)
	return float64(r.after) <= (1-loadGain)*float64(r.before)
}

// evenOut moves the shards that even out the loads best, until the group has about the
// mean.
func (b *loadBalance) evenOut(r *relief, remaining []raft.GroupID) {
	for len(b.moved) < b.limit && b.weights[r.group] > r.mean {
		to := b.idlest(remaining)
		best, lowest := -1, b.weights[r.group]
		for i, s := range b.shards {
			if !b.movable(s, r) {
				continue
			}
			if after := max(b.weights[r.group]-s.weight, b.weights[to]+s.weight); after < lowest {
				best, lowest = i, after
			}
		}
		if best < 0 {
			break
		}
		b.move(r, best, to)
	}
	r.after = max(r.after, b.weights[r.group])
}

// isolate moves all shards of the group except the hot one, the heaviest first.
func (b *loadBalance) isolate(r *relief, remaining []raft.GroupID) {
	var neighbours []int
	for i, s := range b.shards {
		if b.movable(s, r) && s.shard != r.hot.shard {
			neighbours = append(neighbours, i)
		}
	}
	slices.SortStableFunc(neighbours, func(i, j int) int { return cmp.Compare(b.shards[j].weight, b.shards[i].weight) })
	for _, i := range neighbours[:min(len(neighbours), b.limit-len(b.moved))] {
		b.move(r, i, b.idlest(remaining))
	}
}

func (b *loadBalance) movable(s placedShard, r *relief) bool {
	return s.group == r.group && float64(s.weight) >= movableLoadMin*float64(r.mean)
}

// move assigns a shard to a group.
func (b *loadBalance) move(r *relief, i int, to raft.GroupID) {
	s := &b.shards[i]
	b.weights[s.group] -= s.weight
	b.weights[to] += s.weight
	s.group = to
	if i := slices.IndexFunc(b.moved, func(m Reassigned) bool { return m.Shard == s.shard }); i >= 0 {
		// This plan has already moved the shard once.
		b.moved[i].To = to
	} else {
		b.moved = append(b.moved, Reassigned{s.shard, to})
	}
	r.after = max(r.after, b.weights[to])
}

func (b *loadBalance) idlest(groups []raft.GroupID) raft.GroupID {
	return b.extreme(groups, func(a, other uint64) bool { return a < other })
}

// extreme returns the group whose load is the best according to isBetter. Ties go to the lowest ID.
func (b *loadBalance) extreme(groups []raft.GroupID, isBetter func(a, other uint64) bool) raft.GroupID {
	best := groups[0]
	for _, g := range groups[1:] {
		if isBetter(b.weights[g], b.weights[best]) {
			best = g
		}
	}
	return best
}

// reasonsMax limits how many groups a reason explains.
const reasonsMax = 4

func (b *loadBalance) reason() string {
	var texts []string
	for i, r := range b.reliefs {
		if i == reasonsMax {
			texts = append(texts, fmt.Sprintf("and %d more groups", len(b.reliefs)-i))
			break
		}
		text := fmt.Sprintf("group %d has a load of %d, %.1f times the mean of %d", r.group, r.before, float64(r.before)/float64(max(r.mean, 1)), r.mean)
		if r.hot.weight > 0 {
			text += fmt.Sprintf("; shard %d alone causes %d, so the other shards leave", r.hot.shard, r.hot.weight)
		}
		texts = append(texts, fmt.Sprintf("%s: %d shards move to groups with less load, and %d remains", text, r.shards, b.weights[r.group]))
	}
	return strings.Join(texts, "; ")
}
