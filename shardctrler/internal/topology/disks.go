package topology

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/raft"
)

// Disk describes the disk of a node's data directory, in bytes. All fields are 0 if the file system does not report
// them.
type Disk struct {
	Free, Total uint64
	// Reserve is the free space below which the node refuses new data.
	Reserve uint64
}

// These fractions limit how full the planner makes a disk.
const (
	fillMax = 0.85
	// fillMargin is the headroom below fillMax that a copy must leave if it only serves balancing. It keeps a
	// replica that has left a full disk from returning as soon as a little data is deleted.
	fillMargin = 0.05
	// lendablePart is the fraction of the free space above the reserve that moves may borrow, even beyond fillMax.
	lendablePart = 0.25
)

// unlimited is the room on a disk whose size is not known.
const unlimited = 1 << 60

// space is the planner's accounting of a disk, in bytes.
type space struct {
	// capacity is the size of the disk, or less if other programs use most of it. It is 0 if unknown.
	capacity int64
	// stored is the size of the node's replicas.
	stored int64
	// spare is the free space below fillMax. It is negative if the disk is fuller than that.
	spare int64
	// lendable is the space that moves may borrow; see lendablePart.
	lendable int64

	// learning is the size of the learners on the node.
	learning int64
	// moving is the size of the shards that are moving to the node's groups.
	moving int64
	// assigned is the size of all incoming shards, including those whose moves have not started.
	assigned int64
	// released is the size of the shards and replicas that will leave the node.
	released int64
}

// measure sets the capacity and the spare bytes. The field stored must already be set.
func (s *space) measure(d Disk) {
	if d.Total == 0 {
		s.spare = unlimited
		return
	}
	free, total := int64(min(d.Free, unlimited)), int64(min(d.Total, unlimited))
	// Do not count the space that other programs use as capacity. A laptop's disk may be 90 % full, and still have
	// room for a thousand times the node's data.
	s.capacity = max(1, min(total, 2*(s.stored+free)))
	s.spare = free - max(int64((1-fillMax)*float64(s.capacity)), int64(min(d.Reserve, unlimited)))
	s.lendable = int64(lendablePart * float64(free-int64(min(d.Reserve, unlimited))))
}

// room returns the space that is left for further copies.
func (s *space) room() int64 { return s.spare - s.learning - s.assigned }

// roomNow is like room, but ignores the shards whose moves have not started.
func (s *space) roomNow() int64 { return s.spare - s.learning - s.moving }

// roomForBalance is like room, for copies that only serve balancing.
func (s *space) roomForBalance() int64 { return s.room() - int64(fillMargin*float64(s.capacity)) }

// roomAfterMoves returns what roomForBalance will be when all planned moves have ended.
func (s *space) roomAfterMoves() int64 { return s.roomForBalance() + s.released }

// overfull reports whether the disk is beyond fillMax, or will be so when all planned moves have ended. Learners do
// not count, because the free space may already reflect their bytes.
func (s *space) overfull() bool { return s.spare-s.assigned+s.released < 0 }

// CheckRoom refuses an order that needs more room than the disks have: a move, a drain, or a higher
// number of replicas. Other orders pass, and so do those that the state machine will refuse.
func CheckRoom(s *State, o Observed, order Command) error {
	var subject string
	switch c := order.(type) {
	case OrderMove:
		return checkRoomForMove(s, o, c)
	case DrainNode:
		if n, _ := s.node(c.Node); c.Back || n.Drain {
			return nil
		}
		subject = "the replicas of " + subjectNode(c.Node)
	case Set:
		if c.Name != SettingReplicas || c.Number <= s.Policy.Replicas {
			return nil
		}
		subject = "so many replicas"
	default:
		return nil
	}
	after, answers, _ := apply(s, s.Applied+1, s.Time, []Command{order})
	if _, refused := answers[0].(error); refused {
		return nil
	}
	if missing := newPlanner(after, o).missingBytes(); missing > 0 {
		return Stalef("there is no room for %s: %s are missing on the disks, which are filled to at most %.0f %%. "+
			"Add nodes, enlarge disks or delete data first", subject, bytesize.Text(missing), 100*fillMax)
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
	room, node := l.roomForMove(l.groupUse(s.Shards[c.Shard].Group).nodes, l.groupUse(c.To).nodes)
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
		var occupied []Site
		for _, m := range g.Members {
			if p.keeps(m.Node) {
				occupied = append(occupied, Site{ID: m.Node, Zone: p.nodeUse(m.Node).zone})
			}
		}
		bytes := p.bytesOf(g.ID)
		for range p.lacks(g) {
			candidates := slices.DeleteFunc(slices.Clone(p.live), func(s Site) bool { return isAmong(occupied, s.ID) })
			if len(candidates) == 0 {
				// The group lacks nodes, not disk space.
				break
			}
			to := slices.MaxFunc(candidates, func(a, b Site) int { return cmp.Compare(p.nodeUse(a.ID).room(), p.nodeUse(b.ID).room()) })
			withRoom := slices.DeleteFunc(candidates, func(s Site) bool { return p.nodeUse(s.ID).room() < bytes })
			if len(withRoom) > 0 {
				to = p.zoning.pickSites(withRoom, occupied, 1, func(a, b Site, _ []Site) int { return p.emptier(a, b) })[0]
			}
			missing += max(0, bytes-max(0, p.nodeUse(to.ID).room()))
			p.addLearner(g.ID, to.ID)
			occupied = append(occupied, to)
		}
	}
	return missing
}

// gainers returns the nodes of a target group that are not also nodes of the source group. When a shard moves
// between the two groups, only these nodes need the space permanently.
func gainers(to, from []raft.NodeID) []raft.NodeID {
	return slices.DeleteFunc(slices.Clone(to), func(id raft.NodeID) bool { return slices.Contains(from, id) })
}
