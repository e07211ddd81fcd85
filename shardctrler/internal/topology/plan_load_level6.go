package topology

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file balances load below feature level 7, where the planner knows no limits and compares groups with their mean.

// These are the thresholds of balancing by load. Shards move only if that makes a clear and lasting difference.
const (
	// overloadMin is the load below which a group is never overloaded.
	overloadMin = 1_000
	// A group is overloaded if its load exceeds overloadFactor times the mean.
	overloadFactor = 1.25
	// loadGain is the fraction by which a plan must reduce the highest load.
	loadGain = 0.10
	// movableLoadMin is the fraction of the mean load below which a shard is not moved.
	movableLoadMin = 0.001
	// isolateLoadMin applies to a group with one hot shard. Its other shards move away only if together they cause at
	// least this fraction of the group's load.
	isolateLoadMin = 0.2
)

// evenOutLoads moves shards away from groups that have far more load than the others.
func (p *planner) evenOutLoads() {
	s := p.state
	config, groups := s.Config(), s.servingGroups()
	fixed := s.Holds.fixedShards(config.Pinned)
	b := &loadBalance{loads: make(map[raft.GroupID]uint64), hottest: make(map[raft.GroupID]placedShard)}
	for _, id := range groups {
		observed, _ := p.observedGroup(id)
		for _, l := range servedShardLoads(s.Shards, id, observed.Loads) {
			b.loads[id] += l.total()
			if _, isFixed := slices.BinarySearch(fixed, l.Shard); !isFixed {
				b.shards = append(b.shards, placedShard{l.Shard, id, l.total()})
			}
			if b.hottest[id].load < l.total() {
				b.hottest[id] = placedShard{l.Shard, id, l.total()}
			}
		}
	}
	b.isHot = func(id raft.GroupID) bool { observed, _ := p.observedGroup(id); return observed.Hot() }
	// Be cautious: the target must have room for all shards of the source.
	b.hasRoom = func(to, from raft.GroupID) bool {
		return to == from || p.mayAssign(p.groupUse(from).nodes, p.groupUse(to).nodes, p.groupUse(from).servedBytes, p.groupUse(from).largestShardBytes)
	}
	b.balance(groups)
	if len(b.moved) > 0 {
		expected := Expectation{b.reliefs[0].group, b.loads[b.reliefs[0].group]}
		p.add(Reassign{Config: config.Num, Shards: b.moved, Expected: expected}, "%s", b.reason())
	}
}

// OverloadedGroups returns the groups that have far more load than the others. From feature level 7 on it returns
// none; see TrackLoads.
func OverloadedGroups(s *State, o Observed) map[raft.GroupID]bool {
	if s.Has(protocol.Level7) {
		return nil
	}
	type group struct {
		id   raft.GroupID
		load uint64
	}
	var groups []group
	sum := uint64(0)
	for _, g := range o.Groups {
		if g.Measured > 0 {
			groups = append(groups, group{g.ID, servedLoad(s, g)})
			sum += groups[len(groups)-1].load
		}
	}
	slices.SortStableFunc(groups, func(a, b group) int { return cmp.Compare(b.load, a.load) })
	overloaded := make(map[raft.GroupID]bool)
	// Each group is compared with the mean of the groups that have at most its load.
	for i, g := range groups {
		if g.load < overloadMin || float64(g.load)*float64(len(groups)-i) <= overloadFactor*float64(sum) {
			break
		}
		overloaded[g.id] = true
		sum -= g.load
	}
	return overloaded
}

// loadBalance is one attempt to balance the loads.
type loadBalance struct {
	loads map[raft.GroupID]uint64
	// hottest holds the shard with the most load in each group, pinned or not.
	hottest map[raft.GroupID]placedShard
	// shards are the shards that may move.
	shards []placedShard
	moved  []Reassigned
	// movesLimit is the maximum length of moved.
	movesLimit int
	isHot      func(raft.GroupID) bool
	hasRoom    func(to, from raft.GroupID) bool

	// reliefs is sorted by the load of the groups, highest first.
	reliefs []relief
}

// placedShard is a shard with its load and its group.
type placedShard struct {
	shard shardmap.ShardID
	group raft.GroupID
	load  uint64
}

