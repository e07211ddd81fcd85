package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// recordBirth records that a group has received its first shards.
func (d *draft) recordBirth(id raft.GroupID) {
	if g, ok := d.Group(id); ok && !g.Born {
		g.Born = true
		d.putGroup(g)
	}
}

// createGroups creates the first groups and config 1.
func (d *draft) createGroups(o Operation, c CreateGroups) error {
	if err := d.checkCreate(c); err != nil {
		return err
	}
	first := d.LastGroup + 1
	for _, g := range c.Groups {
		d.createGroup(g, true /* initial */)
	}
	owners := make([]raft.GroupID, len(c.Owners))
	for shard, index := range c.Owners {
		owners[shard] = first + raft.GroupID(index)
		d.setOwner(shardmap.ShardID(shard), shardmap.Assignment{Group: owners[shard], Generation: 1})
	}
	d.addConfig(o.Reason, owners, nil)
	d.addOperationEvent(d.withID(o), c.Kind(), "cluster", o.Reason)
	return nil
}

// createGroup creates a group and returns its ID. The argument initial is true for the groups that get their
// shards from config 1.
func (d *draft) createGroup(g NewGroup, initial bool) raft.GroupID {
	d.LastGroup++
	group := Group{ID: d.LastGroup, Epoch: 1, Preferred: g.Preferred, LastReplica: raft.ReplicaID(len(g.Nodes)), Initial: initial}
	for i, node := range g.Nodes {
		group.Members = append(group.Members, shardmap.Member{Replica: raft.ReplicaID(i + 1), Node: node, First: true})
	}
	d.putGroup(group)
	return group.ID
}

// checkCreate refuses a CreateGroups if there are groups already, or if it does not match the policy.
func (d *draft) checkCreate(c CreateGroups) error {
	if len(d.DataGroups()) > 0 || len(d.Configs) > 0 {
		return Stalef("the first groups exist already")
	}
	if uint64(len(c.Groups)) != d.Policy.Groups || len(c.Owners) != len(d.Shards) || len(c.Groups) >= GroupsMax {
		return Invalidf("%s for %s: the policy is %d for %d", phrase.StoredCount(len(c.Groups), "group"), phrase.StoredCount(len(c.Owners), "shard"), d.Policy.Groups, len(d.Shards))
	}
	for _, g := range c.Groups {
		if err := d.checkNewGroup(g); err != nil {
			return err
		}
	}
	for shard, index := range c.Owners {
		if index >= uint64(len(c.Groups)) {
			return Invalidf("shard %d is given to group %d of %d", shard, index, len(c.Groups))
		}
	}
	return nil
}

func (s *State) checkNewGroup(g NewGroup) error {
	if uint64(len(g.Nodes)) != s.Policy.Replicas {
		return Invalidf("a group of %s: the policy is %d", phrase.StoredCount(len(g.Nodes), "replica"), s.Policy.Replicas)
	}
	if g.Preferred != 0 && !slices.Contains(g.Nodes, g.Preferred) {
		return Invalidf("node %d cannot lead a group of nodes %v", phrase.Node(g.Preferred), g.Nodes)
	}
	for i, id := range g.Nodes {
		n, ok := s.Node(id)
		if !ok || n.State != shardmap.NodeUp {
			return Stalef("node %d is not up any more", phrase.Node(id))
		}
		if err := s.Maintenances.checkTarget(id); err != nil {
			return err
		}
		if slices.Contains(g.Nodes[:i], id) {
			return Invalidf("node %d twice in one group", phrase.Node(id))
		}
	}
	return nil
}

func (d *draft) commitBirth(o Operation, b Birth) error {
	g, ok := d.Group(b.Group)
	if !ok || g.Born {
		return Stalef("group %d is not waiting to be born", b.Group)
	}
	d.addPending(o)
	return nil
}

// GroupsAddedMax limits the groups of one AddGroups.
const GroupsAddedMax = 256

