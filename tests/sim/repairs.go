package sim

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

const (
	// repairCrashPercent is the percentage of repair steps after which one of the two nodes involved crashes.
	repairCrashPercent = 15
	// stuckAfter is how long a group must stay unrepairable after the faults before the run ends.
	stuckAfter = 8 * time.Second
)

// suppliers lists the nodes from which a patch has fetched records at one checkpoint.
type suppliers struct {
	index raft.Index
	nodes map[raft.NodeID]bool
}

func (n *node) isMarkedDamaged(g raft.GroupID) bool {
	return slices.ContainsFunc(n.states.Inspect().Damaged(), func(key raft.ReplicaKey) bool { return key.Group == g })
}

// onFetched is called when the node has received records from another replica.
func (n *node) onFetched(from raft.NodeID, c transport.Checkpoint) {
	g := c.Replica.Group
	if n.suppliers[g].index != c.Index {
		n.suppliers[g] = suppliers{c.Index, make(map[raft.NodeID]bool)}
	}
	n.suppliers[g].nodes[from] = true
	n.maybeCrashDuringRepair(g, n.w.find(from))
}

// maybeCrashDuringRepair may crash this node or the node that supplies its data, if this node's replica is being
// repaired.
func (n *node) maybeCrashDuringRepair(g raft.GroupID, source *node) {
	w := n.w
	if w.phase != phaseFaulty || !n.isMarkedDamaged(g) || !w.chance(repairCrashPercent) {
		return
	}
	victim := n
	if source.up() && w.chance(30) {
		victim = source
	}
	victim.schedule(w.upTo(2*w.profile.delay), func() {
		if n.isMarkedDamaged(g) {
			w.counts.RepairCrashes++
		}
		victim.crash()
		victim.scheduleRestart()
	})
}

// onRepaired implements multiraft.Options.OnRepair.
func (n *node) onRepaired(r multiraft.Repair) {
	w := n.w
	w.note("repaired", n.num, uint64(r.Key.Group), 0, nil)
	switch {
	case r.Snapshot:
		w.counts.Replaced++
	case n.up() && len(n.suppliers[r.Key.Group].nodes) > 1:
		w.counts.PatchedBySeveral++
	default:
		w.counts.Patched++
	}
	w.after(0, w.wrong.check)
}

// endIfStuck ends the run if a group is in a state that the design cannot repair. Its replicas must still have their
// data, and all responses so far must have been correct.
func (w *world) endIfStuck() {
	counter := w.stuckCounter()
	if counter == nil {
		w.repairableAt = w.now
	}
	if w.now-max(w.repairableAt, w.healedAt) < stuckAfter {
		return
	}
	*counter++
	for _, n := range w.nodes {
		w.states.compare(n)
	}
	w.wrong.check()
	w.historyChecker.check()
	w.note("stuck", 0, 0, 0, w.describe)
	w.done = true
}

// stuckCounter returns the counter for the reason why a group is unrepairable, or nil if all groups are repairable. It
// also resolves the disputes that an operator could resolve.
func (w *world) stuckCounter() *int {
	replicas := w.replicas()
	for _, leader := range replicas {
		if leader.Role != raft.Leader {
			continue
		}
		g := stuckGroup{leader: leader}
		for _, r := range replicas {
			if r.Key.Group == leader.Key.Group && leader.Membership.IsVoter(r.Key.Replica) {
				g.voters = append(g.voters, r)
			}
		}
		switch {
		case len(g.voters) < len(leader.Membership.Voters):
		case g.isStuckAtDifferentIndexes():
			return &w.counts.StuckApart
		case g.isDisputed() && !g.resolveDispute():
			return &w.counts.StuckInDispute
		}
	}
	return nil
}

// stuckGroup is a group that may be beyond repair.
type stuckGroup struct {
	leader replica
	voters []replica
}

// blockedAt returns the first index that a replica cannot apply without a repair or a snapshot. It returns 0 if the
// replica can keep up with the log.
func (g stuckGroup) blockedAt(r replica) raft.Index {
	if r.Damage == raft.Halted || g.isBehind(r) {
		return r.Applied + 1
	}
	return 0
}

