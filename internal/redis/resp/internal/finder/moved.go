package finder

import (
	"slices"
	"time"
)

const (
	// continueTime is how long after a MOVED the next command for that slot gets one too.
	continueTime = time.Second
	// inFlightTime replaces continueTime if the slot is no longer listed at the target. It covers a distant client's round
	// trip. It is short and is not renewed, because the client's new slot map may lead back to this node.
	inFlightTime = 250 * time.Millisecond
	// A redirect expires only while no MOVED is unsent, but in a steady stream one may always be queued behind a write. So
	// after standstillMax in that state, the connection pauses for standstillPause to let its replies out.
	standstillMax   = 2 * continueTime
	standstillPause = 2 * inFlightTime
	// begunSlotsMax limits the moved slots of a connection. At the limit, it begins no further redirect.
	begunSlotsMax = 64
	// movedSlotsMax is the higher limit up to which addOthers adds the other slots of a redirected command.
	movedSlotsMax = 2 * begunSlotsMax
	// batchesKept is how many redirected batches a connection recognizes if they come back.
	batchesKept = 64
)

// movedSlots keeps a client's commands in order across a redirect. It holds the hash slots for which a connection has just
// replied MOVED. The client may have sent further commands for them before it has seen that reply. These must get the same
// MOVED, as in Redis Cluster, or they would run before the redirected one. That holds even if the topology has changed.
//
// The target may redirect the commands back to this node, which then runs them.
type movedSlots struct {
	slots map[int]movedSlot
	// now advances only while the connection waits for input, and has sent each MOVED. So no slot expires within a pipeline
	// that is slow to run.
	now time.Duration
	// standstill is how long the connection has waited with an unsent MOVED since a redirect last began or was renewed.
	standstill time.Duration
	// batchHashes identifies the latest batches that got MOVED.
	batchHashes []uint64
}

type movedSlot struct {
	target *listedNode
	// movedAt is the time of the last MOVED that has renewed the redirect, and followedAt that of the last MOVED at all.
	// Both are readings of movedSlots.now.
	movedAt, followedAt time.Duration
	// unawareEnd is the input offset up to which the client has sent commands without knowing of the slot's last MOVED.
	unawareEnd int64
}

// add records the first MOVED for a slot.
func (m *movedSlots) add(cmd Command, target *listedNode, c Conn) {
	if m.slots == nil {
		m.slots = make(map[int]movedSlot)
	}
	m.slots[cmd.Slot] = movedSlot{target: target, movedAt: m.now, followedAt: m.now, unawareEnd: c.ReceivedEnd()}
	m.standstill = 0
	m.remember(hashOf(cmd.Args))
}

func (m *movedSlots) remember(batchHash uint64) {
	m.batchHashes = append(m.batchHashes[max(0, len(m.batchHashes)+1-batchesKept):], batchHash)
}

// advance implements Redirects.RecordWait.
func (m *movedSlots) advance(wait, sinceSent time.Duration) (pause time.Duration) {
	m.now += min(wait, sinceSent)
	m.standstill += max(wait-sinceSent, 0)
	for slot, s := range m.slots {
		if m.now-s.movedAt >= continueTime {
			pause = max(pause, s.followedAt+inFlightTime-m.now)
			delete(m.slots, slot)
		}
	}
	if len(m.slots) == 0 {
		*m = movedSlots{}
	}
	if m.standstill >= standstillMax {
		m.standstill = 0
		return standstillPause
	}
	return pause
}

// follow returns a moved slot that a command uses, and its target. That is nil if there is none.
func (m *movedSlots) follow(r *Topology, cmd Command, usedSlots []int, c Conn) (slot int, target *listedNode) {
	for _, slot := range usedSlots {
		s, isMoved := m.slots[slot]
		if !isMoved {
			continue
		}
		isListedAtTarget := r.nodes[r.owner(slot)].id == s.target.id
		if cmd.End > s.unawareEnd {
			isOutdated := !isListedAtTarget && m.now-s.movedAt >= inFlightTime
			isTargetDown := r.activeSince(s.target.id).IsZero()
			if isOutdated || isTargetDown || m.recordAndCheckReturn(r, cmd, c) {
				delete(m.slots, slot)
				continue
			}
		}
		// A client may keep sending a command on several slots to this node, so that renews nothing.
		if isListedAtTarget && cmd.Slot == slot {
			s.movedAt = m.now
			m.standstill = 0
		}
		s.followedAt = m.now
		s.unawareEnd = c.ReceivedEnd()
		m.slots[slot] = s
		m.addOthers(usedSlots, s)
		return slot, s.target
	}
	return NoSlot, nil
}

// addOthers lets the other slots of a redirected command follow it too.
func (m *movedSlots) addOthers(usedSlots []int, s movedSlot) {
	for _, slot := range usedSlots {
		if _, isMoved := m.slots[slot]; !isMoved && len(m.slots) < movedSlotsMax {
			m.slots[slot] = s
		}
	}
}

// recordAndCheckReturn reports whether a command begins a batch that was redirected before, and has come back.
func (m *movedSlots) recordAndCheckReturn(r *Topology, cmd Command, c Conn) bool {
	if cmd.Slot != NoSlot && r.redirectTarget(cmd.Slot, c.Client().ConnectedAt) != nil {
		// The other node ends such a loop.
		return false
	}
	b := batchOf(cmd, c)
	if slices.Contains(m.batchHashes, b.hash) {
		// A pipeline or a stream may repeat its commands too, but more of them follow.
		hasEnded := c.AwaitPipeline()
		known := b
		b = batchOf(cmd, c)
		if hasEnded && b.end == known.end {
			return true
		}
	}
	m.remember(b.hash)
	return false
}
