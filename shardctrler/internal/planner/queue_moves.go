package planner

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// moveQueue decides which moves of shards run in this plan, and why the others wait. It is the part of the queue of data
// transfers (copies) that deals with shards. A shard that is not in its assigned group goes through two operations:
// StartMove records its move in the config group, and BeginMoves lets the move begin when it is its turn.
type moveQueue struct {
	*copyQueue
	// stalled has the sources and targets of stalled moves, each with the urgency of its most urgent one.
	stalled map[raft.GroupID]Urgency
	// recorded counts, for each urgency, the recorded moves that run or wait for their turn. It omits those that a
	// stalled move blocks, because they may wait forever.
	recorded [UrgencyBalancing + 1]int
	// starting counts, for each urgency, the moves that this plan records.
	starting [UrgencyBalancing + 1]int
	// toRecord and toBegin are the moves that this plan records and begins.
	toRecord []*Copy
	toBegin  []topology.OperationID
}

// urgencyOf returns the priority of a shard's move, which follows from its cause: an operator's command (order), a drain,
// the relief of an overloaded node or group, or plain balancing. Only an order moves a shard to a group where it is pinned.
func (q *moveQueue) urgencyOf(shard shardmap.ShardID, from, to raft.GroupID) Urgency {
	s := q.state
	config := s.Config()
	if _, pinned := slices.BinarySearch(config.Pinned, shard); pinned && config.Owner(shard) == to {
		return UrgencyOrder
	}
	source, _ := s.Group(from)
	isOnDrainedNode := func(m shardmap.Member) bool { n, _ := s.Node(m.Node); return n.Drain }
	// Only an operator removes groups while their number is fixed.
	if source.Leaving && (!s.Policy.AutoGroups || slices.ContainsFunc(source.Members, isOnDrainedNode)) {
		return UrgencyDrain
	}
	if q.loads.relieves(from, to) {
		return UrgencyRelief
	}
	return UrgencyBalancing
}

// collect adds the active moves to the queue, and the shards that need one. It marks as Ending the moves that must be left
// to finish.
func (q *moveQueue) collect() {
	s := q.state
	if len(s.Configs) == 0 {
		return
	}
	q.stalled = make(map[raft.GroupID]Urgency)
	for _, m := range s.Moves {
		if !m.Active() {
			continue
		}
		c := q.copyOf(m.Shard, m.From, m.To)
		c.Move, c.Started, c.Held = m.ID, m.Begun, s.Holds.HasMove(m.ID)
		// The verification of a served move reads the whole shard again, so a pause holds it. Nothing displaces it, because
		// its end frees the disks of the source.
		c.Ending = m.Cancel || slices.Contains(q.observed.Ending, m.ID)
		if m.State == topology.MoveServed {
			c.Ending = !s.Holds.Pause.IsOn()
		}
		if m.Begun && !c.Ending {
			c.waitFor(q.fullDiskOf(m))
		}
		if m.Begun && (s.Unsettled(m.From) || s.Unsettled(m.To)) {
			// A recovered group stays in doubt until its moves have ended, and the shard may be unserved meanwhile.
			c.Ending = true
		}
		if m.State == topology.MoveOrdered && !m.Begun {
			// The move gets its room on the disks in the order of the queue.
			q.addMove(m.To, -c.Bytes)
		}
		if m.Begun && (!c.Ending || m.Cancel) && m.State == topology.MoveOrdered {
			q.noteReclaimable(&c)
		}
		if m.Stalled && c.Wait == Runs && !c.Held {
			q.noteStalled(&c)
		}
		q.copies = append(q.copies, c)
	}
	q.collectUnrecorded()
}

func (q *moveQueue) noteStalled(c *Copy) {
	for _, id := range [...]raft.GroupID{c.From, c.Group} {
		if known, isStalled := q.stalled[id]; !isStalled || c.Urgency < known {
			q.stalled[id] = c.Urgency
		}
	}
}

// stallOf returns a blocker if the source or the target of c takes part in a stalled move. A stalled move blocks no move
// that is more urgent than itself.
func (q *moveQueue) stallOf(c *Copy) blocker {
	for _, id := range [...]raft.GroupID{c.From, c.Group} {
		if urgency, isStalled := q.stalled[id]; isStalled && urgency <= c.Urgency {
			return blocker{wait: WaitsForStalledMove, group: id}
		}
	}
	return blocker{}
}

