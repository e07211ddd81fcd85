package topology

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file decides how many groups there are. Decision 28 in docs/decisions has the reasons for the numbers.

const (
	// coresPerGroup is how many cores of its leader's node one group can use.
	coresPerGroup = 2
	// bytesPerGroup is small enough that a replica is copied within minutes.
	bytesPerGroup = 16 << 30
	// groupsPerNode is a minimum. With one group per node, nodes in zones of unequal size could not store equal
	// amounts.
	groupsPerNode = 2
	// shardsPerGroup is a minimum, so that groups can be equally large. Each node still gets one group.
	shardsPerGroup = 4
	// groupsTolerance is the factor by which the number of groups may differ from the ideal.
	groupsTolerance = 1.25
	// leadsTolerance is the factor by which the number of groups that a node leads may differ from the mean.
	// Unequal group sizes can make up for that much.
	leadsTolerance = 1.2

	// joinWait is how long the set of nodes must be stable before groups are added or removed. Nodes often join
	// several at a time, and waiting avoids copying data twice.
	joinWait = 10 * time.Second
)

// demand holds the inputs that determine the number of groups.
type demand struct {
	nodes, shards int
	cores         float64
	bytes         int64
	// down counts the unresponsive nodes, which are not included in nodes.
	down int
}

func (p *planner) demand() demand {
	d := demand{nodes: len(p.live), shards: len(p.state.Shards), bytes: p.bytes}
	d.cores, _ = p.cores()
	for _, n := range p.state.Nodes {
		if n.State != shardmap.NodeRemoved && !n.Drain && !p.isLive(n.ID) {
			d.down++
		}
	}
	return d
}

// cores returns the cores that count for the number and sizes of groups, and all cores of the live nodes. From
// feature level 5 on, the largest node counts like the second largest, so that one machine cannot rearrange the
// cluster.
func (p *planner) cores() (counted, all float64) {
	largest, second := 0.0, 0.0
	for _, s := range p.live {
		cores := p.nodeUse(s.ID).cores
		all += cores
		second = max(second, min(largest, cores))
		largest = max(largest, cores)
	}
	if !p.state.Has(protocol.Level5) || len(p.live) < 2 {
		return all, all
	}
	return all - (largest - second), all
}

func (d demand) String() string {
	return fmt.Sprintf("%d nodes with %g cores and %s of data", d.nodes, math.Round(10*d.cores)/10, bytesize.Text(d.bytes))
}

// needed is the number of groups that the cores and the data need.
func (d demand) needed() float64 {
	return max(float64(d.nodes), d.cores/coresPerGroup, float64(d.bytes)/bytesPerGroup)
}

// perNodeMax returns the most groups per node that the number of shards allows.
func (d demand) perNodeMax() float64 {
	return float64(max(1, d.shards/shardsPerGroup/(d.nodes+d.down)))
}

// ideal is the best number of groups for each node, before it is rounded.
func (d demand) ideal() float64 {
	return min(d.perNodeMax(), max(groupsPerNode, d.needed()/float64(d.nodes)))
}

// groups returns how many groups the cluster should have, given its current and its initial number. A new number is
// a multiple of the number of nodes, so that all nodes lead equally many groups.
func (d demand) groups(current, initial int) int {
	near := func(perNode float64) bool {
		return perNode*groupsTolerance >= d.ideal() && perNode <= groupsTolerance*d.ideal()
	}
	times := func(perNode float64) int { return min(int(perNode)*d.nodes, d.shards, groupsMax/2) }
	perNode := float64(current) / float64(d.nodes)
	switch {
	case current == initial && current >= d.nodes && float64(current)*groupsTolerance >= d.needed():
		// A small cluster keeps its initial groups.
		return current
	case d.down > 0 && current >= d.nodes && perNode*groupsTolerance >= d.ideal():
		// The nodes that are down may return.
		return current
	case near(perNode) && math.Ceil(perNode) <= leadsTolerance*perNode && math.Floor(perNode)*leadsTolerance >= perNode:
		return current
	case near(perNode) && near(math.Round(perNode)):
		return times(min(d.perNodeMax(), math.Round(perNode)))
	}
	return times(math.Round(d.ideal()))
}

