package planner

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file searches for a relief: a set of shard moves that takes load off a bottleneck, which is a node or a group that is
// near its processor limit (hot). It looks for the moves that save the most processor time for each byte moved.

const (
	// shardGainMin is the utilization that a hot node or group must shed for shards to move.
	shardGainMin = 0.10
	// paybackRate is how many bytes a relief may move for each second that the load has lasted. A node under full load
	// sends moving shards at this rate, and a load that has lasted for some time is likely to last as long again.
	paybackRate = 8 << 20
	// paybackMax limits that wait, so that a load that comes every day can move large shards too.
	paybackMax = 4 * time.Hour
	// moveOverhead is what the steps of a move cost, in bytes.
	moveOverhead = 512 << 10
	// Once a relief gains enough, it takes no shard that saves tailFactor times less for each byte than its moves so far.
	tailFactor = 4
	// A shard stays on a hot node if it has over dominantShare of the work that could leave. It probably causes the node's
	// other work too, such as that of the network, and would make the next node hot.
	dominantShare = 0.75
	// targetsMax limits the groups that a search considers as targets, and so its time.
	targetsMax = 32
)

// reliefMove is the move of one shard.
type reliefMove struct {
	load     topology.ShardLoad
	work     topology.ReplicaWork
	bytes    int64
	from, to *groupLoad
	// yield is the processor time that the bottleneck sheds for each byte.
	yield float64
}

// shardRelief is a set of moves that lowers the utilization of a bottleneck.
type shardRelief struct {
	moves         []reliefMove
	bytes         int64
	before, after float64
}

func (r shardRelief) gain() float64 { return r.before - r.after }

// helps reports whether the relief gains enough. Half the gain suffices if it ends a critical load. Otherwise a few other
// shards could keep the group of a very busy shard just above topology.Critical for hours.
func (r shardRelief) helps() bool {
	endsCritical := r.before > topology.Critical && r.after <= topology.Critical
	return r.gain() >= shardGainMin || (endsCritical && r.gain() >= shardGainMin/2)
}

// price returns the bytes of the moves with their overhead.
func (r shardRelief) price() int64 { return r.bytes + int64(len(r.moves))*moveOverhead }

// wait returns how long the overload must have lasted to justify moving this many bytes.
func (r shardRelief) wait() time.Duration { return paybackTime(r.price()) }

func paybackTime(bytes int64) time.Duration {
	return min(paybackMax, topology.LoadSettleTime+time.Duration(bytes/paybackRate)*time.Second)
}

func (r shardRelief) text() string {
	return fmt.Sprintf("a move of %s with %s takes it from %s to %s", phrase.Count(len(r.moves), "shard"), bytesize.Text(r.bytes), percentText(r.before), percentText(r.after))
}

// reliefSearch finds the shards that relieve bottlenecks with the fewest bytes.
type reliefSearch struct {
	*clusterView
	model *loadModel
	waits reliefWaits
	// fixed has the shards that must not move, or not again.
	fixed map[shardmap.ShardID]bool
	// targets has the groups with the most room.
	targets  []*groupLoad
	accepted []reliefMove
}

func (p *planner) newReliefSearch(waits reliefWaits) *reliefSearch {
	s := &reliefSearch{clusterView: &p.clusterView, model: p.loads, waits: waits, fixed: make(map[shardmap.ShardID]bool)}
	for _, shard := range p.state.Holds.FixedShards(p.state.Config().Pinned) {
		s.fixed[shard] = true
	}
	for _, r := range p.routes {
		for _, shard := range r.shards {
			s.fixed[shard] = true
		}
	}
	for shard := range p.state.MovingShards() {
		s.fixed[shard] = true
	}
	for _, id := range p.state.ServingGroups() {
		group, _ := p.state.Group(id)
		if g := s.model.group(id); p.allRespond(group) && waits.mayTake(group) && p.mayAssign(g.nodes, g.nodes, 0, p.sizes.usualBytes) {
			s.targets = append(s.targets, g)
		}
	}
	room := func(g *groupLoad) int64 { return min(g.Room(comfortable), s.model.node(g.Leader).Room(comfortable)) }
	slices.SortStableFunc(s.targets, func(a, b *groupLoad) int { return cmp.Compare(room(b), room(a)) })
	s.targets = s.targets[:min(len(s.targets), targetsMax)]
	return s
}

