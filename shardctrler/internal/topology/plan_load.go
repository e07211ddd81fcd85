package topology

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file decides when load moves shards. Design decision 73 in docs/decisions has the reasons.

const (
	// loadSettleTime is how long three conditions must have held before load is balanced: the leaders have measured
	// their loads, no shard has moved, and the node or group has been overloaded.
	loadSettleTime = 30 * time.Second
	// reassignsMax limits the shards of one Reassign. Further shards follow in a later plan.
	reassignsMax = 256
	// reasonsMax limits how many nodes and groups a reason explains.
	reasonsMax = 4
)

// isAtRest reports whether nothing else is planned, no shard has moved for a while, and all loads are known.
func (p *planner) isAtRest() bool {
	s := p.state
	anyMoves := len(p.routes) > 0 || len(s.MovingShards()) > 0
	if len(s.Config().Owners) == 0 || p.observed.Quiet < loadSettleTime || anyMoves || len(p.operations) > 0 || !p.mayBalanceData() {
		return false
	}
	return !slices.ContainsFunc(s.dataGroups(), func(g Group) bool {
		observed, _ := p.observedGroup(g.ID)
		return !g.Leaving && (!g.Born || observed.Leader == 0 || observed.Measured < loadSettleTime)
	})
}

// balanceLoad moves shards because of their load. Below feature level 7 it moves none.
func (p *planner) balanceLoad() {
	switch config := p.state.Config(); {
	case !p.isAtRest():
	case config.Expected.Group != 0 && !config.Noted:
		p.noteEffect(config)
	case p.loads != nil:
		p.relieveByShards()
	}
}

// noteEffect records the loads that the last Reassign has led to.
func (p *planner) noteEffect(config Config) {
	e, note := config.Expected, NoteEffect{Config: config.Num}
	for _, id := range p.state.servingGroups() {
		if observed, _ := p.observedGroup(id); id == e.Group {
			note.Has = servedLoad(p.state, observed)
		} else {
			note.Others = max(note.Others, servedLoad(p.state, observed))
		}
	}
	p.add(note, "config %d was expected to leave group %d with a load of %d; it has %d, and no other group has more than %d",
		config.Num, e.Group, e.Weight, note.Has, note.Others)
}

// bottleneck is a node or a group that may need relief.
type bottleneck struct {
	subject string
	strain
	*budget
	// node is 0 for a group.
	node raft.NodeID
	// groups has the groups whose shards cause its work.
	groups []*groupLoad
}

func (n *nodeLoad) bottleneck() bottleneck {
	return bottleneck{subjectNode(n.id), n.strain, &n.budget, n.id, n.replicas}
}

func (g *groupLoad) bottleneck() bottleneck {
	return bottleneck{subjectGroup(g.id), g.strain, &g.budget, 0, []*groupLoad{g}}
}

// share returns what some work in a group takes at the bottleneck.
func (b bottleneck) share(w replicaWork, g *groupLoad) int64 {
	switch {
	case b.node != 0:
		return g.share(w, b.node)
	case g == b.groups[0]:
		return w.atLeader
	}
	return 0
}

func compareUtilization(a, b budget) int { return cmp.Compare(a.utilization(), b.utilization()) }

// hotNodes returns the hot and the critical nodes, the busiest first.
func (p *planner) hotNodes() (hot []*nodeLoad) {
	for _, candidate := range p.liveCandidates {
		if n := p.loads.node(candidate.ID); n.isHot() || n.isCritical(n.utilization()) {
			hot = append(hot, n)
		}
	}
	slices.SortStableFunc(hot, func(a, b *nodeLoad) int { return compareUtilization(b.budget, a.budget) })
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
		if g.isHot() {
			hot = append(hot, g.bottleneck())
		}
	}
	slices.SortStableFunc(hot, func(a, b bottleneck) int { return compareUtilization(*b.budget, *a.budget) })
	return hot
}

// relieveByShards moves shards away from the hot nodes and groups, if that pays.
func (p *planner) relieveByShards() {
	hot := p.bottlenecks()
	if len(hot) == 0 {
		return
	}
	search := p.newReliefSearch()
	var reasons []string
	for _, b := range hot {
		if b.utilization() < stillNearLimit {
			// The relief of another one has helped.
			continue
		}
		r := search.find(b)
		if !r.helps() || b.over < r.wait() {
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

func (p *planner) reassignOf(moves []reliefMove) Reassign {
	first := moves[0].from
	observed, _ := p.observedGroup(first.id)
	r := Reassign{Config: p.state.Config().Num, Expected: Expectation{first.id, servedLoad(p.state, observed)}}
	for _, m := range moves {
		r.Shards = append(r.Shards, Reassigned{m.load.Shard, m.to.id})
		switch first {
		case m.from:
			r.Expected.Weight -= m.load.total()
		case m.to:
			r.Expected.Weight += m.load.total()
		}
	}
	slices.SortFunc(r.Shards, func(a, b Reassigned) int { return cmp.Compare(a.Shard, b.Shard) })
	return r
}

func percentText(fraction float64) string { return fmt.Sprintf("%.0f %%", 100*max(0, fraction)) }

// limitWork keeps the shardBalancer from undoing a relief, and from making one necessary.
func (p *planner) limitWork(d *shardBalancer) {
	m, works := p.loads, make([]replicaWork, len(p.state.Shards))
	for _, group := range d.serving {
		observed, _ := p.observedGroup(group.id)
		for _, l := range servedShardLoads(p.state.Shards, group.id, observed.Loads) {
			works[l.Shard] = workOf(l)
		}
	}
	isResting := func(g *groupLoad) bool { return g.rest > 0 || m.node(g.leader).rest > 0 }
	d.mayMove = func(shard shardmap.ShardID, fromID, toID raft.GroupID) bool {
		w, from, to := works[shard], m.group(fromID), m.group(toID)
		fitsGroup := to.with(w.atLeader) <= from.targetLimit()
		fitsNodes := m.peakAfterMove(w, from, to) <= comfortable
		hasRoom := w.atLeader == 0 || (fitsGroup && fitsNodes)
		return hasRoom && (isResting(from) || !isResting(to))
	}
	d.onMove = func(shard shardmap.ShardID, from, to raft.GroupID) {
		m.moveShard(works[shard], m.group(from), m.group(to))
	}
}