// regroup adds or removes groups, and reports whether it has planned that.
func (p *planner) regroup() bool {
	s := p.state
	has, d := len(s.servingGroups()), p.demand()
	if len(s.Config().Owners) == 0 || len(s.Doubts) > 0 || d.nodes < int(s.Policy.Replicas) || !p.informed {
		return false
	}
	shared := d.groups(has, int(s.Policy.Groups))
	want, separate := shared, p.separates(d, has)
	if separate {
		want = d.shards
	}
	p.adviseOnGroups(d, has, want)
	if !s.Policy.AutoGroups {
		return false
	}
	if lostNewGroups := p.lostNewGroups(); len(lostNewGroups) > 0 && len(lostNewGroups) < has {
		return p.removeGroups(lostNewGroups, "the nodes of new groups were lost before these had a leader")
	}
	switch {
	case want == has || !p.balances():
		return false
	case p.observed.Steady < joinWait:
		p.regrouping = true
		return false
	case want > has && separate && p.separateShards(d):
		return true
	case want > has && separate && shared <= has:
		return false
	case want > has:
		p.addGroups(shared-has, fmt.Sprintf("%v need %d groups", d, shared))
		return true
	}
	return p.allLed() && p.removeGroups(p.dispensable(has-want), fmt.Sprintf("%v need only %d groups", d, want))
}

// adviseOnGroups adds advice if the number of groups or shards limits the cluster.
func (p *planner) adviseOnGroups(d demand, has, want int) {
	s := p.state
	if d.shards < shardsPerGroup*d.nodes {
		p.advise("%d shards are too few to spread evenly over %d nodes; only a new cluster can have more", d.shards, d.nodes)
	}
	if each := d.bytes / int64(max(has, want)); each > 2*bytesPerGroup {
		remedy := "create a standby with more --shards, and switch to it; see `flotilla follow --help`"
		if !s.Has(protocol.Level5) && d.outgrowsShards() && d.bytes/int64(d.shards) <= 2*bytesPerGroup {
			remedy = "after `flotilla upgrade finish`, each shard can have its own group"
		}
		p.advise("with %d shards, groups have at least %s on average, so repairs are slow: %s", d.shards, bytesize.Text(each), remedy)
	}
	tooFew := want > has && (has < d.nodes || float64(2*has) < d.needed())
	tooMany := has > 4*want
	if s.Policy.AutoGroups || !tooFew && !tooMany {
		return
	}
	if s.Has(protocol.Level4) {
		p.advise("there are %d groups, but %v should have %d: `flotilla settings set groups auto` lets the cluster adjust them",
			has, d, want)
	} else if tooFew {
		p.advise("there are %d groups for %d nodes: after `flotilla upgrade finish`, "+
			"`flotilla settings set groups auto` lets the cluster adjust them", has, d.nodes)
	}
}

// lostNewGroups returns the new groups that lost their nodes before they had a leader, and so will never have one.
func (p *planner) lostNewGroups() (groups []raft.GroupID) {
	for _, g := range p.state.replicaGroups() {
		lost := 0
		for _, m := range g.Members {
			if !p.keeps(m.Node) && !p.draining(m.Node) {
				lost++
			}
		}
		if !g.Born && !g.Initial && !g.Leaving && 2*lost >= len(g.Members) {
			groups = append(groups, g.ID)
		}
	}
	return groups
}

// allLed reports whether each group has a leader.
func (p *planner) allLed() bool {
	return !slices.ContainsFunc(p.state.Groups, func(g Group) bool {
		seen, _ := p.group(g.ID)
		return seen.Leader == 0
	})
}

