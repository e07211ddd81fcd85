package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// DrainNodes is like DrainNode, for several nodes at once. It skips those that already are as it wants them. Its result
// is nil.
//
// The end of a drain also ends its copies. Their learners replace nobody. Groups that the planner is removing because
// of the drain stay, with the shards that they still have.
type DrainNodes struct {
	// Nodes is sorted, and has no node twice.
	Nodes []raft.NodeID
	Back  bool
}

func (DrainNodes) tag() byte { return tagDrainNodes }

func (c DrainNodes) text() string {
	text := "node drain " + Clip(phrase.IDs(c.Nodes))
	if c.Back {
		return text + " --back"
	}
	return text
}

func (c DrainNodes) has(node raft.NodeID) bool {
	_, found := slices.BinarySearch(c.Nodes, node)
	return found
}

// WithoutFulfilled checks the order, and returns it with only the nodes that it changes.
func (c DrainNodes) WithoutFulfilled(s *State) (DrainNodes, error) {
	rest := DrainNodes{Back: c.Back}
	if len(c.Nodes) == 0 {
		return rest, Invalidf("the order names no node")
	}
	for i, id := range c.Nodes {
		switch n, ok := s.Node(id); {
		case !ok || n.State == shardmap.NodeRemoved:
			return rest, Invalidf("there is no node %d", phrase.Node(id))
		case i > 0 && id <= c.Nodes[i-1]:
			return rest, Invalidf("node %d is named twice, or out of order", phrase.Node(id))
		case n.Drain != c.Back:
		case !c.Back && n.State == shardmap.NodeDown:
			return rest, Stalef("node %d is down and cannot be drained. Start it, or if it is lost for good, remove it with `flotilla node remove %s`", phrase.Node(id), n.Name)
		default:
			rest.Nodes = append(rest.Nodes, id)
		}
	}
	if c.Back {
		return rest, nil
	}
	return rest, rest.checkOthers(s)
}

// checkOthers refuses a drain if the other nodes could not hold all replicas.
func (c DrainNodes) checkOthers(s *State) error {
	replicas, nodesUp := 0, uint64(0)
	for _, n := range s.Nodes {
		if c.has(n.ID) {
			replicas += ReplicasAt(s, n.ID)
		} else if n.State == shardmap.NodeUp {
			nodesUp++
		}
	}
	switch {
	case replicas == 0 || len(s.DataGroups()) == 0 || nodesUp >= s.Policy.Replicas:
		return nil
	case len(c.Nodes) == 1:
		return Stalef("node %d has %s. Without it %s up, and a group needs %d: add a node first",
			phrase.Node(c.Nodes[0]), phrase.StoredCount(replicas, "replica"), phrase.StoredPlural(nodesUp, "node is", "nodes are"), s.Policy.Replicas)
	}
	return Stalef("these %d nodes have %s. Without them %s up, and a group needs %d: add nodes first, or drain fewer",
		len(c.Nodes), phrase.StoredCount(replicas, "replica"), phrase.StoredPlural(nodesUp, "node is", "nodes are"), s.Policy.Replicas)
}

func (c DrainNodes) applyTo(d *draft) any {
	named := c.Nodes
	c, err := c.WithoutFulfilled(&d.State)
	if err != nil {
		return err
	}
	for _, id := range named {
		if !c.Back {
			editHolds(d).renewDrain(id)
		}
	}
	for _, id := range c.Nodes {
		n, _ := d.Node(id)
		d.setDrain(n, !c.Back)
	}
	for _, g := range d.Groups {
		if c.Back && c.hasVoterOf(g) {
			d.Placement(g.ID).abandoningLearners(g).store(d, Placement{})
		}
	}
	if c.Back && d.Policy.AutoGroups {
		c.keepGroups(d)
	}
	return nil
}

func (c DrainNodes) hasVoterOf(g Group) bool {
	return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return !m.Learner && c.has(m.Node) })
}

// keepGroups ends the removal of the groups that are whole again now that the nodes are back. Only the planner can
// have begun it, because an operator's removal fixes the number of groups.
func (c DrainNodes) keepGroups(d *draft) {
	isAway := func(m shardmap.Member) bool {
		n, _ := d.Node(m.Node)
		return n.State != shardmap.NodeUp
	}
	kept, shardCounts := make(map[raft.GroupID]bool), d.ShardCounts()
	for _, g := range d.DataGroups() {
		if g.Leaving && g.Born && shardCounts[g.ID] > 0 && c.hasVoterOf(g) && !slices.ContainsFunc(g.Members, isAway) {
			kept[g.ID] = true
			editHolds(d).keepGroup(g, "an operator ends a drain")
		}
	}
	if len(kept) == 0 {
		return
	}
	owners, pinned := slices.Clone(d.Owners()), d.Config().Pinned
	var staying []Reassigned
	for i, assignment := range d.Shards {
		if _, isPinned := slices.BinarySearch(pinned, shardmap.ShardID(i)); kept[assignment.Group] && !isPinned {
			owners[i] = assignment.Group
			staying = append(staying, Reassigned{Shard: shardmap.ShardID(i), To: assignment.Group})
		}
	}
	d.addConfig(fmt.Sprintf("an operator ends a drain: %d groups keep their shards", len(kept)), owners, pinned)
	moving := d.MovingShards()
	for _, r := range staying {
		if m, isMoving := moving[r.Shard]; isMoving {
			r.overrule(d, m)
		}
	}
}