// find returns the cheapest relief that it can find. A shard that would overload any other group stays, and other shards
// leave instead. Once the relief gains shardGainMin, it grows only as far as the duration of the overload justifies.
func (s *reliefSearch) find(b bottleneck) shardRelief {
	r, usedBefore := shardRelief{before: b.Utilization(), after: b.Utilization()}, b.Used
	candidates := s.candidates(b)
	total, _ := b.sumOf(candidates)
	for _, m := range candidates {
		if b.node != 0 && float64(b.share(m.work, m.from)) > dominantShare*float64(total) {
			continue
		}
		isEnough := r.gain() >= shardGainMin && (r.after <= comfortable || b.Over < paybackTime(r.price()+m.bytes+moveOverhead) ||
			tailFactor*m.yield < float64(usedBefore-b.Used)/float64(r.price()))
		if isEnough || len(s.accepted)+len(r.moves) == topology.ReassignsMax {
			break
		}
		if m.to = s.targetFor(b, m); m.to != nil {
			s.apply(m)
			r.moves, r.bytes, r.after = append(r.moves, m), r.bytes+m.bytes, b.Utilization()
		}
	}
	for _, m := range r.moves {
		s.undo(m)
	}
	return r
}

// candidates returns the shards that give work to a bottleneck, those with the highest yield first.
func (s *reliefSearch) candidates(b bottleneck) (moves []reliefMove) {
	needed := -b.Room(min(comfortable, b.Utilization()-shardGainMin))
	for _, g := range b.groups {
		if s.waits.blockerOf(g.ID).wait != Runs {
			continue
		}
		observed, _ := s.observedGroup(g.ID)
		for _, l := range topology.ServedShardLoads(s.state.Shards, g.ID, observed.Loads) {
			m := reliefMove{load: l, work: l.Work(), bytes: s.sizes.bytes[l.Shard], from: g}
			m.yield = float64(min(needed, b.share(m.work, g))) / float64(m.bytes+moveOverhead)
			if m.yield > 0 && !s.fixed[l.Shard] {
				moves = append(moves, m)
			}
		}
	}
	slices.SortFunc(moves, func(a, b reliefMove) int {
		return cmp.Or(cmp.Compare(b.yield, a.yield), cmp.Compare(a.load.Shard, b.load.Shard))
	})
	return moves
}

// sumOf returns the work that some shards give to the bottleneck, and the one that gives the most.
func (b bottleneck) sumOf(shards []reliefMove) (total int64, hottest reliefMove) {
	var highest int64
	for _, m := range shards {
		share := b.share(m.work, m.from)
		total += share
		if share > highest {
			highest, hottest = share, m
		}
	}
	return total, hottest
}

// targetFor returns the group that is furthest from all limits with a shard, or nil if none has room for it.
func (s *reliefSearch) targetFor(b bottleneck, m reliefMove) (best *groupLoad) {
	lowest := 0.0
	for _, to := range s.targets {
		inGroup := to.With(m.work.AtLeader)
		// At least half of the shard's work must leave the bottleneck.
		if inGroup > m.from.targetLimit() || 2*b.share(m.work, to) > b.share(m.work, m.from) {
			continue
		}
		onNodes := s.model.peakAfterMove(m.work, m.from, to)
		if onNodes <= comfortable && (best == nil || inGroup+onNodes < lowest) && s.fits(m, to) {
			best, lowest = to, inGroup+onNodes
		}
	}
	return best
}

// fits reports whether the disks of a group have room for a shard, both for good and beside the copies that have begun.
func (s *reliefSearch) fits(m reliefMove, to *groupLoad) bool {
	roomNow, _ := s.roomForMove(m.from.nodes, to.nodes)
	return m.bytes <= roomNow && s.mayAssign(m.from.nodes, to.nodes, m.bytes, m.bytes)
}

// accept makes a relief a part of the plan.
func (s *reliefSearch) accept(r shardRelief) {
	for _, m := range r.moves {
		s.apply(m)
		s.fixed[m.load.Shard] = true
	}
	s.accepted = append(s.accepted, r.moves...)
}

func (s *reliefSearch) apply(m reliefMove) {
	s.model.moveShard(m.work, m.from, m.to)
	s.assign(m.from.nodes, m.to.nodes, m.bytes)
}

func (s *reliefSearch) undo(m reliefMove) {
	s.model.moveShard(m.work, m.to, m.from)
	s.assign(m.from.nodes, m.to.nodes, -m.bytes)
}