// addGroups creates n groups on the emptiest nodes, and gives them their share of the shards.
func (p *planner) addGroups(n int, why string) {
	b := Rebalance{Config: p.state.Config().Num, Add: p.placeGroups(n)}
	d := p.newDealer()
	for i, g := range b.Add {
		d.serving = append(d.serving, &dealerGroup{id: p.state.LastGroup + 1 + raft.GroupID(i), nodes: g.Nodes})
	}
	share := d.weight / float64(len(d.serving))
	for _, h := range d.serving[len(d.serving)-n:] {
		h.target = share
	}
	for _, h := range d.serving[:len(d.serving)-n] {
		// Shrink the old groups proportionally, so that no shard moves between them.
		h.target = h.weight * float64(len(d.serving)-n) / float64(len(d.serving))
	}
	b.Shards = d.deal(len(p.state.Shards))
	p.add(b, "%s: %d are added, and get %s", why, n, p.shardsText(b.Shards))
}

// removeGroups plans to remove groups and to give their shards to the others. It returns false if the disks have no
// room for that.
func (p *planner) removeGroups(groups []raft.GroupID, why string) bool {
	if len(groups) == 0 {
		return false
	}
	d := p.newDealer()
	freed := 0.0
	for _, h := range d.serving {
		if _, h.leaves = slices.BinarySearch(groups, h.id); h.leaves {
			freed += h.weight
		}
	}
	for _, h := range d.serving {
		h.target = h.weight + freed/float64(len(d.serving)-len(groups))
		if h.leaves {
			// A negative target makes the group give first, and keep giving.
			h.target, h.full = -d.weight, true
		}
	}
	b := Rebalance{Config: p.state.Config().Num, Remove: groups, Shards: d.deal(len(p.state.Shards))}
	if slices.ContainsFunc(d.serving, func(h *dealerGroup) bool { return h.leaves && len(h.shards) > 0 }) {
		// Undo the dealer's assignments.
		p.layout = layoutOf(p.state, p.observed)
		return false
	}
	p.add(b, "%s: %d are removed, and the others get %s", why, len(groups), p.shardsText(b.Shards))
	return true
}

// dispensable returns up to n groups to remove, sorted by ID. It prefers those whose replicas would have to be
// copied anyway, and then those on the fullest nodes. Groups with pinned shards stay.
func (p *planner) dispensable(n int) (groups []raft.GroupID) {
	type candidate struct {
		id     raft.GroupID
		copies int
		nodes  []*nodeUse
	}
	config, pinned := p.state.Config(), make(map[raft.GroupID]bool)
	for _, shard := range config.Pinned {
		pinned[config.Owners[shard]] = true
	}
	var open []candidate
	for _, g := range p.state.replicaGroups() {
		c := candidate{id: g.ID, copies: p.lacks(g)}
		for _, m := range g.Members {
			if p.keeps(m.Node) {
				c.nodes = append(c.nodes, p.nodeUse(m.Node))
			}
		}
		if !g.Leaving && !pinned[g.ID] {
			open = append(open, c)
		}
	}
	removed := make(map[*nodeUse]float64)
	fill := func(c candidate) (sum float64) {
		for _, n := range c.nodes {
			sum += n.fill(-removed[n])
		}
		return sum
	}
	for len(groups) < n && len(open) > 0 {
		best := slices.MaxFunc(open, func(a, b candidate) int {
			if a.copies != b.copies {
				return cmp.Compare(a.copies, b.copies)
			}
			return cmp.Or(cmp.Compare(fill(a), fill(b)), cmp.Compare(a.id, b.id))
		})
		for _, n := range best.nodes {
			removed[n] += p.groupUse(best.id).replica
		}
		groups = append(groups, best.id)
		open = slices.DeleteFunc(open, func(c candidate) bool { return c.id == best.id })
	}
	slices.Sort(groups)
	return groups
}

// shardsText formats the number and the size of the moved shards.
func (p *planner) shardsText(moved []Reassigned) string {
	bytes := int64(0)
	for _, m := range moved {
		bytes += p.sizes.bytes[m.Shard]
	}
	return fmt.Sprintf("%d shards with %s", len(moved), bytesize.Text(bytes))
}