func (d *draft) addGroups(c AddGroups) (Added, error) {
	if len(d.Configs) == 0 {
		return Added{}, Stalef("the cluster has no groups yet: they are created when enough nodes are up")
	}
	if current := d.Config().Num; c.Config != 0 && c.Config != current {
		return Added{}, Stalef("the request was made for config %d, and the cluster is at config %d: the groups may exist already, see `flotilla group list`", c.Config, current)
	}
	if len(c.Groups) == 0 || len(c.Groups) > GroupsAddedMax {
		return Added{}, Invalidf("%s: want 1 to %d at once", phrase.StoredCount(len(c.Groups), "group"), GroupsAddedMax)
	}
	if serving := len(d.ServingGroups()); serving+len(c.Groups) > len(d.Shards) || len(d.Groups)+len(c.Groups) > GroupsMax {
		return Added{}, Invalidf("%s and %d more are too many for %s", phrase.StoredCount(serving, "group"), len(c.Groups), phrase.StoredCount(len(d.Shards), "shard"))
	}
	for _, g := range c.Groups {
		if err := d.checkNewGroup(g); err != nil {
			return Added{}, err
		}
	}
	d.turnOffAutoGroups()
	var added Added
	for _, g := range c.Groups {
		added.Groups = append(added.Groups, d.createGroup(g, false /* initial */))
	}
	reason := fmt.Sprintf("an operator adds %d groups", len(c.Groups))
	d.rebalance(d.ownersForNewConfig(), reason, false /* isRemoval */)
	added.Config = d.Config().Num
	for _, id := range added.Groups {
		g, _ := d.Group(id)
		d.addEvent("add-group", SubjectGroup(id), fmt.Sprintf("%s: replicas %s", reason, MembersText(g.Members)))
	}
	return added, nil
}

func (d *draft) removeGroup(c RemoveGroup) (Left, error) {
	g, ok := d.Group(c.Group)
	switch {
	case c.Group == raft.ConfigGroup:
		return Left{}, Invalidf("group %d is the config group and cannot be removed", c.Group)
	case !ok:
		return Left{}, Invalidf("there is no group %d; the groups are %s", c.Group, GroupsText(d.DataGroups()))
	case g.Leaving:
		// This is a retry. The first response may have been lost.
		return Left{Config: d.Config().Num}, nil
	case len(d.ServingGroups()) == 1:
		return Left{}, Invalidf("group %d is the last group that takes shards: add another one first with `flotilla group add`", c.Group)
	}
	d.turnOffAutoGroups()
	g.Leaving = true
	d.putGroup(g)
	reason := fmt.Sprintf("an operator removes group %d", c.Group)
	d.rebalance(d.ownersForNewConfig(), reason, true /* isRemoval */)
	d.addEvent("remove-group", SubjectGroup(c.Group), fmt.Sprintf("%s: its %d shards go to others", reason, len(d.ShardsOf(c.Group))))
	return Left{Config: d.Config().Num}, nil
}

// rebalance makes a config in which each group that is not being removed has an equal share of the shards, with the
// fewest moves from the given owners. Shards that are pinned to a group that leaves are no longer pinned. From feature
// level 8 on, a removal moves only the shards that the removed group serves, to the groups that have the fewest.
func (d *draft) rebalance(owners []raft.GroupID, reason string, isRemoval bool) {
	groups, before := d.ServingGroups(), d.Owners()
	owners = d.earlierPins.fallBack(&d.State, owners, groups)
	pinned := slices.DeleteFunc(slices.Clone(d.Config().Pinned), func(s shardmap.ShardID) bool {
		return !slices.Contains(groups, owners[s])
	})
	staying := pinned
	if isRemoval && d.Has(protocol.Level8) {
		owners = OwnersInPlace(&d.State, owners, groups)
		staying = shardsOfGroups(owners, groups)
	}
	d.addConfig(reason, BalanceShards(owners, staying, groups), pinned)
	d.Configs[len(d.Configs)-1].Balancing = false
	overruleMoves(d, before)
}

// shardsOfGroups returns the shards whose owners are among the groups, which must be sorted.
func shardsOfGroups(owners, groups []raft.GroupID) (shards []shardmap.ShardID) {
	for shard, owner := range owners {
		if _, found := slices.BinarySearch(groups, owner); found {
			shards = append(shards, shardmap.ShardID(shard))
		}
	}
	return shards
}

// destroyGroup deletes a group.
func (d *draft) destroyGroup(o Operation, b DestroyGroup) error {
	g, ok := d.Group(b.Group)
	if !ok || !g.Leaving {
		return Stalef("group %d is not being removed", b.Group)
	}
	if n := len(d.ShardsOf(b.Group)); n > 0 {
		return Stalef("group %d has %s", b.Group, phrase.StoredCount(n, "shard"))
	}
	for _, m := range d.Moves {
		if m.Active() && (m.From == b.Group || m.To == b.Group) {
			return Stalef("move %d is with group %d", m.ID, b.Group)
		}
	}
	if p, pending := d.PendingFor(b.Group); pending {
		d.endOperation(p, false /* done */, "the group is removed")
	}
	if _, inDoubt := d.doubt(b.Group); inDoubt {
		d.removeDoubt(b.Group)
	}
	d.deleteGroup(b.Group)
	d.addOperationEvent(d.withID(o), b.Kind(), SubjectGroup(b.Group), o.Reason)
	return nil
}
