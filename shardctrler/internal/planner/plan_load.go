package planner

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file moves shards away from nodes and groups that are hot, which means near their CPU limit for some time. Such a set
// of moves is a relief. It is planned only once the overload has lasted long enough to justify copying the data. Afterwards
// the planner records the measured effect.
//
// Evening out a load below the limit would help no client, and a hot key is often gone before the copy ends. A load
// that has lasted for some time is likely to last as long again. The price is that the planner reacts to an overload
// instead of preventing it, and that only processors count as a limit.

// reasonsMax limits how many nodes and groups a reason explains.
const reasonsMax = 4

// balanceLoad moves shards because of their load.
func (p *planner) balanceLoad() {
	switch config := p.state.Config(); {
	case len(config.Owners) == 0 || !p.mayBalanceData():
	case len(p.newPreferred) > 0:
		// The new leaders may be relief enough.
	case !config.Noted && p.showsEffect(config.Expected.Group):
		p.noteEffect(config)
	default:
		p.relieveByShards()
	}
}

// showsEffect reports whether the load of a group has been measured since its shards have left.
func (p *planner) showsEffect(id raft.GroupID) bool {
	observed, _ := p.observedGroup(id)
	return observed.Measured >= topology.LoadSettleTime && p.observed.Strains.Group(id).Settling == 0 &&
		!slices.ContainsFunc(p.routes, func(r *route) bool { return r.from == id })
}

// noteEffect records the loads that the last Reassign has led to.
func (p *planner) noteEffect(config topology.Config) {
	e, note := config.Expected, topology.NoteEffect{Config: config.Num}
	for _, id := range p.state.ServingGroups() {
		if observed, _ := p.observedGroup(id); id == e.Group {
			note.Has = servedLoad(p.state, observed)
		} else {
			note.Others = max(note.Others, servedLoad(p.state, observed))
		}
	}
	p.add(note, "config %d was expected to leave group %d with a load of %d; it has %d, and no other group has more than %d",
		config.Num, e.Group, e.Weight, note.Has, note.Others)
}

// bottleneck is a node or a group that may be overloaded. Budget is its CPU use and limit, and Strain its recent history.
type bottleneck struct {
	subject string
	topology.Strain
	*topology.Budget
	// node is 0 for a group.
	node raft.NodeID
	// groups has the groups whose shards cause its work.
	groups []*groupLoad
}

func (n *nodeLoad) bottleneck() bottleneck {
	return bottleneck{topology.SubjectNode(n.ID), n.Strain, &n.Budget, n.ID, n.replicas}
}

func (g *groupLoad) bottleneck() bottleneck {
	return bottleneck{topology.SubjectGroup(g.ID), g.Strain, &g.Budget, 0, []*groupLoad{g}}
}

// share returns how much of the bottleneck's CPU time the work w takes if group g does it.
func (b bottleneck) share(w topology.ReplicaWork, g *groupLoad) int64 {
	switch {
	case b.node != 0:
		return g.share(w, b.node)
	case g == b.groups[0]:
		return w.AtLeader
	}
	return 0
}

func compareUtilization(a, b topology.Budget) int {
	return cmp.Compare(a.Utilization(), b.Utilization())
}

// hotNodes returns the hot and the critical nodes, the busiest first.
func (p *planner) hotNodes() (hot []*nodeLoad) {
	for _, candidate := range p.liveCandidates {
		if n := p.loads.node(candidate.ID); n.IsHot() || n.IsCritical(n.Utilization()) {
			hot = append(hot, n)
		}
	}
	slices.SortStableFunc(hot, func(a, b *nodeLoad) int { return compareUtilization(b.Budget, a.Budget) })
	return hot
}

// bottlenecks returns the hot nodes and groups, the busiest first.
func (p *planner) bottlenecks() (hot []bottleneck) {
	for _, n := range p.hotNodes() {
		if !n.isSettling {
			hot = append(hot, n.bottleneck())
		}
	}
	for _, g := range p.loads.groups {
		if g.IsHot() {
			hot = append(hot, g.bottleneck())
		}
	}
	slices.SortStableFunc(hot, func(a, b bottleneck) int { return compareUtilization(*b.Budget, *a.Budget) })
	return hot
}

