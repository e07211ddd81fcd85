package topology

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file corrects the shard table, which says which group serves each shard, after a recovery. A recovered group or
// config group continues from an earlier state, so the table may disagree with the shards that the groups hold. Each group
// that may differ is in doubt (it has a Doubt). A Settle operation asks its leader which shards it has, and for each shard
// the higher generation (the later assignment) wins. Until then the planner moves none of the group's shards.
//
// A doubt starts unreported. It is Told if the group has reported but must wait for other groups' reports, and Settled once
// the table agrees with the report. It is removed when none of the group's shards is missing.

// tableDiff describes how the shards of a group differ from the shard table.
type tableDiff struct {
	// newer are the shards that the group serves in a later generation than the table has.
	newer []Claim
	// missing are the shards that the table assigns to the group, but that the group does not have.
	missing []shardmap.ShardID
	// orphaned are the shards that the group has handed off and that no group has reported.
	orphaned []Claim
	// isFinal is true if the group need not report again: its report is for the current membership, it takes part in no
	// move, and each reported shard either matches the table or is in one of the lists above.
	isFinal bool
	// isSettled is true if the report is final, and no other group may have a shard that this group handed off.
	isSettled bool
}

// diffWithTable compares a group's report with the table. It skips the shards of known moves. Those moves end
// first, and then the group is compared again.
func (s *State) diffWithTable(g Group, c ReportShards) tableDiff {
	moving, missingShards := s.MovingShards(), s.MissingShards()
	// A group that has not reported yet may have the shards that this group handed off.
	_, hasUnreported := s.Unreported(g.ID)
	claimed := make(map[shardmap.ShardID]bool)
	diff := tableDiff{isFinal: c.Epoch != 0 && c.Epoch == g.Epoch}
	if s.Has(protocol.Level6) && s.awaitsRemake(g.ID, c) {
		diff.isFinal = false
	}
	for _, m := range moving {
		diff.isFinal = diff.isFinal && m.From != g.ID && m.To != g.ID
	}
	awaitsReport := false
	for _, claim := range c.Shards {
		if uint64(claim.Shard) >= uint64(len(s.Shards)) {
			continue
		}
		claimed[claim.Shard] = true
		assignment := s.Shards[claim.Shard]
		_, isMoving := moving[claim.Shard]
		switch {
		case isMoving, claim.Serves && assignment.Group == g.ID && assignment.Generation == claim.Generation:
		case claim.Serves && claim.Generation > assignment.Generation:
			diff.newer = append(diff.newer, claim)
		case claim.HandedOff && (assignment == shardmap.Assignment{Group: g.ID, Generation: claim.Generation} || missingShards[claim.Shard]):
			awaitsReport = awaitsReport || hasUnreported
			if !hasUnreported {
				diff.orphaned = append(diff.orphaned, Claim{Shard: claim.Shard, Generation: assignment.Generation})
			}
		default:
			diff.isFinal = false
		}
	}
	for i, assignment := range s.Shards {
		shard := shardmap.ShardID(i)
		if _, isMoving := moving[shard]; assignment.Group == g.ID && !claimed[shard] && !isMoving {
			diff.missing = append(diff.missing, shard)
		}
	}
	diff.isSettled = diff.isFinal && !awaitsReport
	return diff
}

// reportShards corrects the table from a group's report. The Settle operation ends when the table reflects all the
// group's shards.
func (d *draft) reportShards(c ReportShards) error {
	o, pending := d.Operation(c.Operation)
	b, ok := o.Body.(Settle)
	if !pending || !ok {
		return nil
	}
	g, _ := d.Group(b.Group)
	diff := d.diffWithTable(g, c)
	d.recordServedShards(g.ID, diff.newer)
	// The group has handed off the orphaned shards, but no group has received them. Its copies are the best that
	// remain, so the table assigns the shards to it. They count as missing until an operator orders them to be created
	// again.
	d.recordServedShards(g.ID, slices.DeleteFunc(slices.Clone(diff.orphaned), func(c Claim) bool { return d.Shards[c.Shard].Group == g.ID }))
	for _, c := range diff.orphaned {
		diff.missing = withShard(diff.missing, c.Shard)
	}
	if !diff.isSettled {
		if doubt, _ := d.doubt(g.ID); diff.isFinal && !doubt.Told {
			doubt.Group, doubt.Told = g.ID, true
			d.putDoubt(doubt)
		}
		return nil
	}
	detail := fmt.Sprintf("%d of its shards were at other groups by the table", len(diff.newer))
	doubt := Doubt{Group: g.ID, Settled: true, Missing: diff.missing}
	d.putDoubt(doubt)
	if len(doubt.Missing) == 0 {
		d.removeDoubt(g.ID)
	} else {
		detail += fmt.Sprintf("; shards %v are its by the table, and it does not serve them", doubt.Missing)
	}
	d.endOperation(o, true /* done */, detail)
	return nil
}

