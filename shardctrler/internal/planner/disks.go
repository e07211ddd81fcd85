package planner

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// These fractions limit how full the planner makes a disk.
const (
	fillMax = 0.85
	// fillMargin is the headroom below fillMax that a copy must leave free if its only purpose is balancing. It keeps a
	// replica that has left a full disk from returning as soon as a little data is deleted.
	fillMargin = 0.05
	// lendablePart is the fraction of the free space above the reserve that a shard move may use temporarily for a
	// second copy, even beyond fillMax.
	lendablePart = 0.25
)

// unlimitedRoom is the room on a disk whose size is not known.
const unlimitedRoom = 1 << 60

// space is the planner's accounting of one node's disk, in bytes. The planner uses it to decide whether a copy (a new
// replica, or a shard that moves there) fits. CheckRoom uses it to refuse an operator's command that would overfill disks.
type space struct {
	// capacity is the size of the disk, or less if other programs use most of it. It is 0 if unknown.
	capacity int64
	// storedBytes is the size of the node's replicas.
	storedBytes int64
	// receivedBytes is the space that unfinished copies take.
	receivedBytes int64
	// spareBytes is the free space below fillMax. It is negative if the disk is fuller than that.
	spareBytes int64
	// lendableBytes is the space that shard moves may use temporarily: lendablePart of the free space above the
	// reserve.
	lendableBytes int64

	// learnerBytes is the size of the learners on the node.
	learnerBytes int64
	// movingBytes is the size of the shards that are moving to the node's groups.
	movingBytes int64
	// assignedBytes is the size of all incoming shards, including those whose moves have not started.
	assignedBytes int64
	// releasedBytes is the size of the shards and replicas that will leave the node.
	releasedBytes int64
}

// measure sets the capacity and the spare bytes. The fields storedBytes and receivedBytes must already be set.
func (s *space) measure(d topology.Disk) {
	if d.Total == 0 {
		s.spareBytes = unlimitedRoom
		return
	}
	free, total := int64(min(d.Free, unlimitedRoom)), int64(min(d.Total, unlimitedRoom))
	// Limit the capacity to twice the space that the node can use, because other programs may fill most of the disk. A
	// laptop's disk may be 90 % full, and still have room for a thousand times the node's data.
	s.capacity = max(1, min(total, 2*(s.storedBytes+s.receivedBytes+free)))
	s.spareBytes = free - max(int64((1-fillMax)*float64(s.capacity)), int64(min(d.Reserve, unlimitedRoom)))
	s.lendableBytes = int64(lendablePart * float64(free-int64(min(d.Reserve, unlimitedRoom))))
}

// room returns the space that is left for further copies.
func (s *space) room() int64 { return s.spareBytes - s.learnerBytes - s.assignedBytes }

// roomNow is like room, but ignores the shards whose moves have not started.
func (s *space) roomNow() int64 { return s.spareBytes - s.learnerBytes - s.movingBytes }

// roomForBalance is like room, for copies whose only purpose is balancing. They must leave fillMargin free.
func (s *space) roomForBalance() int64 { return s.room() - int64(fillMargin*float64(s.capacity)) }

// roomAfterMoves returns what roomForBalance will be when all planned moves have ended.
func (s *space) roomAfterMoves() int64 { return s.roomForBalance() + s.releasedBytes }

// isOverfull reports whether the disk will be beyond fillMax when all planned moves have ended. Learners do not count,
// because the free space may already reflect their bytes.
func (s *space) isOverfull() bool { return s.spareBytes-s.assignedBytes+s.releasedBytes < 0 }

// CheckRoom refuses an order that needs more room than the disks have: a move, a drain, or a higher
// number of replicas. Other orders pass, and so do those that the state machine will refuse.
func CheckRoom(s *topology.State, o topology.Observed, order topology.Command) error {
	var subject string
	switch c := order.(type) {
	case topology.OrderMove:
		return checkRoomForMove(s, o, c)
	case topology.DrainNode:
		if n, _ := s.Node(c.Node); c.Back || n.Drain {
			return nil
		}
		subject = "the replicas of " + topology.SubjectNode(c.Node)
	case topology.MoveShards:
		return checkRoomForShards(c, s, o)
	case topology.MoveReplica:
		return checkRoomForReplica(c, s, o)
	case topology.DrainNodes:
		if rest, err := c.WithoutFulfilled(s); err != nil || c.Back || len(rest.Nodes) == 0 {
			return nil
		}
		subject = "the replicas of these nodes"
		if len(c.Nodes) == 1 {
			subject = "the replicas of " + topology.SubjectNode(c.Nodes[0])
		}
	case topology.Set:
		if c.Name != topology.SettingReplicas || c.Number <= s.Policy.Replicas {
			return nil
		}
		subject = "so many replicas"
	default:
		return nil
	}
	after, answers := topology.Apply(s, s.Applied+1, s.Time, []topology.Command{order})
	if _, refused := answers[0].(error); refused {
		return nil
	}
	if missing := newPlanner(after, o).missingBytes(); missing > 0 {
		return topology.Stalef("there is no room for %s: %s are missing on the disks, which are filled to at most %.0f %%. "+
			"Add nodes, enlarge disks or delete data first", subject, bytesize.Text(missing), 100*fillMax)
	}
	return nil
}

func checkRoomForMove(s *topology.State, o topology.Observed, c topology.OrderMove) error {
	if c.Check(s) != nil || s.Shards[c.Shard].Group == c.To {
		return nil
	}
	l := layoutOf(s, o)
	return checkRoomForShard(topology.Reassigned(c), s, &l)
}

// missingBytes places each replica that a group lacks as a plan would, and returns how many bytes do not fit.
func (p *planner) missingBytes() (missing int64) {
	for _, g := range p.state.DataGroups() {
		if g.Leaving {
			continue
		}
		var occupied []CandidateNode
		for _, m := range g.Members {
			if p.keepsReplicas(m.Node) {
				occupied = append(occupied, CandidateNode{ID: m.Node, Zone: p.nodeUse(m.Node).zone})
			}
		}
		bytes := p.bytesOf(g.ID)
		for range p.missingReplicas(g) {
			candidates := slices.DeleteFunc(slices.Clone(p.liveCandidates), func(s CandidateNode) bool { return isAmong(occupied, s.ID) })
			if len(candidates) == 0 {
				// The group lacks nodes, not disk space.
				break
			}
			to := slices.MaxFunc(candidates, func(a, b CandidateNode) int { return cmp.Compare(p.nodeUse(a.ID).room(), p.nodeUse(b.ID).room()) })
			withRoom := slices.DeleteFunc(candidates, func(s CandidateNode) bool { return p.nodeUse(s.ID).room() < bytes })
			if len(withRoom) > 0 {
				to = p.zoning.pickCandidates(withRoom, occupied, 1, func(a, b CandidateNode, _ []CandidateNode) int { return p.compareFullnessWithReplica(a, b) })[0]
			}
			missing += max(0, bytes-max(0, p.nodeUse(to.ID).room()))
			p.addLearner(g.ID, to.ID)
			occupied = append(occupied, to)
		}
	}
	return missing
}

// subtractNodes returns the nodes that are not among the excluded ones. When a shard moves, a node needs space for it
// permanently only if it is in the target group but not in the source group. It gains space only in the opposite case.
func subtractNodes(nodes, excluded []raft.NodeID) []raft.NodeID {
	return slices.DeleteFunc(slices.Clone(nodes), func(id raft.NodeID) bool { return slices.Contains(excluded, id) })
}
