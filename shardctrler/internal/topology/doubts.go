package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// After a recovery, a group or the config group continues from an earlier state. Then the
// shard table may not say what the groups have. Each group that may differ gets a Doubt.
// The controller asks its leader which shards it has (Settle), and the higher generation
// of a shard wins. Until then the planner moves none of its shards.

// comparison is how the shards of a group differ from the table.
type comparison struct {
	later   []Claim            // that it serves in a later generation than the table has
	missing []shardmap.ShardID // that the table assigns to it and that it does not have
	left    []Claim            // that it has handed off, and that no group has reported
	told    bool               // the report is final: nothing is moving or unexplained
	whole   bool               // told, and no other group may have what it handed off
}

// compared compares a group's report with the table. Shards in moves that the state knows
// are left out: the moves end first, and then the group is compared again.
func (s *State) compared(g Group, c ReportShards) comparison {
	moving, lost := s.MovingShards(), s.missing()
	_, more := s.Unreported(g.ID) // which may have what this group handed off
	has := make(map[shardmap.ShardID]bool)
	found := comparison{told: c.Epoch != 0 && c.Epoch == g.Epoch}
	for _, m := range moving {
		found.told = found.told && m.From != g.ID && m.To != g.ID
	}
	waits := false
	for _, claim := range c.Shards {
		if uint64(claim.Shard) >= uint64(len(s.Shards)) {
			continue
		}
		has[claim.Shard] = true
		at := s.Shards[claim.Shard]
		_, moves := moving[claim.Shard]
		switch {
		case moves || claim.Serves && at.Group == g.ID && at.Generation == claim.Generation:
		case claim.Serves && claim.Generation > at.Generation:
			found.later = append(found.later, claim)
		case claim.HandedOff && (at == shardmap.Assignment{Group: g.ID, Generation: claim.Generation} || lost[claim.Shard]):
			waits = waits || more
			if !more {
				found.left = append(found.left, Claim{Shard: claim.Shard, Generation: at.Generation})
			}
		default:
			found.told = false
		}
	}
	for i, at := range s.Shards {
		shard := shardmap.ShardID(i)
		if _, moves := moving[shard]; at.Group == g.ID && !has[shard] && !moves {
			found.missing = append(found.missing, shard)
		}
	}
	found.whole = found.told && !waits
	return found
}

// reportShards corrects the table by a group's report. The operation ends when the table
// has all that the group has.
func (d *draft) reportShards(c ReportShards) error {
	o, pending := d.Operation(c.Operation)
	b, is := o.Body.(Settle)
	if !pending || !is {
		return nil
	}
	g, _ := d.Group(b.Group)
	found := d.compared(g, c)
	d.takeShards(g.ID, found.later)
	// A copy that was handed off in a forgotten move is the best that is left. An
	// operator may have the shard created again.
	d.takeShards(g.ID, slices.DeleteFunc(slices.Clone(found.left), func(c Claim) bool { return d.Shards[c.Shard].Group == g.ID }))
	for _, c := range found.left {
		found.missing = withPin(found.missing, c.Shard)
	}
	if !found.whole {
		if u, _ := d.doubt(g.ID); found.told && !u.Told {
			u.Group, u.Told = g.ID, true
			d.putDoubt(u)
		}
		return nil
	}
	detail := fmt.Sprintf("%d of its shards were at other groups by the table", len(found.later))
	u := Doubt{Group: g.ID, Settled: true, Missing: found.missing}
	d.putDoubt(u)
	if len(u.Missing) == 0 {
		d.removeDoubt(g.ID)
	} else {
		detail += fmt.Sprintf("; shards %v are its by the table, and it does not serve them", u.Missing)
	}
	d.endOperation(o, true, detail)
	return nil
}

// takeShards records that a group serves shards, and assigns them to it.
func (d *draft) takeShards(group raft.GroupID, later []Claim) {
	if len(later) == 0 {
		return
	}
	config := d.Config()
	owners := slices.Clone(d.assigned())
	found := make(map[shardmap.ShardID]bool)
	for _, claim := range later {
		if before := d.Shards[claim.Shard].Group; before != group {
			d.addDoubt(before) // it may still serve the copy that the table named until now
		}
		d.setOwner(claim.Shard, shardmap.Assignment{Group: group, Generation: claim.Generation})
		found[claim.Shard] = true
		if len(owners) > 0 {
			owners[claim.Shard] = group
		}
	}
	for _, u := range slices.Clone(d.Doubts) {
		left := slices.DeleteFunc(slices.Clone(u.Missing), func(s shardmap.ShardID) bool { return found[s] })
		if len(left) == len(u.Missing) {
			continue
		}
		u.Missing = left
		if u.Settled && len(left) == 0 {
			d.removeDoubt(u.Group)
		} else {
			d.putDoubt(u)
		}
	}
	reason := fmt.Sprintf("group %d has the latest of %d shards", group, len(later))
	switch g, _ := d.Group(group); {
	case len(owners) == 0:
	case d.Has(protocol.Level2) && g.Leaving && len(d.servingGroups()) > 0:
		d.rebalanceFrom(owners, reason+", and is being removed") // or it would never get rid of them
	default:
		d.addConfig(reason, owners, config.Pinned)
	}
	d.addEvent("take-shards", subjectGroup(group), reason)
}

