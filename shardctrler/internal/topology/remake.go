package topology

import (
	"fmt"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file remakes lost shards: on an operator's command (order), it has them created again without keys. A shard is lost
// if its group has reported that it does not have it, if no group has reported it since a recovery, or if its whole group
// is lost. The shard table gives a remade shard a higher generation (the version of its assignment), and the group's Doubt,
// its record of open differences from the table, lists it. The next Settle operation then tells the group to create it.

// remakeGenerationJump is added to the generation of a shard that is created again. It exceeds any number of
// generations that the table can have missed, so that neither an old map nor an old copy that reappears wins over
// the new shard.
const remakeGenerationJump = 1 << 10

// RemakeShards is like RemakeShard, for any number of shards. It is refused as a whole if one of them would be. It needs
// feature level 6.
type RemakeShards struct{ Shards []shardmap.ShardID }

func (RemakeShards) tag() byte { return tagRemakeShards }

// ErrRemakeOneByOne refuses RemakeShards below feature level 6.
var ErrRemakeOneByOne = Stalef("remaking several shards in one order needs feature level %d: run flotilla upgrade finish", protocol.Level6)

// shardLoss says whether a shard is lost.
type shardLoss int

const (
	shardNotLost shardLoss = iota
	shardLost
	// shardBeingRemade means that an operator has given the order, and the group has not carried it out yet.
	shardBeingRemade
)

// lossOf says whether an existing shard is lost.
func (s *State) lossOf(shard shardmap.ShardID) shardLoss {
	group := s.Shards[shard].Group
	doubt, _ := s.doubt(group)
	_, isOrdered := slices.BinarySearch(doubt.Remake, shard)
	_, isMissing := slices.BinarySearch(doubt.Missing, shard)
	switch {
	case isOrdered:
		return shardBeingRemade
	case isMissing, s.isGone(group):
		return shardLost
	}
	return shardNotLost
}

// isGone reports whether the shards that the table assigns to a group need another one. Group 0 has the shards that no
// group has reported since a recovery.
func (s *State) isGone(group raft.GroupID) bool {
	return s.isLost(group) || (group == 0 && s.Has(protocol.Level2))
}

func (s *State) checkShardExists(shard shardmap.ShardID) error {
	if uint64(shard) >= uint64(len(s.Shards)) {
		return Invalidf("there is no shard %d: the shards are 0 to %d", shard, len(s.Shards)-1)
	}
	return nil
}

// remakeTargets returns the shards by the group that will create them, sorted. It skips those that are already being
// remade, and returns an error if any other must not be remade.
func (s *State) remakeTargets(shards []shardmap.ShardID) (map[raft.GroupID][]shardmap.ShardID, error) {
	targets := make(map[raft.GroupID][]shardmap.ShardID)
	owners := s.Owners()
	for _, shard := range slices.Compact(slices.Sorted(slices.Values(shards))) {
		if err := s.checkShardExists(shard); err != nil {
			return nil, err
		}
		from := s.Shards[shard].Group
		to := from
		switch loss := s.lossOf(shard); {
		case loss == shardBeingRemade:
			continue
		case loss == shardNotLost:
			why := fmt.Sprintf("shard %d is not known to be lost: it belongs to group %d. If all replicas of that group are lost, run `flotilla group remove %d` first", shard, from, from)
			return nil, &StaleError{Why: why, isShardNotLost: true}
		case s.isGone(from):
			to = owners[shard]
			if to == from || s.isLost(to) {
				return nil, Stalef("shard %d is not assigned to another running group yet: try again in a moment", shard)
			}
		}
		if g, ok := s.Unreported(from); ok {
			return nil, Stalef("group %d has not reported its shards since the recovery, and may have shard %d: bring the group back or recover it. If it is lost for good, run `flotilla group remove %d`", g, shard, g)
		}
		targets[to] = append(targets[to], shard)
	}
	return targets, nil
}

// remakeShards applies RemakeShard and RemakeShards. It records one event for each group that gets shards.
func (d *draft) remakeShards(shards []shardmap.ShardID) error {
	targets, err := d.remakeTargets(shards)
	if err != nil {
		return err
	}
	for _, to := range slices.Sorted(maps.Keys(targets)) {
		remade := targets[to]
		for _, shard := range remade {
			assignment := d.Shards[shard]
			if to != assignment.Group {
				d.abandonMove(shard)
				// If the lost group comes back, it must report its shards, because it still has an old copy of this one.
				d.addDoubt(assignment.Group)
			}
			d.setOwner(shard, shardmap.Assignment{Group: to, Generation: assignment.Generation + remakeGenerationJump})
		}
		doubt, _ := d.doubt(to)
		doubt.Group = to
		doubt.Remake = slices.Compact(slices.Sorted(slices.Values(slices.Concat(doubt.Remake, remade))))
		doubt.Settled = false
		d.putDoubt(doubt)
		if len(remade) == 1 {
			d.addEvent("remake-shard", SubjectShard(remade[0]), fmt.Sprintf("an operator has it begin without keys at group %d: nobody has them any more", to))
		} else {
			d.addEvent("remake-shard", SubjectGroup(to), fmt.Sprintf("an operator has %d lost shards recreated without keys: %s", len(remade), phrase.IDs(remade)))
		}
	}
	return nil
}

// awaitsRemake reports whether a group's report lacks a shard that the group must create again. Such a report answers a
// Settle from before the order. If it were accepted, the shard would count as lost again.
func (s *State) awaitsRemake(group raft.GroupID, c ReportShards) bool {
	doubt, _ := s.doubt(group)
	if len(doubt.Remake) == 0 {
		return false
	}
	served := make(map[shardmap.ShardID]bool)
	for _, claim := range c.Shards {
		served[claim.Shard] = claim.Serves
	}
	moving := s.MovingShards()
	return slices.ContainsFunc(doubt.Remake, func(shard shardmap.ShardID) bool {
		_, isMoving := moving[shard]
		return s.Shards[shard].Group == group && !isMoving && !served[shard]
	})
}

// RemakeSelection is an operator's choice of shards to remake. Exactly one field must be set.
type RemakeSelection struct {
	Shards []shardmap.ShardID
	// Group selects the lost shards of a group.
	Group raft.GroupID
	// All selects all lost shards.
	All bool
}

// RemakePlan sorts the selected shards by what an order does to them. Each list is sorted.
type RemakePlan struct {
	// Lost has the shards that will be created again.
	Lost []shardmap.ShardID
	// Pending has those that an earlier order is creating again.
	Pending []shardmap.ShardID
	// Remade has the listed shards that an earlier order has created again. They keep their keys.
	Remade []shardmap.ShardID
}

// PlanRemake checks a selection as a whole. It refuses a list with a shard that has never been lost, because that is
// a mistake. A list whose shards have been remade is a repetition, and has no effect.
func (s *State) PlanRemake(selection RemakeSelection) (RemakePlan, error) {
	if err := s.checkSelection(selection); err != nil {
		return RemakePlan{}, err
	}
	shards := slices.Compact(slices.Sorted(slices.Values(selection.Shards)))
	for i, assignment := range s.Shards {
		isSelected := selection.All || (selection.Group != 0 && assignment.Group == selection.Group)
		if shard := shardmap.ShardID(i); isSelected && s.lossOf(shard) != shardNotLost {
			shards = append(shards, shard)
		}
	}
	var plan RemakePlan
	for _, shard := range shards {
		switch loss := s.lossOf(shard); {
		case loss == shardBeingRemade:
			plan.Pending = append(plan.Pending, shard)
		case loss == shardNotLost && s.seemsRemade(shard):
			plan.Remade = append(plan.Remade, shard)
		default:
			plan.Lost = append(plan.Lost, shard)
		}
	}
	if _, err := s.remakeTargets(plan.Lost); err != nil {
		return RemakePlan{}, err
	}
	return plan, nil
}

func (s *State) checkSelection(selection RemakeSelection) error {
	choices := 0
	for _, isChosen := range []bool{len(selection.Shards) > 0, selection.Group != 0, selection.All} {
		if isChosen {
			choices++
		}
	}
	switch id := selection.Group; {
	case choices != 1:
		return Invalidf("want either shards, or a group, or all lost shards")
	case id == raft.ConfigGroup:
		return Invalidf("group %d is the config group, which has no shards", id)
	case id > s.LastGroup:
		return Invalidf("there is no group %d", id)
	case s.isDown(id) && !s.isLost(id):
		return Stalef("all nodes of group %d are down. If they are lost for good, run `flotilla group remove %d` first", id, id)
	}
	for _, shard := range selection.Shards {
		if err := s.checkShardExists(shard); err != nil {
			return err
		}
	}
	return nil
}

// seemsRemade reports whether a shard has been created again, and its group has not failed since. A shard that has moved
// a thousand times looks the same. That is harmless, because such a shard is left alone.
func (s *State) seemsRemade(shard shardmap.ShardID) bool {
	assignment := s.Shards[shard]
	return assignment.Generation >= remakeGenerationJump && !s.isDown(assignment.Group)
}
