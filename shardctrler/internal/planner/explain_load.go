package planner

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// This file writes the sentences of an Explanation that tell an operator what the planner does about CPU load. A bottleneck
// is a node or group near its CPU limit. A relief takes work off it, by moving leaderships or shards elsewhere.

// addGroupRelief says what the planner does about the load of a data group and of its leader, or why it does nothing.
func (x *Explanation) addGroupRelief(p *planner, id raft.GroupID) {
	if id == raft.ConfigGroup {
		return
	}
	if g := p.loads.group(id); g.Leader != 0 {
		x.addFact("group %d uses %s of a core: %s", id, percentText(g.Utilization()), p.reliefText(g.bottleneck()))
		x.addNodeRelief(p, g.Leader)
	}
}

// addNodeRelief is like addGroupRelief, for a node.
func (x *Explanation) addNodeRelief(p *planner, id raft.NodeID) {
	if p.isLive(id) {
		measured := p.observedNode(id).Processors().Utilization()
		x.addFact("node %d uses %s of its processors: %s", phrase.Node(id), percentText(measured), p.reliefText(p.loads.node(id).bottleneck()))
	}
}

// reliefText describes the state of b. Over is how long it has been near its limit, and Rest is its remaining cool-down.
func (p *planner) reliefText(b bottleneck) string {
	switch {
	case b.Over == 0 && b.Rest > 0:
		return fmt.Sprintf("it was near its limit, and gets no work back for %v", wholeSeconds(b.Rest))
	case b.Over == 0:
		return fmt.Sprintf("load moves nothing unless that stays above %s", percentText(topology.NearLimit))
	}
	return fmt.Sprintf("it has been near its limit for %v; %s", wholeSeconds(b.Over), p.nextReliefText(b))
}

func (p *planner) nextReliefText(b bottleneck) string {
	if p.state.Policy.Paused {
		return "nothing moves, because balancing is off"
	}
	if b.node != 0 {
		n := p.loads.node(b.node)
		if n.isSettling {
			return "its leaders are changing, and the planner measures the effect first"
		}
		wait := topology.LoadSettleTime
		if n.Utilization() > topology.Critical {
			wait = topology.CriticalSettleTime
		}
		if len(p.shedLeaders(n)) > 0 {
			return fmt.Sprintf("other leaders take it to %s, once the load has lasted for %v", percentText(n.Utilization()), wait)
		}
	}
	return p.shardReliefText(b)
}

// shardReliefText says which shards leave a bottleneck and when, or why none does.
func (p *planner) shardReliefText(b bottleneck) string {
	defer p.expectShards()()
	waits := newReliefWaits(queueOf(p.state, p.observed))
	if wait := waits.ofFigures(b); wait != "" && !p.isHeldBack() {
		return "the planner decides about its shards once " + wait
	}
	r := p.newReliefSearch(waits).find(b)
	if !r.helps() {
		if r = p.newReliefSearch(reliefWaits{}).find(b); r.helps() {
			return fmt.Sprintf("%s, but waits for %s", r.text(), waits.ofOthers(r))
		}
		return "nothing moves, because " + p.futilityText(b)
	}
	switch {
	case b.Over < r.wait():
		return fmt.Sprintf("%s, once the load has lasted for %v", r.text(), r.wait())
	case p.isHeldBack():
		return r.text() + ", but an operator has paused or cancelled the moves"
	}
	return r.text() + ", and is planned next"
}

// futilityText says why no move of shards relieves a bottleneck.
func (p *planner) futilityText(b bottleneck) string {
	total, hottest := b.sumOf(p.newReliefSearch(reliefWaits{}).candidates(b))
	movable := topology.Budget{Used: total, Limit: b.Limit}
	if movable.Utilization() < shardGainMin {
		return fmt.Sprintf("the shards that may move cause only %s", percentText(movable.Utilization()))
	}
	if others := movable.With(-b.share(hottest.work, hottest.from)); others < shardGainMin {
		return fmt.Sprintf("shard %d alone causes %s, and would be too much elsewhere too", hottest.load.Shard, percentText(movable.Utilization()-others))
	}
	return fmt.Sprintf("the other groups and their nodes lack the processors or the disk space to take %s off it", percentText(shardGainMin))
}

// compareRoom says why a group did or did not get a shard that left another group to relieve it or its node.
func (c *Candidate) compareRoom(m *loadModel, id, from raft.GroupID) {
	g := m.group(id)
	figures := fmt.Sprintf("it used %s of a core, and its leader %s of its processors", percentText(g.Utilization()), percentText(m.node(g.Leader).Utilization()))
	switch {
	case c.Chosen:
		c.pro("%s; it had the most room, counting the shards that the same plan gave it before", figures)
	case id == from:
		c.con("%s; it or one of its nodes was near its limit", figures)
	default:
		c.con("%s; it had no more room, or would not have brought relief", figures)
	}
}
