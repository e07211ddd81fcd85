package sim

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
)

const (
	// readyWithin is how soon a new cluster must serve requests.
	readyWithin = 60 * time.Second
	// healedWithin is how soon everything must work again after the faults end.
	healedWithin = 40 * time.Second

	// maxQueuedWrites limits the writes that wait for a node's disk, which may block for seconds. Like the next two
	// limits, it is several times the largest value seen in a correct cluster, so it catches a growing queue while
	// that is still small.
	maxQueuedWrites = 1000
	// maxCalls limits a client's calls in progress.
	maxCalls = 30
	// maxRouterCalls limits the calls in a client's router. These include the steps of transactions, even those of
	// abandoned attempts.
	maxRouterCalls = 200

	// proposalOverhead is the number of bytes that multiraft charges for a proposal in
	// addition to its command.
	proposalOverhead = 128
)

// phaseTurn checks whether the run can enter its next phase.
func (w *world) phaseTurn() {
	w.checkBounds()
	switch w.phase {
	case phaseBootstrap:
		if w.isReady() {
			w.beginFaults()
		} else if w.now > readyWithin {
			w.fail("Progress", "the cluster is not ready after %v%s", readyWithin, w.describe())
		}
	case phaseHealed:
		if w.standby != nil {
			w.standby.healedTurn()
			return
		}
		if w.options.Unreadable {
			w.endIfStuck()
		}
		pending := w.pendingWork()
		switch {
		case w.done:
		case pending == "":
			w.finish()
		case w.now-w.healedAt > healedWithin:
			w.fail("Progress", "%v after the end of the faults: %s%s", healedWithin, pending, w.describe())
		}
	}
}

// isReady reports whether the cluster can serve requests: all groups exist and have leaders.
func (w *world) isReady() bool {
	n := w.nodes[0]
	if !n.up() || n.control.shardMap == nil || len(n.control.shardMap.Groups) <= w.profile.groups {
		return false
	}
	for _, g := range n.control.shardMap.Groups {
		hasLeader := false
		for _, member := range g.Members {
			if o := w.find(member.Node); o != nil && o.up() && o.host != nil {
				s, ok := o.host.Status(g.ID)
				if !hasLeader && ok && s.Role == raft.Leader && (g.ID == raft.ConfigGroup || o.kv.Born(g.ID)) {
					hasLeader = true
				}
			}
		}
		if !hasLeader {
			return false
		}
	}
	return true
}

func (w *world) beginFaults() {
	w.phase = phaseFaulty
	w.note("faults begin", 0, 0, 0, nil)
	switch {
	case w.options.Standby:
		w.beginStandby()
	case w.options.Scans:
		scanner{w}.begin()
	default:
		w.newWatcher()
		w.beginBackups()
		if w.options.Views || w.options.Shared {
			beginViews(w)
		}
		w.beginFreezes()
	}
	if w.options.Races {
		w.beginRaces()
	}
	if w.options.Unreadable && w.chance(40) {
		w.plantWrongRecord()
	}
	w.beginComparisons()
	w.every(func() time.Duration { return w.between(5*time.Millisecond, w.profile.faultEvery) }, w.faultTurn)
	if moveEvery := w.profile.moveEvery; moveEvery > 0 {
		w.every(func() time.Duration { return w.upTo(2 * moveEvery) }, func() {
			if w.phase == phaseFaulty {
				w.operate()
			}
		})
	}
	if r := w.rollout; r.installEvery > 0 {
		w.every(func() time.Duration { return w.upTo(2 * r.installEvery) }, w.installTurn)
		w.every(func() time.Duration { return w.upTo(2 * r.finishEvery) }, func() {
			if w.phase == phaseFaulty {
				w.finishTurn()
			}
		})
	}
	if w.clocks.jumpAhead > 0 {
		w.every(func() time.Duration { return w.between(300*time.Millisecond, 4*time.Second) }, w.jumpClocksAhead)
	}
	w.after(w.profile.duration, w.heal)
}

// heal ends all faults.
func (w *world) heal() {
	w.note("healed", 0, 0, 0, nil)
	w.phase = phaseHealed
	w.healedAt = w.now
	w.network.heal()
	w.network.isCalm = true
	if w.profile.smallPages {
		// With small pages each command takes several syncs, so the clients alone could overload the slowest disks.
		w.profile.syncTimeMax = min(w.profile.syncTimeMax, 15*time.Millisecond)
	}
	w.resetClocks()
	w.endClockFaults()
	w.endRollout()
	for _, n := range w.nodes {
		n.diskErr = nil
		n.syncDelay = 0
		n.skew = 0
		if n.up() {
			n.pausedUntil = min(n.pausedUntil, w.now)
			n.runUntilIdle()
		} else if n.boots > 0 {
			n.restartIfDown()
		}
	}
}