// relieveByShards moves shards away from the hot nodes and groups, if that pays.
func (p *planner) relieveByShards() {
	hot := p.bottlenecks()
	if len(hot) == 0 {
		return
	}
	defer p.expectShards()()
	waits := newReliefWaits(p.queue)
	search := p.newReliefSearch(waits)
	var reasons []string
	for _, b := range hot {
		if b.Utilization() < topology.StillNearLimit {
			// The relief of another one has helped.
			continue
		}
		if waits.ofFigures(b) != "" {
			continue
		}
		r := search.find(b)
		if !r.helps() || b.Over < r.wait() {
			continue
		}
		search.accept(r)
		reasons = append(reasons, fmt.Sprintf("%s is near its limit: %s, which pays after %v", b.subject, r.text(), r.wait()))
	}
	if len(reasons) > reasonsMax {
		reasons = append(reasons[:reasonsMax], fmt.Sprintf("and %d more", len(reasons)-reasonsMax))
	}
	if len(reasons) > 0 {
		p.add(p.reassignOf(search.accepted), "%s", strings.Join(reasons, "; "))
	}
}

// expectShards adds the work of the shards that are on their way to the load model, until the returned function is called.
// Otherwise successive plans could all count on the same spare CPU.
func (p *planner) expectShards() (takeBack func()) {
	if len(p.routes) == 0 {
		return func() {}
	}
	works := p.shardWorks()
	count := func(sign int64) {
		for _, r := range p.routes {
			for _, shard := range r.shards {
				p.loads.expectShard(works[shard], p.loads.group(r.from), p.loads.group(r.to), sign)
			}
		}
	}
	count(1)
	return func() { count(-1) }
}

// shardWorks returns the work of each shard.
func (p *planner) shardWorks() []topology.ReplicaWork {
	works := make([]topology.ReplicaWork, len(p.state.Shards))
	for _, g := range p.observed.Groups {
		for _, l := range topology.ServedShardLoads(p.state.Shards, g.ID, g.Loads) {
			works[l.Shard] = l.Work()
		}
	}
	return works
}

func (p *planner) reassignOf(moves []reliefMove) topology.Reassign {
	first := moves[0].from
	observed, _ := p.observedGroup(first.ID)
	r := topology.Reassign{Config: p.state.Config().Num, Expected: topology.Expectation{Group: first.ID, Weight: servedLoad(p.state, observed)}}
	for _, m := range moves {
		r.Shards = append(r.Shards, topology.Reassigned{Shard: m.load.Shard, To: m.to.ID})
		switch first {
		case m.from:
			r.Expected.Weight -= totalOf(m.load)
		case m.to:
			r.Expected.Weight += totalOf(m.load)
		}
	}
	slices.SortFunc(r.Shards, func(a, b topology.Reassigned) int { return cmp.Compare(a.Shard, b.Shard) })
	return r
}

func percentText(fraction float64) string { return fmt.Sprintf("%.0f %%", 100*max(0, fraction)) }

// limitWork keeps balancing by size from overloading a group or a node, and from giving work back to one that was hot.
func (p *planner) limitWork(d *shardBalancer) {
	m, works := p.loads, p.shardWorks()
	isResting := func(g *groupLoad) bool { return g.Rest > 0 || m.node(g.Leader).Rest > 0 }
	d.mayMove = func(shard shardmap.ShardID, fromID, toID raft.GroupID) bool {
		w, from, to := works[shard], m.group(fromID), m.group(toID)
		fitsGroup := to.With(w.AtLeader) <= from.targetLimit()
		fitsNodes := m.peakAfterMove(w, from, to) <= comfortable
		hasRoom := w.AtLeader == 0 || (fitsGroup && fitsNodes)
		return hasRoom && (isResting(from) || !isResting(to))
	}
	d.onMove = func(shard shardmap.ShardID, from, to raft.GroupID) {
		m.moveShard(works[shard], m.group(from), m.group(to))
	}
}