// isBehind reports whether the leader's log may no longer have the entries that a replica needs.
func (g stuckGroup) isBehind(r replica) bool {
	return r.Commit+1 < g.leader.n.store.Reader(g.leader.Key).FirstIndex()
}

// resolveDispute resolves the dispute in favour of an undamaged replica that lacks the wrong record. It returns false
// if there is no such replica. It chooses anew each time, because an earlier choice may have fallen behind the log
// since, and a replica that cannot be compared decides nothing.
func (g stuckGroup) resolveDispute() bool {
	w := g.leader.n.w
	for _, r := range g.voters {
		if g.blockedAt(r) != 0 || r.n.states.HasDamage(r.Key) || w.wrong.isStoredAt(r.n, r.Key) {
			continue
		}
		if pass := w.comparisons.forGroup(r.Key.Group); pass.trusted != r.n.id {
			pass.trusted = r.n.id
			w.counts.Decided++
		}
		g.leader.n.compare(r.Key.Group)
		return true
	}
	return false
}

// isStuckAtDifferentIndexes reports whether the group is stuck because its replicas stopped at different indexes. No
// voter can send a snapshot, and the good copies that each voter needs exist only at other indexes.
func (g stuckGroup) isStuckAtDifferentIndexes() bool {
	for _, r := range g.voters {
		hasSource := func(o replica) bool { return g.blockedAt(o) == g.blockedAt(r) && !o.state().Different() }
		canPatch := func(keys statestore.KeyRange) bool { return g.canRead(keys, hasSource) }
		appliesLog := g.blockedAt(r) == 0
		acceptsPatch := appliesLog
		if !appliesLog && r.Damage == raft.Halted {
			acceptsPatch = !r.state().Different() && !r.lacksAppliedRecord()
		}
		if appliesLog && r.Damage == raft.Whole {
			return false
		}
		if acceptsPatch && slices.ContainsFunc(r.state().Unreadable(), canPatch) {
			return false
		}
	}
	// The group counts as stuck only if each key is still readable at some voter. Otherwise it has lost data.
	return g.canRead(statestore.KeyRange{}, func(replica) bool { return true })
}

// canRead reports whether each key of a range is readable at a voter for which isChosen returns true.
func (g stuckGroup) canRead(keys statestore.KeyRange, isChosen func(replica) bool) bool {
	return !slices.ContainsFunc(g.leader.n.w.damageBounds, func(key string) bool {
		inRange := key >= string(keys.Lo) && (keys.Hi == nil || key < string(keys.Hi))
		return inRange && !slices.ContainsFunc(g.voters, func(r replica) bool { return isChosen(r) && r.Applied > 0 && r.canRead(key) })
	})
}

// isDisputed reports whether the unblocked voters disagree about the wrong record, and neither side has a majority.
func (g stuckGroup) isDisputed() bool {
	record := g.leader.n.w.wrong
	if record == nil {
		return false
	}
	// The maps are keyed by side: true for the voters that have the wrong record, false for the others.
	isHeard, votes, unconfirmed := make(map[bool]bool), make(map[bool]int), make(map[bool]bool)
	for _, r := range g.voters {
		switch hasRecord := record.isStoredAt(r.n, r.Key); {
		case g.blockedAt(r) != 0:
		case r.canRead(string(record.key)):
			isHeard[hasRecord] = true
			votes[hasRecord]++
			unconfirmed[hasRecord] = unconfirmed[hasRecord] || r.state().Unconfirmed()
		case !hasRecord:
			// The model of the state store can tell that the key does not exist, although its range is damaged. That
			// contradicts the record, but only a replica that reads the whole range counts toward a majority.
			isHeard[false] = true
		}
	}
	wins := func(hasRecord bool) bool { return votes[hasRecord] > len(g.voters)/2 && !unconfirmed[hasRecord] }
	return len(isHeard) == 2 && !wins(true) && !wins(false)
}