// pendingWork describes something that has not finished or recovered yet. It returns ""
// if there is nothing.
func (w *world) pendingWork() string {
	if reason := w.driveUpgrade(); reason != "" {
		// This check comes first. Nodes whose files are prepared for the new feature level refuse old releases, so
		// groups may be waiting for the upgrade.
		return reason
	}
	for _, n := range w.nodes {
		if n.wiped {
			continue
		}
		if !n.up() || n.host == nil {
			return fmt.Sprintf("node %d does not run", n.num)
		}
		if n.control.shardMap == nil {
			return fmt.Sprintf("node %d has no map", n.num)
		}
		for _, s := range n.host.Statuses() {
			if reason := w.pendingReplica(n, s.Key.Group); reason != "" {
				return reason
			}
		}
		for key := range n.control.shardMap.Replicas(n.id) {
			if _, running := n.host.Status(key.Group); !running {
				return fmt.Sprintf("node %d does not run its replica of group %d", n.num, key.Group)
			}
		}
	}
	if reason := w.pendingMove(); reason != "" {
		return reason
	}
	if !w.history.hasEnoughAfterHeal() {
		return fmt.Sprintf("clients have finished %d of %d operations", w.history.opsSinceHeal, opsAfterHeal)
	}
	level := uint32(0)
	for _, n := range w.upNodes() {
		level = max(level, n.control.shardMap.Level)
	}
	for _, c := range w.clients {
		if c.openCalls > 0 {
			return fmt.Sprintf("client %d waits for %d calls", -c.num, c.openCalls)
		}
		if c.router.Map().Level < level {
			return fmt.Sprintf("client %d does not know yet that the cluster has a new feature level", -c.num)
		}
	}
	return w.pendingTxn()
}

// pendingTxn describes an unfinished transaction, or returns "".
func (w *world) pendingTxn() string {
	for _, n := range w.nodes {
		if n.wiped {
			continue
		}
		for _, s := range n.host.Statuses() {
			if s.Key.Group == raft.ConfigGroup {
				continue
			}
			if reason := cmp.Or(n.pendingTxn(s.Key), n.pendingCleanup(s.Key)); reason != "" {
				return reason
			}
		}
	}
	return ""
}

// pendingMove describes a decision of the controller that is not carried out yet, or
// returns "".
func (w *world) pendingMove() string {
	for _, n := range w.nodes {
		if n.wiped || !n.leadsConfigGroup() {
			continue
		}
		state := n.control.machine.State()
		for _, o := range state.Operations {
			return fmt.Sprintf("operation %d (%s) has not finished", o.ID, o.Reason)
		}
		for _, g := range state.Groups {
			if g.Leaving {
				return fmt.Sprintf("group %d has not been removed yet", g.ID)
			}
			for _, m := range g.Members {
				if m.Learner {
					return fmt.Sprintf("replica %d of group %d is still a learner", m.Replica, g.ID)
				}
			}
		}
		for _, m := range state.Moves {
			if m.State == ctrltest.MoveOrdered || m.State == ctrltest.MoveServed {
				return fmt.Sprintf("move %d of shard %d from group %d to group %d is %v", m.ID, m.Shard, m.From, m.To, m.State)
			}
		}
		for i, placement := range state.Shards {
			if len(state.Configs) > 0 && state.Configs[len(state.Configs)-1].Owners[i] != placement.Group {
				return fmt.Sprintf("shard %d is at group %d, but the config assigns it to another", i, placement.Group)
			}
		}
	}
	return ""
}

// pendingReplica says why a replica has not recovered yet, or returns "".
func (w *world) pendingReplica(n *node, g raft.GroupID) string {
	s, _ := n.host.Status(g)
	leader := w.find(s.Leader.Node)
	if leader == nil || !leader.up() || leader.host == nil {
		return fmt.Sprintf("node %d does not know a leader of group %d", n.num, g)
	}
	leaderStatus, ok := leader.host.Status(g)
	switch {
	case !ok || leaderStatus.Role != raft.Leader:
		return fmt.Sprintf("node %d believes that node %d leads group %d", n.num, leader.num, g)
	case s.Suspect:
		return fmt.Sprintf("the replica of node %d in group %d is still suspect", n.num, g)
	case s.Damage != raft.Whole || n.states.HasDamage(s.Key):
		return fmt.Sprintf("the replica of node %d in group %d is still damaged", n.num, g)
	case s.Applied < leaderStatus.Commit:
		return fmt.Sprintf("node %d has applied %d of %d entries of group %d", n.num, s.Applied, leaderStatus.Commit, g)
	case s.Membership.Joint():
		return fmt.Sprintf("group %d is still in joint consensus", g)
	case n.kv.Moving(g) > 0:
		return fmt.Sprintf("%d shards of group %d are still being moved", n.kv.Moving(g), g)
	}
	return ""
}

