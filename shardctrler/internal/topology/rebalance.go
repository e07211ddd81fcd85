package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Rebalance assigns shards to other groups to even out sizes, and may add or remove groups for that. It makes one
// config, and takes effect as soon as it is committed. It exists from feature level 4 on.
type Rebalance struct {
	// Config is the config that the operation was planned for.
	Config shardmap.ConfigNum
	// Add lists the new groups. They get the IDs after State.LastGroup.
	Add []NewGroup
	// Remove lists the groups to remove, sorted by ID. They are deleted when their shards have left.
	Remove []raft.GroupID
	// Shards is sorted by shard. From feature level 8 on, a group that is being removed stays if it is assigned a shard
	// that it still serves.
	Shards []Reassigned
}

func (b Rebalance) Kind() string {
	switch {
	case len(b.Add) > 0:
		return "add-groups"
	case len(b.Remove) > 0:
		return "remove-groups"
	}
	return "balance-bytes"
}

func (Rebalance) tag() byte                     { return tagRebalance }
func (Rebalance) onGroup() (raft.GroupID, bool) { return 0, false }

func (d *draft) commitRebalance(o Operation, b Rebalance) error {
	owners, err := d.checkRebalance(b)
	if err != nil {
		return err
	}
	o = d.withID(o)
	for _, id := range b.keptGroups(&d.State) {
		g, _ := d.Group(id)
		editHolds(d).keepGroup(g, "the planner needs it again")
	}
	for _, g := range b.Add {
		created, _ := d.Group(d.createGroup(g, false /* initial */))
		d.addOperationEvent(o, "add-group", SubjectGroup(created.ID), "replicas "+MembersText(created.Members).String())
	}
	for _, id := range b.Remove {
		g, _ := d.Group(id)
		g.Leaving = true
		d.putGroup(g)
		d.addOperationEvent(o, "remove-group", SubjectGroup(id), "its shards go to others")
	}
	before := d.Owners()
	d.addConfig(o.Reason, owners, d.Config().Pinned)
	d.Configs[len(d.Configs)-1].Balancing = d.Has(protocol.Level6)
	d.addOperationEvent(o, b.Kind(), "cluster", fmt.Sprintf("config %d: %s", d.Config().Num, o.Reason))
	overruleMoves(d, before)
	return nil
}

// keptGroups returns the groups whose removal the operation ends, sorted. Only the planner of release 0.8.0 plans that,
// but its entries must still apply.
func (b Rebalance) keptGroups(s *State) (groups []raft.GroupID) {
	if !s.Has(protocol.Level8) || !s.Policy.AutoGroups {
		return nil
	}
	for _, r := range b.Shards {
		if g, _ := s.Group(r.To); g.Leaving && uint64(r.Shard) < uint64(len(s.Shards)) && s.Shards[r.Shard].Group == g.ID {
			groups = append(groups, g.ID)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(groups)))
}

// overruleMoves cancels the running moves of the shards that a new config has reassigned. The argument before has the
// owners of the previous config. Below feature level 8, these moves finish, and their shards then move again.
func overruleMoves(d *draft, before []raft.GroupID) {
	if !d.Has(protocol.Level8) {
		return
	}
	owners := d.Owners()
	for _, m := range d.Moves {
		if m.Active() && owners[m.Shard] != before[m.Shard] {
			Reassigned{Shard: m.Shard, To: owners[m.Shard]}.overrule(d, m)
		}
	}
}

// OwnersInPlace returns a copy of the owners in which no shard leaves one of the remaining groups for a group that is
// removed. The list of remaining groups must be sorted.
func OwnersInPlace(s *State, owners, remaining []raft.GroupID) []raft.GroupID {
	owners = slices.Clone(owners)
	for shard, owner := range owners {
		_, ownerRemains := slices.BinarySearch(remaining, owner)
		if _, serverRemains := slices.BinarySearch(remaining, s.Shards[shard].Group); serverRemains && !ownerRemains {
			owners[shard] = s.Shards[shard].Group
		}
	}
	return owners
}

// checkRebalance validates a Rebalance, and returns the owners of the new config.
func (s *State) checkRebalance(b Rebalance) ([]raft.GroupID, error) {
	switch {
	case !s.Has(protocol.Level4):
		return nil, Invalidf("%s needs feature level %d", b.Kind(), protocol.Level4)
	case b.Config != s.Config().Num || len(s.Config().Owners) == 0:
		return nil, Stalef("it was planned for config %d, and it is %d", b.Config, s.Config().Num)
	case len(b.Add)+len(b.Remove) > 0 && !s.Policy.AutoGroups:
		return nil, Stalef("the number of groups is fixed")
	case len(s.Groups)+len(b.Add) > GroupsMax:
		return nil, Invalidf("%d more groups are too many", len(b.Add))
	}
	serving := s.ServingGroups()
	for _, id := range b.Remove {
		i, serves := slices.BinarySearch(serving, id)
		if !serves {
			return nil, Stalef("group %d cannot be removed", id)
		}
		serving = slices.Delete(serving, i, i+1)
	}
	serving = slices.Sorted(slices.Values(append(serving, b.keptGroups(s)...)))
	for i, g := range b.Add {
		if err := s.checkNewGroup(g); err != nil {
			return nil, err
		}
		serving = append(serving, s.LastGroup+1+raft.GroupID(i))
	}
	owners, err := s.ownersAfter(b.Shards, serving)
	for shard, id := range owners {
		if _, serves := slices.BinarySearch(serving, id); !serves && slices.Contains(b.Remove, id) {
			return nil, Stalef("shard %d would stay in group %d", shard, id)
		}
	}
	return owners, err
}

// ownersAfter returns the owners of the current config with the given shards reassigned. Their new groups must
// be among the serving groups, whose list must be sorted.
func (s *State) ownersAfter(shards []Reassigned, serving []raft.GroupID) ([]raft.GroupID, error) {
	owners, pinned := slices.Clone(s.ownersForNewConfig()), s.Holds.FixedShards(s.Config().Pinned)
	for _, r := range shards {
		if _, serves := slices.BinarySearch(serving, r.To); uint64(r.Shard) >= uint64(len(owners)) || !serves {
			return nil, Stalef("shard %d cannot go to group %d", r.Shard, r.To)
		}
		if _, isPinned := slices.BinarySearch(pinned, r.Shard); isPinned {
			return nil, Stalef("shard %d is pinned", r.Shard)
		}
		owners[r.Shard] = r.To
	}
	return owners, nil
}
