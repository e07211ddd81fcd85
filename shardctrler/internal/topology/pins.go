package topology

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// earlierPins remembers the pins of shards that an operator has ordered to another group, until they have moved. A pin keeps
// the planner from moving a shard. If the order is cancelled or fails, the shard stays in its group and gets its pin back.
// The list is sorted by shard, and is empty below feature level 7.
//
// An entry counts only while its group serves the shard. The next config deletes the others, so a hand-off does not
// have to rewrite the list.
type earlierPins []Reassigned

// has reports whether a shard was pinned to the group that still serves it.
func (p earlierPins) has(s *State, shard shardmap.ShardID) bool {
	i, found := slices.BinarySearchFunc(p, Reassigned{Shard: shard}, compareShards)
	return found && p[i].To == s.Shards[shard].Group
}

func compareShards(a, b Reassigned) int { return cmp.Compare(a.Shard, b.Shard) }

// store writes the list into the draft if it has changed.
func (p earlierPins) store(d *draft) {
	if !slices.Equal(p, d.earlierPins) {
		d.earlierPins = p
		d.touched[recordKey{kind: recordEarlierPins}] = true
	}
}

// isPinnedInPlace reports whether a shard is pinned to the group that serves it, or was until an unfinished order.
func isPinnedInPlace(s *State, shard shardmap.ShardID) bool {
	config := s.Config()
	if _, isPinned := slices.BinarySearch(config.Pinned, shard); isPinned && config.Owner(shard) == s.Shards[shard].Group {
		return true
	}
	return s.earlierPins.has(s, shard)
}

// carryPins prepares a config with the given owners and pins. It records the pins that this config replaces, and returns
// the given pins together with those that come back.
func carryPins(d *draft, owners []raft.GroupID, pinned []shardmap.ShardID) []shardmap.ShardID {
	if !d.Has(protocol.Level7) {
		return pinned
	}
	var replaced earlierPins
	var restored []shardmap.ShardID
	for i, owner := range owners {
		switch shard, group := shardmap.ShardID(i), d.Shards[i].Group; {
		case owner != group && isPinnedInPlace(&d.State, shard):
			replaced = append(replaced, Reassigned{Shard: shard, To: group})
		case owner == group && d.earlierPins.has(&d.State, shard):
			restored = append(restored, shard)
		}
	}
	replaced.store(d)
	if len(restored) == 0 {
		return pinned
	}
	return slices.Compact(slices.Sorted(slices.Values(append(restored, pinned...))))
}

// fallBack returns a copy of the owners in which each shard with an earlier pin stays where it is, if its new owner is not
// among the groups that remain.
func (p earlierPins) fallBack(s *State, owners, remaining []raft.GroupID) []raft.GroupID {
	owners = slices.Clone(owners)
	for _, pin := range p {
		if p.has(s, pin.Shard) && !slices.Contains(remaining, owners[pin.Shard]) {
			owners[pin.Shard] = pin.To
		}
	}
	return owners
}

// earlierPinsOfMoves returns the earlier pins that a state below feature level 7 knows, which are those in its moves.
func earlierPinsOfMoves(s *State) (pins earlierPins) {
	config := s.Config()
	for _, m := range s.Moves {
		_, isPinned := slices.BinarySearch(config.Pinned, m.Shard)
		if m.State == MoveOrdered && m.Pinned && isPinned && config.Owner(m.Shard) == m.To {
			pins = append(pins, Reassigned{Shard: m.Shard, To: m.From})
		}
	}
	slices.SortFunc(pins, compareShards)
	return pins
}

// supersede ends what earlier orders have left for the shards of this one. An unpinned shard loses its earlier pin too.
// The interrupted moves of any other shard can no longer be cancelled, because that would undo this order.
func (c MoveShards) supersede(d *draft) {
	if !d.Has(protocol.Level7) {
		return
	}
	targets := make(map[shardmap.ShardID]raft.GroupID, len(c.Shards))
	for _, r := range c.Shards {
		targets[r.Shard] = r.To
	}
	earlierPins(Without(d.earlierPins, func(pin Reassigned) bool {
		to, isNamed := targets[pin.Shard]
		return isNamed && to == 0
	})).store(d)
	for _, m := range d.Moves {
		if targets[m.Shard] != 0 && m.isInterrupted(&d.State) && !m.superseded {
			m.superseded = true
			d.putMove(m)
		}
	}
}