// relief describes how the load of one overloaded group is reduced.
type relief struct {
	group raft.GroupID
	// meanLoad is the mean load of the groups that were not handled yet, and loadBefore is this group's load before its
	// shards move. highestLoadAfter is the highest load among this group and those that have received its shards.
	meanLoad, loadBefore, highestLoadAfter uint64
	// hotShard is the shard that causes most of the group's load. Its load is 0 if there is none.
	hotShard placedShard
	// shards is the number of shards that leave the group.
	shards int
}

// balance relieves the groups in the order of their load, highest first. It usually moves the shards that even out
// the groups best. If a single shard has more load than a group should have, moving it would not help, so the
// other shards of its group move away instead. Once a group has been handled, it no longer counts toward the mean load.
func (b *loadBalance) balance(groups []raft.GroupID) {
	remaining := slices.Clone(groups)
	b.movesLimit = reassignsMax
	for len(remaining) > 1 && len(b.moved) < b.movesLimit {
		sum := uint64(0)
		for _, g := range remaining {
			sum += b.loads[g]
		}
		r := relief{meanLoad: sum / uint64(len(remaining))}
		r.group = b.bestGroup(remaining, func(a, other uint64) bool { return a > other })
		r.loadBefore = b.loads[r.group]
		if r.loadBefore < overloadMin || float64(r.loadBefore) <= overloadFactor*float64(r.meanLoad) {
			break
		}
		targets := slices.DeleteFunc(slices.Clone(remaining), func(g raft.GroupID) bool { return !b.hasRoom(g, r.group) })
		if trialRelief := r; b.isHot(r.group) && len(targets) > 1 && b.clone(len(b.shards)).relieve(&trialRelief, targets) {
			// The trial without a limit has shown that moving shards is worthwhile. Now move only as many as the limit
			// allows. Further shards follow in a later plan.
			attempt := b.clone(b.movesLimit)
			attempt.relieve(&r, targets)
			r.shards = len(attempt.moved) - len(b.moved)
			b.loads, b.shards, b.moved = attempt.loads, attempt.shards, attempt.moved
			b.reliefs = append(b.reliefs, r)
		}
		remaining = slices.DeleteFunc(remaining, func(g raft.GroupID) bool { return g == r.group })
	}
	slices.SortFunc(b.moved, func(a, b Reassigned) int { return cmp.Compare(a.Shard, b.Shard) })
}

// clone returns a copy of b for a tentative plan. The copy's movesLimit is raised to the given limit if that is higher.
func (b *loadBalance) clone(limit int) *loadBalance {
	return &loadBalance{loads: maps.Clone(b.loads), hottest: b.hottest, shards: slices.Clone(b.shards), moved: slices.Clone(b.moved), movesLimit: max(limit, b.movesLimit)}
}

// relieve moves shards of a group to the groups with the lowest load, and reports
// whether that is worthwhile.
func (b *loadBalance) relieve(r *relief, targets []raft.GroupID) bool {
	if hot := b.hottest[r.group]; hot.load > r.meanLoad && 2*hot.load > r.loadBefore {
		r.hotShard = hot
		b.isolate(r, targets)
		return float64(r.loadBefore-b.loads[r.group]) >= isolateLoadMin*float64(r.loadBefore)
	}
	b.evenOut(r, targets)
	return float64(r.highestLoadAfter) <= (1-loadGain)*float64(r.loadBefore)
}

// evenOut moves the shards that even out the loads best, until the group has about the mean load.
func (b *loadBalance) evenOut(r *relief, targets []raft.GroupID) {
	for len(b.moved) < b.movesLimit && b.loads[r.group] > r.meanLoad {
		to := b.idlest(targets)
		best, lowest := -1, b.loads[r.group]
		for i, s := range b.shards {
			if !b.isMovable(s, r) {
				continue
			}
			if after := max(b.loads[r.group]-s.load, b.loads[to]+s.load); after < lowest {
				best, lowest = i, after
			}
		}
		if best < 0 {
			break
		}
		b.move(r, best, to)
	}
	r.highestLoadAfter = max(r.highestLoadAfter, b.loads[r.group])
}

