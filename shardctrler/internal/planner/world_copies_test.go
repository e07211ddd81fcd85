package planner

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// worldCopies has the progress of the learners and the moves of a wideWorld.
type worldCopies struct {
	learners map[raft.ReplicaKey]*copyProgress
	moves    map[topology.OperationID]*copyProgress
	// lastReplicaIDs has the highest replica ID that each group has used.
	lastReplicaIDs map[raft.GroupID]raft.ReplicaID
	// stepsMin is the fewest steps that a copy takes.
	stepsMin int64
	// replicasCopied counts the finished copies of replicas of data groups.
	replicasCopied int
}

func newWorldCopies() worldCopies {
	return worldCopies{learners: make(map[raft.ReplicaKey]*copyProgress), moves: make(map[topology.OperationID]*copyProgress),
		lastReplicaIDs: make(map[raft.GroupID]raft.ReplicaID), stepsMin: 1}
}

type copyProgress struct {
	done, steps int64
	// advancedAt is when the copy last made progress or was held.
	advancedAt time.Duration
}

func (w *wideWorld) newCopy() *copyProgress {
	return &copyProgress{steps: w.copies.stepsMin + w.rng.Int64N(3), advancedAt: w.now}
}

func (c *copyProgress) isComplete() bool { return c.done == c.steps }

func (c *copyProgress) partOf(bytes int64) int64 { return bytes * c.done / c.steps }

// advance takes one step if the copy can run and is not held, and reports whether it has.
func (c *copyProgress) advance(now time.Duration, canRun, isHeld bool) bool {
	if canRun || isHeld {
		c.advancedAt = now
	}
	if !canRun || isHeld || c.isComplete() {
		return false
	}
	c.done++
	return true
}

func (c *copyProgress) isStalled(now time.Duration) bool {
	return now-c.advancedAt >= topology.StalledAfter
}

// hasData reports whether a member has all data of its group, or had it when its node stopped.
func (w *wideWorld) hasData(group raft.GroupID, m shardmap.Member) bool {
	c := w.copies.learners[raft.ReplicaKey{Group: group, Replica: m.Replica}]
	return m.Replica != 0 && (c == nil || c.isComplete())
}

// usedBytes returns what each node stores, including unfinished copies.
func (w *wideWorld) usedBytes() map[raft.NodeID]int64 {
	used, groupBytes := w.storedBytes(), w.groupBytes()
	for _, g := range w.state.Groups {
		for _, m := range w.members[g.ID] {
			if m.Learner {
				used[m.Node] += w.copies.learners[raft.ReplicaKey{Group: g.ID, Replica: m.Replica}].partOf(groupBytes[g.ID])
			}
		}
	}
	for id, c := range w.copies.moves {
		m, _ := w.state.Move(id)
		holder := topology.Choose(m.State == topology.MoveServed, m.From, m.To)
		for _, member := range w.members[holder] {
			used[member.Node] += c.partOf(w.shardBytes[m.Shard])
		}
	}
	return used
}

// addCopiesTo adds the progress of copies to an observation.
func (w *wideWorld) addCopiesTo(o *topology.Observed) {
	used, groupBytes := w.usedBytes(), w.groupBytes()
	for i := range o.Nodes {
		n := &o.Nodes[i]
		n.Disk.Free = uint64(max(0, int64(w.hardware(n.ID).Disk.Free)-used[n.ID]))
	}
	for _, g := range o.Groups {
		for i := range g.Members {
			m := &g.Members[i]
			if w.isIdle && g.ID != raft.ConfigGroup {
				m.Lag = 0
			}
			if c := w.copies.learners[raft.ReplicaKey{Group: g.ID, Replica: m.Replica}]; m.Learner && (m.Lag < 0 || !c.isComplete()) {
				m.Lag, m.Stalled, m.WrittenBytes = -1, c.isStalled(w.now), c.partOf(groupBytes[g.ID])
			}
		}
	}
	for _, m := range w.state.Moves {
		if c := w.copies.moves[m.ID]; c != nil && m.State == topology.MoveOrdered {
			o.Imports = append(o.Imports, topology.ObservedImport{Move: m.ID, ReceivedBytes: c.done, TotalBytes: c.steps})
			if c.isComplete() {
				o.Ending = append(o.Ending, m.ID)
			}
		}
	}
}

// carryOut lets each copy take a step, and carries out most pending operations. It reports whether there was such work.
func (w *wideWorld) carryOut() (isBusy bool) {
	used, groupBytes := w.usedBytes(), w.groupBytes()
	isFull := func(m shardmap.Member) bool {
		disk := w.hardware(m.Node).Disk
		return int64(disk.Free)-used[m.Node] <= int64(disk.Reserve)
	}
	for _, g := range w.state.Groups {
		for _, m := range w.members[g.ID] {
			if key := (raft.ReplicaKey{Group: g.ID, Replica: m.Replica}); m.Learner {
				c := w.copies.learners[key]
				canRun := w.leader(g.ID) != 0 && w.alive(m.Node) && (c.isComplete() || g.ID == raft.ConfigGroup || !isFull(m))
				if c.advance(w.now, canRun, w.state.Holds.HasReplica(key)) {
					isBusy = true
					w.copiedBytes += groupBytes[g.ID] / c.steps
					w.copies.replicasCopied += topology.Choose(c.isComplete() && g.ID != raft.ConfigGroup, 1, 0)
				}
			}
		}
	}
	for _, m := range w.state.MovesUnderWay() {
		isBusy = w.advanceMove(m, slices.ContainsFunc(w.members[m.To], func(m shardmap.Member) bool { return w.alive(m.Node) && isFull(m) })) || isBusy
	}
	for _, o := range w.state.Operations {
		if _, isPending := w.state.Operation(o.ID); isPending && w.canDecide() {
			isBusy = w.carryOutOne(o) || isBusy
		}
	}
	return isBusy
}