// recordServedShards records that a group serves shards, and assigns them to it.
func (d *draft) recordServedShards(group raft.GroupID, claims []Claim) {
	if len(claims) == 0 {
		return
	}
	config := d.Config()
	owners := slices.Clone(d.ownersForNewConfig())
	isFound := make(map[shardmap.ShardID]bool)
	for _, claim := range claims {
		if previousOwner := d.Shards[claim.Shard].Group; previousOwner != group {
			// The previous owner may still serve its outdated copy.
			d.addDoubt(previousOwner)
		}
		d.setOwner(claim.Shard, shardmap.Assignment{Group: group, Generation: claim.Generation})
		isFound[claim.Shard] = true
		if len(owners) > 0 {
			owners[claim.Shard] = group
		}
	}
	for _, doubt := range slices.Clone(d.Doubts) {
		stillMissing := slices.DeleteFunc(slices.Clone(doubt.Missing), func(s shardmap.ShardID) bool { return isFound[s] })
		if len(stillMissing) == len(doubt.Missing) {
			continue
		}
		doubt.Missing = stillMissing
		if doubt.Settled && len(stillMissing) == 0 {
			d.removeDoubt(doubt.Group)
		} else {
			d.putDoubt(doubt)
		}
	}
	reason := fmt.Sprintf("group %d has the latest of %d shards", group, len(claims))
	switch g, _ := d.Group(group); {
	case len(owners) == 0:
	case d.Has(protocol.Level2) && g.Leaving && len(d.ServingGroups()) > 0:
		// A leaving group must pass the shards on, or it could never be removed.
		d.rebalance(owners, reason+", and is being removed", true /* isRemoval */)
	default:
		d.addConfig(reason, owners, config.Pinned)
	}
	d.addEvent("take-shards", SubjectGroup(group), reason)
}

// Unreported returns a group in doubt that has not reported its shards yet, or false if there is none. It ignores lost
// groups, and the group that is given as the argument.
func (s *State) Unreported(except raft.GroupID) (raft.GroupID, bool) {
	for _, doubt := range s.Doubts {
		if doubt.Group != except && !doubt.Settled && !doubt.Told && len(doubt.Remake) == 0 && !s.isLost(doubt.Group) {
			return doubt.Group, true
		}
	}
	return 0, false
}

// isLost reports whether a group is being removed and all nodes with a replica of it are down.
func (s *State) isLost(id raft.GroupID) bool {
	g, ok := s.Group(id)
	return ok && g.Leaving && s.isDown(id)
}

// isDown reports whether a group exists and all nodes with a replica of it are down.
func (s *State) isDown(id raft.GroupID) bool {
	g, ok := s.Group(id)
	return ok && !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return s.IsUp(m.Node) })
}

// abandonMove ends the move of a shard whose source is lost.
func (d *draft) abandonMove(shard shardmap.ShardID) {
	if m, isMoving := d.MoveOfShard(shard); isMoving {
		m.State, m.Ended = MoveCancelled, d.Time
		d.putMove(m)
		d.addMoveEvent(m, "move-forgotten", "the shard begins without keys")
	}
}

// addDoubt makes a group report its shards, even if it has done so before.
func (d *draft) addDoubt(id raft.GroupID) {
	if _, exists := d.Group(id); exists {
		doubt, _ := d.doubt(id)
		doubt.Group, doubt.Settled, doubt.Told = id, false, false
		d.putDoubt(doubt)
	}
}

// SettleTable returns what a group in doubt needs to settle: the owner of each shard, and the shards that the group
// must create again without keys. The entries of moving shards are zero, so that the group keeps its copies of them.
// The exception is a shard that is moving into the group, because an old copy would block the move.
func (s *State) SettleTable(group raft.GroupID) (table []shardmap.Assignment, remake []shardmap.ShardID) {
	table = make([]shardmap.Assignment, len(s.Shards))
	moving := s.MovingShards()
	for i, assignment := range s.Shards {
		m, isMoving := moving[shardmap.ShardID(i)]
		isMovingIn := isMoving && m.To == group && m.State == MoveOrdered
		if !isMoving || isMovingIn {
			table[i] = assignment
		}
	}
	doubt, _ := s.doubt(group)
	return table, doubt.Remake
}

// IsNews reports whether a group's response to a Settle contains anything new, so that committing it would change the
// state.
func (s *State) IsNews(settle Operation, c ReportShards) bool {
	id, _ := settle.Group()
	g, _ := s.Group(id)
	doubt, _ := s.doubt(id)
	diff := s.diffWithTable(g, c)
	if diff.isSettled || len(diff.newer) > 0 {
		return true
	}
	return !doubt.Told && diff.isFinal
}
