package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// After a recovery, a group or the config group continues from an earlier state. The shard table may then disagree
// with the shards that the groups hold. Each group that may differ gets a Doubt. The controller asks its leader
// which shards it has (Settle), and the higher generation of a shard wins. Until then the planner moves none of its
// shards.

// tableDiff describes how the shards of a group differ from the shard table.
type tableDiff struct {
	// newer are the shards that the group serves in a later generation than the table has.
	newer []Claim
	// missing are the shards that the table assigns to the group, but that the group does not have.
	missing []shardmap.ShardID
	// orphaned are the shards that the group has handed off and that no group has reported.
	orphaned []Claim
	// final is true if the report is final: no shard is moving or unexplained.
	final bool
	// settled is true if the report is final, and no other group may have a shard that this group handed off.
	settled bool
}

// diffWithTable compares a group's report with the table. It skips the shards of known moves. Those moves end
// first, and then the group is compared again.
func (s *State) diffWithTable(g Group, c ReportShards) tableDiff {
	moving, lost := s.MovingShards(), s.missing()
	// A group that has not reported yet may have the shards that this group handed off.
	_, unreported := s.Unreported(g.ID)
	has := make(map[shardmap.ShardID]bool)
	found := tableDiff{final: c.Epoch != 0 && c.Epoch == g.Epoch}
	for _, m := range moving {
		found.final = found.final && m.From != g.ID && m.To != g.ID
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
			found.newer = append(found.newer, claim)
		case claim.HandedOff && (at == shardmap.Assignment{Group: g.ID, Generation: claim.Generation} || lost[claim.Shard]):
			waits = waits || unreported
			if !unreported {
				found.orphaned = append(found.orphaned, Claim{Shard: claim.Shard, Generation: at.Generation})
			}
		default:
			found.final = false
		}
	}
	for i, at := range s.Shards {
		shard := shardmap.ShardID(i)
		if _, moves := moving[shard]; at.Group == g.ID && !has[shard] && !moves {
			found.missing = append(found.missing, shard)
		}
	}
	found.settled = found.final && !waits
	return found
}

// reportShards corrects the table from a group's report. The operation ends when the table reflects all the group's
// shards.
func (d *draft) reportShards(c ReportShards) error {
	o, pending := d.Operation(c.Operation)
	b, ok := o.Body.(Settle)
	if !pending || !ok {
		return nil
	}
	g, _ := d.Group(b.Group)
	found := d.diffWithTable(g, c)
	d.takeShards(g.ID, found.newer)
	// A copy that was handed off in a forgotten move is the best remaining copy. An operator may order the shard to
	// be created again.
	d.takeShards(g.ID, slices.DeleteFunc(slices.Clone(found.orphaned), func(c Claim) bool { return d.Shards[c.Shard].Group == g.ID }))
	for _, c := range found.orphaned {
		found.missing = withPin(found.missing, c.Shard)
	}
	if !found.settled {
		if u, _ := d.doubt(g.ID); found.final && !u.Told {
			u.Group, u.Told = g.ID, true
			d.putDoubt(u)
		}
		return nil
	}
	detail := fmt.Sprintf("%d of its shards were at other groups by the table", len(found.newer))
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
			// The previous owner may still serve its outdated copy.
			d.addDoubt(before)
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
		// A leaving group must pass the shards on, or it could never be removed.
		d.rebalanceFrom(owners, reason+", and is being removed")
	default:
		d.addConfig(reason, owners, config.Pinned)
	}
	d.addEvent("take-shards", subjectGroup(group), reason)
}

// remadeGenerations is added to the generation of a shard that is created again. It exceeds any number of
// generations that the table can have missed, so that neither an old map nor an old copy that reappears wins over
// the new shard.
const remadeGenerations = 1 << 10

func (d *draft) remakeShard(c RemakeShard) error {
	if uint64(c.Shard) >= uint64(len(d.Shards)) {
		return Invalidf("there is no shard %d: the shards are 0 to %d", c.Shard, len(d.Shards)-1)
	}
	at := d.Shards[c.Shard]
	u, _ := d.doubt(at.Group)
	to := at.Group
	switch {
	case slices.Contains(u.Remake, c.Shard):
		// This is a retry of the same order.
		return nil
	case d.isLost(at.Group), at.Group == 0 && d.Has(protocol.Level2):
		// Group 0 means that no group has reported the shard since a recovery.
		to = d.owners()[c.Shard]
		if to == at.Group || d.isLost(to) {
			return Stalef("shard %d is not assigned to another running group yet: try again in a moment", c.Shard)
		}
	case !slices.Contains(u.Missing, c.Shard):
		return Stalef("shard %d is not known to be lost: it belongs to group %d. If all replicas of that group are lost, run `flotilla group remove %d` first", c.Shard, at.Group, at.Group)
	}
	if g, ok := d.Unreported(at.Group); ok {
		return Stalef("group %d has not reported its shards since the recovery, and may have shard %d: bring the group back or recover it. If it is lost for good, run `flotilla group remove %d`", g, c.Shard, g)
	}
	if to != at.Group {
		d.forgetMove(c.Shard)
		// The lost group must be checked if it comes back.
		d.addDoubt(at.Group)
	}
	d.setOwner(c.Shard, shardmap.Assignment{Group: to, Generation: at.Generation + remadeGenerations})
	u, _ = d.doubt(to)
	u.Group = to
	u.Remake = withPin(u.Remake, c.Shard)
	u.Settled = false
	d.putDoubt(u)
	d.addEvent("remake-shard", subjectShard(c.Shard), fmt.Sprintf("an operator has it begin without keys at group %d: nobody has them any more", to))
	return nil
}

// Unreported returns a group that has not reported its shards yet, ignoring the group except.
func (s *State) Unreported(except raft.GroupID) (raft.GroupID, bool) {
	for _, u := range s.Doubts {
		if u.Group != except && !u.Settled && !u.Told && len(u.Remake) == 0 && !s.isLost(u.Group) {
			return u.Group, true
		}
	}
	return 0, false
}

// isLost reports whether a group is being removed and all nodes with a replica of it are down.
func (s *State) isLost(id raft.GroupID) bool {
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

// SettleTable returns what a group in doubt needs to settle: the owner of each shard, and the shards that the group
// must create again without keys. Moving shards are omitted, so that the group keeps its copies of them. The
// exception is a shard that is moving into the group, because an old copy would block the move.
func (s *State) SettleTable(group raft.GroupID) (table []shardmap.Assignment, remake []shardmap.ShardID) {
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

// IsNews reports whether the response to a Settle would change the state.
func (s *State) IsNews(settle Operation, c ReportShards) bool {
	id, _ := settle.Group()
	g, _ := s.Group(id)
	u, _ := s.doubt(id)
	found := s.diffWithTable(g, c)
	return found.settled || len(found.newer) > 0 || !u.Told && found.final
}