// advanceMove takes a move through its copy, its hand-off and its verification.
func (w *wideWorld) advanceMove(m topology.Move, isTargetFull bool) (isBusy bool) {
	if w.copies.moves[m.ID] == nil {
		w.copies.moves[m.ID] = w.newCopy()
	}
	c, isHeld := w.copies.moves[m.ID], w.state.Holds.HasMove(m.ID)
	hasLeaders := w.leader(m.From) != 0 && w.leader(m.To) != 0
	next := m.State
	switch {
	case !hasLeaders:
		c.advance(w.now, false /* canRun */, isHeld)
	case m.State == topology.MoveServed && !isHeld:
		next = topology.MoveDone
	case m.State == topology.MoveOrdered && m.Cancel && (!c.isComplete() || w.rng.IntN(2) == 0):
		next = topology.MoveCancelled
	case m.State == topology.MoveOrdered && c.isComplete():
		next, c.advancedAt = topology.MoveServed, w.now
	default:
		if isBusy = c.advance(w.now, !isTargetFull, isHeld); isBusy {
			w.copiedBytes += int64(len(w.members[m.To])) * w.shardBytes[m.Shard] / c.steps
		}
	}
	if next != m.State {
		w.mustApply(topology.ReportMove{Move: m.ID, State: next, Bytes: -1})
		if next != topology.MoveServed {
			delete(w.copies.moves, m.ID)
		}
		return true
	}
	if c.isStalled(w.now) != m.Stalled {
		w.mustApply(topology.StallMove{Move: m.ID, Stalled: !m.Stalled})
	}
	return isBusy
}

// carryOutOne carries out an operation, or leaves it for a later step. It returns false if its group cannot do that.
func (w *wideWorld) carryOutOne(o topology.Operation) bool {
	id, _ := o.Group()
	if b, isRecover := o.Body.(topology.Recover); isRecover {
		if w.alive(b.Node) {
			w.members[id] = []shardmap.Member{{Replica: b.Replica, Node: b.Node}}
			w.mustApply(topology.Observe{Group: id, Epoch: b.Epoch, Members: w.members[id]})
		}
		return w.alive(b.Node)
	}
	if w.leader(id) == 0 {
		switch o.Body.(type) {
		case topology.ChangeMembership, topology.TransferLeader:
			w.mustApply(topology.Finish{Operation: o.ID, Detail: "no majority"})
		}
		return false
	}
	if _, isSettle := o.Body.(topology.Settle); !isSettle && w.rng.IntN(4) == 0 {
		return true
	}
	switch b := o.Body.(type) {
	case topology.ChangeMembership:
		w.changeMembership(o.ID, b)
	case topology.Settle:
		w.mustApply(w.shardsReport(o.ID, id))
		// It stays pending while the group has moves.
		_, isPending := w.state.Operation(o.ID)
		return !isPending
	case topology.TransferLeader:
		if w.alive(b.To) {
			w.leaders[id] = b.To
		}
		w.mustApply(topology.Finish{Operation: o.ID, Done: w.alive(b.To)})
	default:
		w.mustApply(topology.Finish{Operation: o.ID, Done: true})
	}
	return true
}

func (w *wideWorld) changeMembership(operation topology.OperationID, b topology.ChangeMembership) {
	if !hasMajorityOf(b.Members, w.alive) {
		// A node has failed since the plan. This model has no joint phase in which the group could get stuck.
		w.mustApply(topology.Finish{Operation: operation, Detail: "no majority"})
		return
	}
	before, last := w.members[b.Group], w.copies.lastReplicaIDs[b.Group]
	for _, m := range before {
		last = max(last, m.Replica)
	}
	for _, m := range b.Members {
		if slices.ContainsFunc(before, func(o shardmap.Member) bool { return o.Replica == m.Replica && o.Node == m.Node }) {
			continue
		}
		if m.Replica <= last {
			w.fail("group %d uses the replica ID %d twice", b.Group, m.Replica)
		}
		last = m.Replica
		w.copies.learners[raft.ReplicaKey{Group: b.Group, Replica: m.Replica}] = w.newCopy()
	}
	w.copies.lastReplicaIDs[b.Group], w.members[b.Group] = last, slices.Clone(b.Members)
	w.mustApply(topology.Observe{Group: b.Group, Epoch: b.Epoch + 1, Members: b.Members})
}

func votersOf(members []shardmap.Member) []shardmap.Member {
	return topology.Without(members, func(m shardmap.Member) bool { return m.Learner })
}

// hasMajorityOf reports whether most voters are on the selected nodes.
func hasMajorityOf(members []shardmap.Member, selected func(raft.NodeID) bool) bool {
	voters := votersOf(members)
	return 2*len(topology.Without(voters, func(m shardmap.Member) bool { return !selected(m.Node) })) > len(voters)
}