// finish reads every key once more, and runs the final checks when all reads have
// completed.
func (w *world) finish() {
	h := &w.history
	if h.finalReads == 0 && len(w.clients) > 0 {
		h.finalReadAll = w.txnBuilder.readAll()
		w.clients[0].begin(h.finalReadAll)
		for _, letter := range "rclajn" {
			for keyIndex := range w.txnBuilder.keyCount(letter) {
				read := h.new()
				read.kind = opGet
				read.key = fmt.Sprint(string(letter), keyIndex)
				h.finalReads++
				w.clients[0].begin(read)
			}
		}
		return
	}
	if h.finalReads > 0 && h.finalReadAll.outcome != outcomeOK {
		w.fail("Progress", "nobody can read all keys together")
	}
	for _, o := range h.ops[len(h.ops)-h.finalReads:] {
		if reason := w.watcher.pending(o); reason != "" {
			if w.now-w.healedAt > healedWithin {
				w.fail("Watches", "%v after the end of the faults %s", healedWithin, reason)
			}
			return
		}
	}
	if !w.comparedAll() {
		return
	}
	w.wrong.checkGone()
	for _, n := range w.nodes {
		if !n.wiped {
			w.states.compare(n)
			w.states.checkOwners(n)
		}
	}
	w.states.checkTable()
	w.levels.checkMembers()
	w.states.checkDecisions()
	w.states.checkExplained()
	for owned := range w.states.owners {
		// Each move raises the generation of a shard by one.
		w.counts.Moved += int(owned.generation) - 1
	}
	w.historyChecker.check()
	w.checkRaces()
	w.note("done", 0, uint64(w.counts.Operations), uint64(w.counts.Unknown), nil)
	w.done = true
}

// measuredHost records the size of the largest command that a node proposes, and may
// stall the node after a proposal.
type measuredHost struct {
	*multiraft.Host
	n *node
}

// Propose implements shardkv.Host.
func (h measuredHost) Propose(g raft.GroupID, command []byte, done func(multiraft.Result)) {
	h.n.maxCommandBytes = max(h.n.maxCommandBytes, int64(len(command)))
	h.Host.Propose(g, command, done)
	h.n.maybeStall()
}

// checkBounds checks that all queues are within their limits.
func (w *world) checkBounds() {
	for _, n := range w.nodes {
		if queued := n.log.Queued(); queued > maxQueuedWrites {
			w.fail("Bounded", "%d writes are waiting for the disk of node %d", queued, n.num)
		}
		if !w.profile.smallQueues || !n.up() || n.host == nil {
			continue
		}
		limits, s := w.profile.multiraftLimits(), n.host.Stats()
		// A single proposal is accepted regardless of its size.
		bytesMax := max(limits.NodeBytes, n.maxCommandBytes+proposalOverhead)
		if s.InFlightBytes > bytesMax || s.ReadsWaiting > limits.ReadsMax {
			w.fail("Bounded", "node %d has %d bytes of proposals and %d reads in progress; the limits are %d and %d",
				n.num, s.InFlightBytes, s.ReadsWaiting, bytesMax, limits.ReadsMax)
		}
	}
	for _, c := range w.clients {
		if calls := c.router.Calls(); c.openCalls > maxCalls || calls > maxRouterCalls {
			w.fail("Bounded", "client %d has %d calls in progress", -c.num, calls)
		}
	}
}

// describe returns the state of all replicas.
func (w *world) describe() string {
	var b strings.Builder
	for _, n := range w.nodes {
		if !n.up() || n.host == nil {
			fmt.Fprintf(&b, "\n  node %d: id %d, up %t, wiped %t, boots %d", n.num, n.id, n.up(), n.wiped, n.boots)
			continue
		}
		for _, s := range n.host.Statuses() {
			fmt.Fprintf(&b, "\n  node %d group %d replica %d: %v of term %d, leader on %d, last %d commit %d applied %d, voters %v learners %v epoch %d, asleep %t suspect %t quorum %t damage %d",
				n.num, s.Key.Group, s.Key.Replica, s.Role, s.Term, s.Leader.Node, s.Last, s.Commit, s.Applied, s.Membership.Voters, s.Membership.Learners, s.Membership.Epoch, s.Asleep, s.Suspect, s.HasQuorum, s.Damage)
		}
	}
	return b.String()
}