// isolate moves the group's movable shards away from the hot one, those with the most load first.
func (b *loadBalance) isolate(r *relief, targets []raft.GroupID) {
	var neighbours []int
	for i, s := range b.shards {
		if b.isMovable(s, r) && s.shard != r.hotShard.shard {
			neighbours = append(neighbours, i)
		}
	}
	slices.SortStableFunc(neighbours, func(i, j int) int { return cmp.Compare(b.shards[j].load, b.shards[i].load) })
	for _, i := range neighbours[:min(len(neighbours), b.movesLimit-len(b.moved))] {
		b.move(r, i, b.idlest(targets))
	}
}

func (b *loadBalance) isMovable(s placedShard, r *relief) bool {
	return s.group == r.group && float64(s.load) >= movableLoadMin*float64(r.meanLoad)
}

// move assigns the shard at index i of b.shards to a group.
func (b *loadBalance) move(r *relief, i int, to raft.GroupID) {
	s := &b.shards[i]
	b.loads[s.group] -= s.load
	b.loads[to] += s.load
	s.group = to
	if i := slices.IndexFunc(b.moved, func(m Reassigned) bool { return m.Shard == s.shard }); i >= 0 {
		// This plan has already moved the shard once.
		b.moved[i].To = to
	} else {
		b.moved = append(b.moved, Reassigned{s.shard, to})
	}
	r.highestLoadAfter = max(r.highestLoadAfter, b.loads[to])
}

func (b *loadBalance) idlest(groups []raft.GroupID) raft.GroupID {
	return b.bestGroup(groups, func(a, other uint64) bool { return a < other })
}

// bestGroup returns the group whose load is the best according to isBetter. Ties go to the lowest ID.
func (b *loadBalance) bestGroup(groups []raft.GroupID, isBetter func(a, other uint64) bool) raft.GroupID {
	best := groups[0]
	for _, g := range groups[1:] {
		if isBetter(b.loads[g], b.loads[best]) {
			best = g
		}
	}
	return best
}

func (b *loadBalance) reason() string {
	var texts []string
	for i, r := range b.reliefs {
		if i == reasonsMax {
			texts = append(texts, fmt.Sprintf("and %d more groups", len(b.reliefs)-i))
			break
		}
		text := fmt.Sprintf("group %d has a load of %d, %.1f times the mean of %d", r.group, r.loadBefore, float64(r.loadBefore)/float64(max(r.meanLoad, 1)), r.meanLoad)
		if r.hotShard.load > 0 {
			text += fmt.Sprintf("; shard %d alone causes %d, so the other shards leave", r.hotShard.shard, r.hotShard.load)
		}
		texts = append(texts, fmt.Sprintf("%s: %d shards move to groups with less load, and %d remains", text, r.shards, b.loads[r.group]))
	}
	return strings.Join(texts, "; ")
}

// limitLoads limits the load that the shardBalancer may give to a group. Otherwise evenOutLoads would move the group's
// new shards away again.
func (view *clusterView) limitLoads(d *shardBalancer) {
	shardLoads, groupLoads := make(map[shardmap.ShardID]uint64), make(map[raft.GroupID]uint64)
	overloaded, sum := OverloadedGroups(view.state, view.observed), uint64(0)
	for _, group := range d.serving {
		observed, _ := view.observedGroup(group.id)
		for _, l := range servedShardLoads(view.state.Shards, group.id, observed.Loads) {
			shardLoads[l.Shard] = l.total()
			groupLoads[group.id] += l.total()
		}
		group.isFull = observed.Cooling
		if !overloaded[group.id] {
			sum += groupLoads[group.id]
		}
	}
	mean := float64(sum) / float64(max(1, len(d.serving)-len(overloaded)))
	loadMax := uint64(max(loadTakeFactor*mean, overloadMin*loadTakeFactor/overloadFactor))
	d.mayMove = func(shard shardmap.ShardID, _, to raft.GroupID) bool {
		return groupLoads[to]+shardLoads[shard] <= loadMax
	}
	d.onMove = func(shard shardmap.ShardID, _, to raft.GroupID) { groupLoads[to] += shardLoads[shard] }
}
