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
	coresPerGroup  = 2        // a group cannot use more of its leader's node
	bytesPerGroup  = 16 << 30 // so that a replica is copied within minutes
	groupsPerNode  = 2        // at least; with one, nodes in zones of unequal size cannot store equally much
	shardsPerGroup = 4        // at least, so that groups can be equally large; but each node gets a group
	groupsOff      = 1.25     // the factor by which the number may differ from the ideal one
	leadsOff       = 1.2      // likewise for the groups of one leader and their mean; shares make up for so much

	// joinWait is how long no node must have come or gone before groups are added or removed. Nodes often
	// come several at once, and then each byte is copied only once.
	joinWait = 10 * time.Second
)

// demand is what the number of groups depends on.
type demand struct {
	nodes, shards int
	cores         float64
	bytes         int64
	down          int // further nodes, which do not respond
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

// cores returns the cores of all live nodes, and those that count for the number and the sizes of groups. From feature
// level 5 on, the largest node counts like the second largest, so that one machine cannot rearrange the cluster.
func (p *planner) cores() (counted, all float64) {
	largest, second := 0.0, 0.0
	for _, s := range p.live {
		cores := p.at(s.ID).cores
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

// perNodeMax is how many groups for each node the shards allow.
func (d demand) perNodeMax() float64 {
	return float64(max(1, d.shards/shardsPerGroup/(d.nodes+d.down)))
}

// ideal is the best number of groups for each node, before it is rounded.
func (d demand) ideal() float64 {
	return min(d.perNodeMax(), max(groupsPerNode, d.needed()/float64(d.nodes)))
}

// groups returns how many groups a cluster should have that has some, and began with first. A new number is
// a multiple of the nodes, so that they all lead equally many.
func (d demand) groups(has, first int) int {
	near := func(perNode float64) bool { return perNode*groupsOff >= d.ideal() && perNode <= groupsOff*d.ideal() }
	times := func(perNode float64) int { return min(int(perNode)*d.nodes, d.shards, groupsMax/2) }
	perNode := float64(has) / float64(d.nodes)
	switch {
	case has == first && has >= d.nodes && float64(has)*groupsOff >= d.needed():
		return has // a small cluster stays as it began
	case d.down > 0 && has >= d.nodes && perNode*groupsOff >= d.ideal():
		return has // they may return
	case near(perNode) && math.Ceil(perNode) <= leadsOff*perNode && math.Floor(perNode)*leadsOff >= perNode:
		return has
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
	if stillborn := p.stillborn(); len(stillborn) > 0 && len(stillborn) < has {
		return p.removeGroups(stillborn, "the nodes of new groups were lost before these had a leader")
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

// adviseOnGroups says if the number of groups or shards holds the cluster back.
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

// stillborn returns the new groups that will never have a leader.
func (p *planner) stillborn() (groups []raft.GroupID) {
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

// addGroups makes groups on the emptiest nodes, and gives them their share of the shards.
func (p *planner) addGroups(n int, why string) {
	b := Rebalance{Config: p.state.Config().Num, Add: p.placeGroups(n)}
	d := p.newDealer()
	for i, g := range b.Add {
		d.hands = append(d.hands, &hand{id: p.state.LastGroup + 1 + raft.GroupID(i), nodes: g.Nodes})
	}
	share := d.weight / float64(len(d.hands))
	for _, h := range d.hands[len(d.hands)-n:] {
		h.target = share
	}
	for _, h := range d.hands[:len(d.hands)-n] {
		h.target = h.weight * float64(len(d.hands)-n) / float64(len(d.hands)) // so no shard moves between the old groups
	}
	b.Shards = d.deal(len(p.state.Shards))
	p.add(b, "%s: %d are added, and get %s", why, n, p.shardsText(b.Shards))
}

// removeGroups gives the shards of groups to the others, if the disks have room, and reports whether they have.
func (p *planner) removeGroups(groups []raft.GroupID, why string) bool {
	if len(groups) == 0 {
		return false
	}
	d := p.newDealer()
	freed := 0.0
	for _, h := range d.hands {
		if _, h.leaves = slices.BinarySearch(groups, h.id); h.leaves {
			freed += h.weight
		}
	}
	for _, h := range d.hands {
		h.target = h.weight + freed/float64(len(d.hands)-len(groups))
		if h.leaves {
			h.target, h.full = -d.weight, true // so that it gives first, and never has enough
		}
	}
	b := Rebalance{Config: p.state.Config().Num, Remove: groups, Shards: d.deal(len(p.state.Shards))}
	if slices.ContainsFunc(d.hands, func(h *hand) bool { return h.leaves && len(h.shards) > 0 }) {
		p.layout = layoutOf(p.state, p.observed) // without what the dealer has assigned
		return false
	}
	p.add(b, "%s: %d are removed, and the others get %s", why, len(groups), p.shardsText(b.Shards))
	return true
}

// dispensable returns up to n groups to remove, ascending. It prefers those whose replicas would have to be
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
				c.nodes = append(c.nodes, p.at(m.Node))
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
			removed[n] += p.of(best.id).replica
		}
		groups = append(groups, best.id)
		open = slices.DeleteFunc(open, func(c candidate) bool { return c.id == best.id })
	}
	slices.Sort(groups)
	return groups
}

// shardsText says how much a plan moves.
func (p *planner) shardsText(moved []Reassigned) string {
	bytes := int64(0)
	for _, m := range moved {
		bytes += p.sizes.bytes[m.Shard]
	}
	return fmt.Sprintf("%d shards with %s", len(moved), bytesize.Text(bytes))
}