// remadeGenerations is added to the generation of a shard that is created again. It is
// more than the shard can have had beyond the table, so that no old map, and no old copy
// that turns up later, wins over the new one.
const remadeGenerations = 1 << 10

func (d *draft) remakeShard(c RemakeShard) error {
	if uint64(c.Shard) >= uint64(len(d.Shards)) {
		return Invalidf("there is no shard %d: the shards are 0 to %d", c.Shard, len(d.Shards)-1)
	}
	at := d.Shards[c.Shard]
	u, _ := d.doubt(at.Group)
	to := at.Group
	switch {
	case slices.Contains(u.Remake, c.Shard): // the same order again
		return nil
	case d.lostWhole(at.Group), at.Group == 0 && d.Has(protocol.Level2): // 0: no group has reported it since a recovery
		to = d.owners()[c.Shard]
		if to == at.Group || d.lostWhole(to) {
			return Stalef("shard %d is not assigned to another running group yet: try again in a moment", c.Shard)
		}
	case !slices.Contains(u.Missing, c.Shard):
		return Stalef("shard %d is not known to be lost: it belongs to group %d. If all replicas of that group are lost, run `flotilla group remove %d` first", c.Shard, at.Group, at.Group)
	}
	if g, is := d.Unreported(at.Group); is {
		return Stalef("group %d has not reported its shards since the recovery, and may have shard %d: bring the group back or recover it. If it is lost for good, run `flotilla group remove %d`", g, c.Shard, g)
	}
	if to != at.Group {
		d.forgetMove(c.Shard)
		d.addDoubt(at.Group) // should it come back
	}
	d.setOwner(c.Shard, shardmap.Assignment{Group: to, Generation: at.Generation + remadeGenerations})
	u, _ = d.doubt(to)
	u.Group, u.Remake, u.Settled = to, withPin(u.Remake, c.Shard), false
	d.putDoubt(u)
	d.addEvent("remake-shard", subjectShard(c.Shard), fmt.Sprintf("an operator has it begin without keys at group %d: nobody has them any more", to))
	return nil
}

// Unreported finds a group, other than one, that has not reported its shards.
func (s *State) Unreported(but raft.GroupID) (raft.GroupID, bool) {
	for _, u := range s.Doubts {
		if u.Group != but && !u.Settled && !u.Told && len(u.Remake) == 0 && !s.lostWhole(u.Group) {
			return u.Group, true
		}
	}
	return 0, false
}

// lostWhole reports whether a group is being removed and all nodes with a replica of it are
// down.
func (s *State) lostWhole(id raft.GroupID) bool {
	g, ok := s.Group(id)
	return ok && g.Leaving && !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return s.IsUp(m.Node) })
}

// forgetMove ends the move of a shard whose source is lost.
func (d *draft) forgetMove(shard shardmap.ShardID) {
	if m, moves := d.moveOf(shard); moves {
		m.State, m.Ended = MoveCancelled, d.Time
		d.putMove(m)
		d.addMoveEvent(m, "move-forgotten", "the shard begins without keys")
	}
}

// addDoubt makes a group report its shards, even if it has done so before.
func (d *draft) addDoubt(id raft.GroupID) {
	if _, exists := d.Group(id); exists {
		u, _ := d.doubt(id)
		u.Group, u.Settled, u.Told = id, false, false
		d.putDoubt(u)
	}
}

// SettleTable returns what a group in doubt has to compare its shards with: the group
// that serves each shard, and the shards that the group creates again without keys. A
// shard that is moving is left out, so that the group keeps its copy, except a shard that
// moves into the group: an old copy of it would be in the way.
func (s *State) SettleTable(group raft.GroupID) (table []shardmap.Assignment, anew []shardmap.ShardID) {
	table = make([]shardmap.Assignment, len(s.Shards))
	moving := s.MovingShards()
	for i, at := range s.Shards {
		if m, moves := moving[shardmap.ShardID(i)]; !moves || m.To == group && m.State == MoveOrdered {
			table[i] = at
		}
	}
	u, _ := s.doubt(group)
	return table, u.Remake
}

// IsNews reports whether the answer to a Settle would change the state.
func (s *State) IsNews(settle Operation, c ReportShards) bool {
	id, _ := settle.Group()
	g, _ := s.Group(id)
	u, _ := s.doubt(id)
	found := s.compared(g, c)
	return found.whole || len(found.later) > 0 || !u.Told && found.told
}
