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

// Thresholds of balancing by load. Shards move only if that makes a clear and lasting
// difference.
const (
	loadSettle   = 30 * time.Second // how long loads must be measured, no shard must move, and a group must have too much
	loadWorth    = 1_000            // a group with less load never has too much
	loadOver     = 1.25             // times the mean of the groups: a group with more has too much
	loadGain     = 0.10             // of what the busiest group has: by so much the most must become less
	loadLeast    = 0.001            // of the mean: a shard with less is not moved
	loadAlone    = 0.2              // of the load of a hot shard's group: if its other shards have less together, they stay
	reassignsMax = 256              // at once; the rest follows when these have settled
)

// atRest reports whether nothing else is planned, no shard has moved for a while, and all loads are known.
func (p *planner) atRest() bool {
	s := p.state
	moves := len(p.routes) > 0 || len(s.MovingShards()) > 0
	if len(s.Config().Owners) == 0 || p.observed.Quiet < loadSettle || moves || len(p.operations) > 0 || !p.balances() {
		return false
	}
	return !slices.ContainsFunc(s.replicaGroups(), func(g Group) bool {
		seen, _ := p.group(g.ID)
		return !g.Leaving && (!g.Born || seen.Leader == 0 || seen.Measured < loadSettle)
	})
}

// balanceLoad moves shards away from groups that have far more load than the others.
func (p *planner) balanceLoad() {
	s := p.state
	if !p.atRest() {
		return
	}
	config, groups := s.Config(), s.servingGroups()
	b := &loadBalance{weights: make(map[raft.GroupID]uint64), hottest: make(map[raft.GroupID]placed)}
	for _, id := range groups {
		seen, _ := p.group(id)
		for _, l := range ownLoads(s.Shards, id, seen.Loads) {
			b.weights[id] += l.weight()
			if _, pinned := slices.BinarySearch(config.Pinned, l.Shard); !pinned {
				b.shards = append(b.shards, placed{l.Shard, id, l.weight()})
			}
			if b.hottest[id].weight < l.weight() {
				b.hottest[id] = placed{l.Shard, id, l.weight()}
			}
		}
	}
	if e := config.Expected; e.Group != 0 && !config.Noted {
		has, others := b.weights[e.Group], uint64(0)
		for g, weight := range b.weights {
			if g != e.Group {
				others = max(others, weight)
			}
		}
		p.add(NoteEffect{config.Num, has, others}, "config %d was expected to leave group %d with a load of %d; it has %d, and no other group has more than %d",
			config.Num, e.Group, e.Weight, has, others)
		return
	}
	b.lasting = func(id raft.GroupID) bool { seen, _ := p.group(id); return seen.Hot() }
	// It may get all shards of another group.
	b.hasRoom = func(to, from raft.GroupID) bool {
		return to == from || p.mayAssign(p.of(from).nodes, p.of(to).nodes, p.of(from).served, p.of(from).largest)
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
	over := make(map[raft.GroupID]bool)
	for i, g := range groups { // groups with more load no longer count
		if g.weight < loadWorth || float64(g.weight)*float64(len(groups)-i) <= loadOver*float64(sum) {
			break
		}
		over[g.id] = true
		sum -= g.weight
	}
	return over
}

// loadBalance is one attempt to balance the loads.
type loadBalance struct {
	weights map[raft.GroupID]uint64
	hottest map[raft.GroupID]placed // the shard with the most load of each group, pinned or not
	shards  []placed                // that may be moved
	moved   []Reassigned
	most    int // limit of moved
	lasting func(raft.GroupID) bool
	hasRoom func(to, from raft.GroupID) bool

	reliefs []relief // the group with the highest load first
}

// placed is a shard with its load and its group.
type placed struct {
	shard  shardmap.ShardID
	group  raft.GroupID
	weight uint64
}

// relief is how the load of one group changes.
type relief struct {
	group               raft.GroupID
	mean, before, after uint64
	hot                 placed // a shard that has most of the load; weight 0: there is none
	shards              int    // that leave
}

// balance relieves the group with the highest load, then the next. Usually it moves the
// shards that even out the groups best. If a single shard has more load than a group
// should have, moving it would not help, so it moves the other shards away. A group
// that was relieved, or that cannot be, no longer counts.
func (b *loadBalance) balance(groups []raft.GroupID) {
	open := slices.Clone(groups)
	b.most = reassignsMax
	for len(open) > 1 && len(b.moved) < b.most {
		sum := uint64(0)
		for _, g := range open {
			sum += b.weights[g]
		}
		r := relief{mean: sum / uint64(len(open))}
		r.group = b.extreme(open, func(a, than uint64) bool { return a > than })
		r.before = b.weights[r.group]
		if r.before < loadWorth || float64(r.before) <= loadOver*float64(r.mean) {
			break
		}
		takers := slices.DeleteFunc(slices.Clone(open), func(g raft.GroupID) bool { return !b.hasRoom(g, r.group) })
		if whole := r; b.lasting(r.group) && len(takers) > 1 && b.trial(len(b.shards)).relieve(&whole, takers) {
			tried := b.trial(b.most) // the rest follows when these have settled
			tried.relieve(&r, takers)
			r.shards = len(tried.moved) - len(b.moved)
			b.weights, b.shards, b.moved = tried.weights, tried.shards, tried.moved
			b.reliefs = append(b.reliefs, r)
		}
		open = slices.DeleteFunc(open, func(g raft.GroupID) bool { return g == r.group })
	}
	slices.SortFunc(b.moved, func(a, b Reassigned) int { return cmp.Compare(a.Shard, b.Shard) })
}

// trial returns a copy that may move more shards.
func (b *loadBalance) trial(most int) *loadBalance {
	return &loadBalance{weights: maps.Clone(b.weights), hottest: b.hottest, shards: slices.Clone(b.shards), moved: slices.Clone(b.moved), most: max(most, b.most)}
}

// relieve moves shards of a group to the groups with the lowest load, and reports
// whether that is worthwhile.
func (b *loadBalance) relieve(r *relief, open []raft.GroupID) bool {
	if hot := b.hottest[r.group]; hot.weight > r.mean && 2*hot.weight > r.before {
		r.hot = hot
		b.isolate(r, open)
		return float64(r.before-b.weights[r.group]) >= loadAlone*float64(r.before)
	}
	b.evenOut(r, open)
	return float64(r.after) <= (1-loadGain)*float64(r.before)
}

// evenOut moves the shards that even out the loads best, until the group has about the
// mean.
func (b *loadBalance) evenOut(r *relief, open []raft.GroupID) {
	for len(b.moved) < b.most && b.weights[r.group] > r.mean {
		to := b.idlest(open)
		best, most := -1, b.weights[r.group]
		for i, s := range b.shards {
			if !b.movable(s, r) {
				continue
			}
			if after := max(b.weights[r.group]-s.weight, b.weights[to]+s.weight); after < most {
				best, most = i, after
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
func (b *loadBalance) isolate(r *relief, open []raft.GroupID) {
	var neighbours []int
	for i, s := range b.shards {
		if b.movable(s, r) && s.shard != r.hot.shard {
			neighbours = append(neighbours, i)
		}
	}
	slices.SortStableFunc(neighbours, func(i, j int) int { return cmp.Compare(b.shards[j].weight, b.shards[i].weight) })
	for _, i := range neighbours[:min(len(neighbours), b.most-len(b.moved))] {
		b.move(r, i, b.idlest(open))
	}
}

func (b *loadBalance) movable(s placed, r *relief) bool {
	return s.group == r.group && float64(s.weight) >= loadLeast*float64(r.mean)
}

// move assigns a shard to a group.
func (b *loadBalance) move(r *relief, i int, to raft.GroupID) {
	s := &b.shards[i]
	b.weights[s.group] -= s.weight
	b.weights[to] += s.weight
	s.group = to
	if i := slices.IndexFunc(b.moved, func(m Reassigned) bool { return m.Shard == s.shard }); i >= 0 {
		b.moved[i].To = to // this plan has moved it before
	} else {
		b.moved = append(b.moved, Reassigned{s.shard, to})
	}
	r.after = max(r.after, b.weights[to])
}

func (b *loadBalance) idlest(groups []raft.GroupID) raft.GroupID {
	return b.extreme(groups, func(a, than uint64) bool { return a < than })
}

// extreme returns the group that beats all others, and the lowest ID among equals.
func (b *loadBalance) extreme(groups []raft.GroupID, beats func(a, than uint64) bool) raft.GroupID {
	best := groups[0]
	for _, g := range groups[1:] {
		if beats(b.weights[g], b.weights[best]) {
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