// collectUnrecorded adds the shards that are not in their assigned groups, and have no move yet.
func (q *moveQueue) collectUnrecorded() {
	moving, missing := q.state.MovingShards(), q.state.MissingShards()
	damagedShards := 0
	for _, r := range q.routes {
		to, exists := q.state.Group(r.to)
		if r.from == 0 || !exists {
			continue
		}
		recovery := cmp.Or(q.recoveryOf(r.from), q.recoveryOf(r.to))
		if q.lacksIntact(r.from) || q.lacksIntact(r.to) {
			damagedShards += len(r.shards)
		}
		room, _ := q.roomForMove(q.groupUse(r.from).nodes, q.groupUse(r.to).nodes)
		isBeingDrained := q.isLeavingDrainedNode(to)
		for _, shard := range r.shards {
			_, isMoving := moving[shard]
			c := q.copyOf(shard, r.from, r.to)
			switch blocked := cmp.Or(recovery, q.stallOf(&c)); {
			case missing[shard]:
				continue
			case blocked.wait != Runs:
				c.waitFor(blocked)
			case !to.Born || (isBeingDrained && c.Urgency != UrgencyOrder):
				c.waitFor(blocker{wait: WaitsForChange, group: r.to})
				q.losesShards[r.from] = q.losesShards[r.from] || q.allRespond(to)
			case isMoving || c.Bytes <= room:
				q.losesShards[r.from] = true
			}
			if !isMoving {
				q.copies = append(q.copies, c)
			}
		}
	}
	q.warnOfDamagedShards(damagedShards)
}

func (q *moveQueue) copyOf(shard shardmap.ShardID, from, to raft.GroupID) Copy {
	return Copy{Kind: ShardCopy, Urgency: q.urgencyOf(shard, from, to), Bytes: q.sizes.bytes[shard], Shard: shard, From: from, Group: to}
}

// recoveryOf returns a blocker if a group must be recovered or repaired before it takes part in further moves.
func (q *moveQueue) recoveryOf(id raft.GroupID) blocker {
	if q.state.Unsettled(id) || q.lacksIntact(id) {
		return blocker{wait: WaitsForRecovery, group: id}
	}
	return blocker{}
}

// fullDiskOf returns the disk for which a begun move waits. A node accepts data again only when it is well above its
// reserve, so a stalled move is also attributed to a disk that is fuller than the planner allows.
func (q *moveQueue) fullDiskOf(m topology.Move) blocker {
	for _, id := range q.groupUse(m.To).nodes {
		if q.isFull(id) || (m.Stalled && q.nodeUse(id).spareBytes < 0) {
			return blocker{wait: WaitsForDisk, node: id}
		}
	}
	return blocker{}
}

// admit lets a move run if the copies before it have left enough resources, and otherwise notes why it waits.
func (q *moveQueue) admit(c *Copy) {
	from, to := q.groupUse(c.From).nodes, q.groupUse(c.Group).nodes
	if !c.Started {
		if room, tightest := q.roomForMove(from, to); room < c.Bytes {
			c.waitFor(blocker{wait: WaitsForDisk, node: tightest})
			return
		}
	}
	c.waitFor(cmp.Or(q.slots.repairAt(from...), q.slots.repairAt(to...), q.slots.moves.limitFor(c), q.slots.clusterLimit()))
	switch {
	case c.Move != 0:
		if q.stallOf(c).wait == Runs {
			q.recorded[c.Urgency]++
		}
	case c.Wait == Runs || q.mayRecord(c.Urgency):
		q.starting[c.Urgency]++
		q.toRecord = append(q.toRecord, c)
	default:
		return
	}
	if !c.Started {
		q.addMove(c.Group, c.Bytes)
	}
	if c.Wait != Runs {
		return
	}
	q.takeSlots(c)
	if !c.Started && c.Move != 0 {
		q.toBegin = append(q.toBegin, c.Move)
	}
}

// mayRecord reports whether a move may be recorded although it must wait for its turn. Each urgency has its own limit,
// so that balancing never keeps an order from being recorded. No such move is recorded until half of the moves have
// ended, so that each plan records many moves rather than a few.
func (q *moveQueue) mayRecord(u Urgency) bool {
	return q.recorded[u] <= topology.MovesMax/2 && q.recorded[u]+q.starting[u] < topology.MovesMax
}

func (q *moveQueue) takeSlots(c *Copy) {
	m, _ := q.state.Move(c.Move)
	q.slots.moves.take(c, m.Stalled)
	if !m.Stalled {
		q.slots.running++
	}
}

// planStarts plans the operations for the moves that the method admit has chosen.
func (q *moveQueue) planStarts() {
	if len(q.toBegin) > 0 {
		q.add(topology.BeginMoves{Moves: q.toBegin}, "they are next in the queue")
	}
	for _, c := range q.toRecord {
		q.startMove(c.Shard, c.From, c.Group)
	}
	blockedShards, blockedBytes := 0, int64(0)
	for _, c := range q.copies {
		if c.Kind == ShardCopy && c.Wait == WaitsForDisk && !c.Started {
			blockedShards++
			blockedBytes += c.Bytes
		}
	}
	if len(q.toRecord) == 0 {
		q.warnOfFullDisks(blockedShards, blockedBytes)
	}
}
