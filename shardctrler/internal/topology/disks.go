package topology

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/raft"
)

// Disk is the disk of a node's data directory, in bytes. All are 0 if the file system does not tell.
type Disk struct {
	Free, Total uint64
	Reserve     uint64 // with less free space, the node refuses new data
}

// Limits of how full the planner makes a disk, as parts of its capacity.
const (
	fillMax = 0.85
	// fillMargin is what a copy must leave below fillMax if it is only for balance. So a replica that has left a
	// full disk does not return when a little has been deleted.
	fillMargin = 0.05
	// lendablePart is the part of the free space above the reserve that moves may borrow, even beyond fillMax.
	lendablePart = 0.25
)

// unlimited is the room on a disk whose size is not known.
const unlimited = 1 << 60

// space is the planner's account of a disk, in bytes.
type space struct {
	// capacity is the size of the disk, or less if others use most of it. 0: not known.
	capacity int64
	stored   int64 // of the node's replicas
	spare    int64 // free below fillMax; negative beyond it
	lendable int64 // see lendablePart

	learning int64 // of the learners on the node
	moving   int64 // of the shards that are moving to its groups
	assigned int64 // of all shards that are to come, also those whose moves have not started
	released int64 // of the shards and replicas that are to leave
}

// measure sets the capacity and the spare bytes. stored must be set.
func (s *space) measure(d Disk) {
	if d.Total == 0 {
		s.spare = unlimited
		return
	}
	free, total := int64(min(d.Free, unlimited)), int64(min(d.Total, unlimited))
	// A laptop's disk may be 90 % full, and still have room for a thousand times the node's data.
	s.capacity = max(1, min(total, 2*(s.stored+free)))
	s.spare = free - max(int64((1-fillMax)*float64(s.capacity)), int64(min(d.Reserve, unlimited)))
	s.lendable = int64(lendablePart * float64(free-int64(min(d.Reserve, unlimited))))
}

// room is what further copies may take.
func (s *space) room() int64 { return s.spare - s.learning - s.assigned }

// roomNow is room, without the shards whose moves have not started.
func (s *space) roomNow() int64 { return s.spare - s.learning - s.moving }

// roomForBalance is room, for copies that could wait.
func (s *space) roomForBalance() int64 { return s.room() - int64(fillMargin*float64(s.capacity)) }

// roomAfterMoves is what roomForBalance will be when all planned moves have ended.
func (s *space) roomAfterMoves() int64 { return s.roomForBalance() + s.released }

// overfull reports whether the disk is beyond fillMax, or will be so when all planned moves have ended.
// Learners do not count, because the free space may already lack their bytes.
func (s *space) overfull() bool { return s.spare-s.assigned+s.released < 0 }

// CheckRoom refuses an order that needs more room than the disks have: a move, a drain, or a higher
// number of replicas. Other orders pass, and so do those that the state machine will refuse.
func CheckRoom(s *State, o Observed, order Command) error {
	var what string
	switch c := order.(type) {
	case OrderMove:
		return checkRoomForMove(s, o, c)
	case DrainNode:
		if n, _ := s.node(c.Node); c.Back || n.Drain {
			return nil
		}
		what = "the replicas of " + subjectNode(c.Node)
	case Set:
		if c.Name != SettingReplicas || c.Number <= s.Policy.Replicas {
			return nil
		}
		what = "so many replicas"
	default:
		return nil
	}
	after, answers, _ := apply(s, s.Applied+1, s.Time, []Command{order})
	if _, refused := answers[0].(error); refused {
		return nil
	}
	if missing := newPlanner(after, o).missingBytes(); missing > 0 {
		return Stalef("there is no room for %s: %s are missing on the disks, which are filled to at most %.0f %%. "+
			"Add nodes, enlarge disks or delete data first", what, bytesize.Text(missing), 100*fillMax)
	}
	return nil
}

func checkRoomForMove(s *State, o Observed, c OrderMove) error {
	if newDraft(s, s.Applied+1, s.Time).checkOrder(c) != nil || s.Shards[c.Shard].Group == c.To {
		return nil
	}
	l := layoutOf(s, o.atLevel(s))
	l.countsTwice = true // This check is not replayed, so it need not wait for a feature level.
	bytes := l.sizes.bytes[c.Shard]
	room, node := l.roomForMove(l.of(s.Shards[c.Shard].Group).nodes, l.of(c.To).nodes)
	if bytes <= max(0, room) {
		return nil
	}
	n, _ := s.node(node)
	return Stalef("there is no room for shard %d in group %d: it has %s, and node %d (%s) has room for %s. "+
		"A node in both groups holds the shard twice until the move ends. Wait for other copies, enlarge the disk or delete data first",
		c.Shard, c.To, bytesize.Text(bytes), node, n.Name, bytesize.Text(max(0, room)))
}

// missingBytes places each replica that a group lacks as a plan would, and returns how many bytes do not fit.
func (p *planner) missingBytes() (missing int64) {
	for _, g := range p.state.replicaGroups() {
		if g.Leaving {
			continue
		}
		var taken []Site
		for _, m := range g.Members {
			if p.keeps(m.Node) {
				taken = append(taken, Site{ID: m.Node, Zone: p.at(m.Node).zone})
			}
		}
		bytes := p.bytesOf(g.ID)
		for range p.lacks(g) {
			free := slices.DeleteFunc(slices.Clone(p.live), func(s Site) bool { return isAmong(taken, s.ID) })
			if len(free) == 0 {
				break // nodes are missing, not bytes
			}
			to := slices.MaxFunc(free, func(a, b Site) int { return cmp.Compare(p.at(a.ID).room(), p.at(b.ID).room()) })
			roomy := slices.DeleteFunc(free, func(s Site) bool { return p.at(s.ID).room() < bytes })
			if len(roomy) > 0 {
				to = p.zoning.pickSites(roomy, taken, 1, func(a, b Site, _ []Site) int { return p.emptier(a, b) })[0]
			}
			missing += max(0, bytes-max(0, p.at(to.ID).room()))
			p.addLearner(g.ID, to.ID)
			taken = append(taken, to)
		}
	}
	return missing
}

// gainers returns the nodes of a group that have no replica of another one. If a shard moves from the
// other group, only they need room for good.
func gainers(to, from []raft.NodeID) []raft.NodeID {
	return slices.DeleteFunc(slices.Clone(to), func(id raft.NodeID) bool { return slices.Contains(from, id) })
}
