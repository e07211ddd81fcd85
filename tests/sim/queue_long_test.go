//go:build long

package sim

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// A replica and a shard are copied when they have run for these times without being held.
	replicaCopyTime = 15 * time.Second
	shardCopyTime   = 6 * time.Second
	queueCheckEvery = 500 * time.Millisecond
	// reactWithin is how long a rule of the queue may be broken after a change. It includes an election, the reports and
	// a few plans.
	reactWithin = 5 * time.Second
	// stillFor exceeds all waits of the planner that a cluster without load has.
	stillFor = 45 * time.Second
)

// TestLongTheQueueOfCopies gives random orders, pauses and cancels copies and undoes drains, while nodes join or are lost,
// and the config group changes its leader. The flags -first and -seeds select the seeds.
func TestLongTheQueueOfCopies(t *testing.T) {
	allHeld, allRepairs := 0, 0
	for i := range uint64(cmp.Or(*seedsFlag, 6)) {
		seed := *firstFlag + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			held, repairs := runBadDay(t, seed)
			allHeld, allRepairs = allHeld+held, allRepairs+repairs
		})
	}
	if allHeld == 0 || allRepairs == 0 {
		t.Errorf("%d checks have seen a held copy and %d a repair, want some of each", allHeld, allRepairs)
	}
}

// badDay is a run with slow copies. Its checks never ask the planner for its queue. They compare the marks in the state
// with what the simulation knows.
type badDay struct {
	*growth
	// ranFor is how long each copy has run without being held.
	ranFor map[copyID]time.Duration
	// changedAt is the time of the last order or fault.
	changedAt time.Duration
	// brokenSince is when each rule was first found broken without interruption.
	brokenSince map[string]time.Duration

	// lost is the node that was lost last, or nil. isRepairDue is true once the planner must be replacing it.
	lost        *node
	lostAt      time.Duration
	isRepairDue bool
	// term is the term of the config group's leader, and termSince is when it was first seen.
	term      *leaderTerm
	termSince time.Duration
	// repairsBefore holds the repairs that the last check has seen.
	repairsBefore []simCopy

	// balancedAs describes the placement that was reported as balanced. It is empty if something has changed since.
	balancedAs string
	// heldChecks and repairChecks count the checks that have seen a held copy, and a repair.
	heldChecks, repairChecks int
}

// copyID names a move or a learner.
type copyID struct {
	move    uint64
	replica raft.ReplicaKey
}

// simCopy is a copy that has not finished its slow part.
type simCopy struct {
	copyID
	// nodes holds the nodes that the copy uses. For a replica, the receiver comes first.
	nodes                     []raft.NodeID
	isRepair, isOrder, isHeld bool
	hasBegun                  bool
}

func (c simCopy) runs() bool { return c.hasBegun && !c.isHeld }

func runBadDay(t *testing.T, seed uint64) (heldChecks, repairChecks int) {
	b := &badDay{growth: newGrowth(t, seed, 32 /* shards */), ranFor: make(map[copyID]time.Duration), brokenSince: make(map[string]time.Duration)}
	b.join(3)
	b.waitBalanced()
	b.hardware.editReport, b.hardware.dropsPull = b.addLag, b.dropsPull
	// Otherwise the planner would put nodes on probation, wait for minutes, and repair the groups of nodes that still run.
	b.hardware.hidesCrashes = true
	b.every(func() time.Duration { return queueCheckEvery }, b.check)
	for range 2 {
		b.hardware.copiesMax = []uint64{0, 0, 2, 5}[b.rng.IntN(4)]
		lossAt := b.rng.IntN(8)
		for i := range 16 {
			if i == lossAt {
				b.loseNode()
			}
			b.act()
			b.advance(b.upTo(3 * reactWithin))
		}
		b.endDay()
	}
	t.Logf("%d checks have seen a held copy, and %d a repair", b.heldChecks, b.repairChecks)
	b.changed()
	b.finish()
	return b.heldChecks, b.repairChecks
}

func (b *badDay) changed() {
	b.changedAt, b.balancedAs = b.now, ""
}

func (b *badDay) order(c ctrltest.Command) {
	b.note("order", 0, 0, 0, func() string { return fmt.Sprintf("%T%+v", c, c) })
	b.changed()
	b.propose(c)
}

// act gives a random order, or changes the leader of the config group.
func (b *badDay) act() {
	s := b.state()
	group := s.Groups[b.rng.IntN(len(s.Groups))].ID
	switch roll := b.rng.IntN(100); {
	case roll < 7:
		first := shardmap.ShardID(b.rng.IntN(len(s.Shards) - 2))
		b.order(ctrltest.MoveShards{Shards: []ctrltest.Reassigned{{Shard: first, To: group}, {Shard: first + 1, To: group}, {Shard: first + 2, To: group}}})
	case roll < 14:
		g, _ := s.Group(group)
		b.order(ctrltest.MoveReplica{Group: group, From: g.Members[0].Node, To: b.anyUp().id})
	case roll < 22:
		b.order(ctrltest.OrderMove{Shard: shardmap.ShardID(b.rng.IntN(len(s.Shards))), To: group})
	case roll < 40:
		b.order(ctrltest.DrainNode{Node: b.anyUp().id})
	case roll < 52:
		if i := slices.IndexFunc(s.Nodes, func(n ctrltest.Node) bool { return n.State == shardmap.NodeDraining }); i >= 0 {
			b.order(ctrltest.DrainNode{Node: s.Nodes[i].ID, Back: true})
		}
	case roll < 62:
		b.order(ctrltest.PauseMoves{For: time.Duration(b.rng.IntN(3)) * 10 * time.Second})
	case roll < 74:
		b.order(ctrltest.ResumeMoves{})
	case roll < 80:
		b.order(ctrltest.CancelAllMoves{For: time.Duration(b.rng.IntN(3)) * 10 * time.Second})
	case roll < 85:
		if moves := s.MovesUnderWay(); len(moves) > 0 {
			b.order(ctrltest.CancelMove{Move: moves[b.rng.IntN(len(moves))].ID})
		}
	default:
		b.changeConfigLeader()
	}
}

// changeConfigLeader lets the leader of the config group crash, or hand over.
func (b *badDay) changeConfigLeader() {
	leader := b.leader(raft.ConfigGroup)
	if leader == nil {
		return
	}
	b.changed()
	if b.chance(30) {
		leader.crash()
		b.advance(time.Second)
		leader.restartIfDown()
		return
	}
	status, _ := leader.host.Status(raft.ConfigGroup)
	// The transfer fails if it draws the leader or the lost node.
	_ = leader.host.Transfer(raft.ConfigGroup, status.Membership.Voters[b.rng.IntN(len(status.Membership.Voters))].Replica)
	leader.runUntilIdle()
}

// loseNode kills a node for good, and starts a new one.
func (b *badDay) loseNode() {
	b.changed()
	b.lost, b.lostAt, b.isRepairDue = b.anyUp(), b.now, false
	b.lost.crash()
	b.lost.wiped = true
	b.join(1)
}

// endDay checks that every wait ends: first with the orders that stand, and then when nothing holds the copies back.
func (b *badDay) endDay() {
	defer b.spareLeaders()()
	b.waitUntil("the planner has finished, or says what holds it up", func() bool {
		outlook, isKnown := b.outlook()
		return isKnown && (outlook.Has(ctrltest.ObstacleHeld) || !outlook.Has(ctrltest.ObstacleBusy))
	})
	b.advance(2 * reactWithin)
	b.waitUntil("the lost node is removed, and nothing is held back", func() bool {
		s, isDone := b.state(), true
		for _, n := range s.Nodes {
			if n.ID == b.lost.id && n.State != shardmap.NodeRemoved {
				b.order(ctrltest.RemoveNode{Node: n.ID})
				isDone = false
			} else if n.State == shardmap.NodeDraining {
				b.order(ctrltest.DrainNode{Node: n.ID, Back: true})
				isDone = false
			}
		}
		b.order(ctrltest.ResumeMoves{})
		return isDone && s.Holds.NextExpiry() == 0 && !s.Holds.Pause.IsOn()
	})
	b.waitBalanced()
	b.advance(stillFor)
}

// spareLeaders suspends the faults that are aimed at leaders, because the planner is not done while leaders keep changing.
func (b *badDay) spareLeaders() (resume func()) {
	rate := b.txns.leaderFaultRate
	b.txns.leaderFaultRate = 0
	return func() { b.txns.leaderFaultRate = rate }
}

func (b *badDay) waitBalanced() {
	defer b.spareLeaders()()
	b.advance(reactWithin)
	b.waitUntil("the cluster is balanced", func() bool {
		outlook, isKnown := b.outlook()
		return isKnown && outlook.IsBalanced()
	})
}

// outlook returns what flotilla move wait --balanced would be told.
func (b *badDay) outlook() (ctrltest.Outlook, bool) {
	leader := b.leader(raft.ConfigGroup)
	if leader == nil || leader.control.leaderTerm == nil || leader.control.leaderTerm.barrierPending {
		return ctrltest.Outlook{}, false
	}
	return leader.control.leaderTerm.reconciler.Outlook(leader.control.machine.State()), true
}

// addLag makes each learner lag until its copy has run for long enough. The lag shrinks while the copy runs.
func (b *badDay) addLag(r *flotillav1.NodeReport) {
	for _, g := range r.Groups {
		for _, m := range g.Replicas {
			id := copyID{replica: raft.ReplicaKey{Group: raft.GroupID(g.Id), Replica: raft.ReplicaID(m.ReplicaId)}}
			if left := replicaCopyTime - b.ranFor[id]; m.Role == "learner" && left > 0 && m.MatchLag >= 0 {
				m.MatchLag += 1000 + left.Milliseconds()
			}
		}
	}
}

// dropsPull keeps a move in its first copy until it has run for long enough.
func (b *badDay) dropsPull(q *flotillav1.PullRequest) bool {
	return b.ranFor[copyID{move: q.GetMigration()}] < shardCopyTime && q.GetWant() != flotillav1.PullRequest_WANT_CANCEL
}

// copies returns the copies that have not finished their slow part. The second result is true if there are others.
func (b *badDay) copies(s *shardctrler.State) (copies []simCopy, anyEnding bool) {
	for _, g := range s.Groups[1:] {
		leader := b.leader(g.ID)
		for _, m := range g.Members {
			c := simCopy{copyID: copyID{replica: raft.ReplicaKey{Group: g.ID, Replica: m.Replica}}, nodes: []raft.NodeID{m.Node}, hasBegun: true}
			if !m.Learner || b.ranFor[c.copyID] >= replicaCopyTime || b.find(m.Node) == nil {
				continue
			}
			if leader != nil {
				c.nodes = append(c.nodes, leader.id)
			}
			c.isRepair, c.isHeld = b.lacksVoter(g), s.Holds.HasReplica(c.replica)
			for _, placement := range s.Placements {
				pin, isPending := placement.Pending()
				c.isOrder = c.isOrder || (placement.Group == g.ID && isPending && pin.Node == m.Node)
			}
			copies = append(copies, c)
		}
	}
	for _, m := range s.Moves {
		c := simCopy{copyID: copyID{move: uint64(m.ID)}, hasBegun: m.Begun, isHeld: s.Holds.HasMove(m.ID), isOrder: slices.Contains(s.Config().Pinned, m.Shard)}
		if !m.Active() || m.Cancel || b.ranFor[c.copyID] >= shardCopyTime {
			anyEnding = anyEnding || m.Active()
			continue
		}
		for _, id := range []raft.GroupID{m.From, m.To} {
			g, _ := s.Group(id)
			for _, member := range g.Members {
				c.nodes = append(c.nodes, member.Node)
			}
		}
		copies = append(copies, c)
	}
	return copies, anyEnding
}

func (b *badDay) lacksVoter(g ctrltest.Group) bool {
	return b.lost != nil && slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == b.lost.id && !m.Learner })
}

// check lets the running copies advance, and checks the rules of the queue.
func (b *badDay) check() {
	s := b.state()
	copies, anyEnding := b.copies(s)
	for _, c := range copies {
		if c.runs() {
			b.ranFor[c.copyID] += queueCheckEvery
		}
	}
	if slices.ContainsFunc(copies, func(c simCopy) bool { return c.isHeld }) {
		b.heldChecks++
	}
	b.followLoss(copies)
	broken := make(map[string]string)
	b.checkRepairs(s, copies, broken)
	b.checkOrders(s, copies, anyEnding, broken)
	b.checkLasting(broken)
	b.checkBalanced(s)
}

// followLoss determines whether the lost node must be replaced by now. A new leader of the config group waits for the
// node anew, unless its repair has begun.
func (b *badDay) followLoss(copies []simCopy) {
	repairs := slices.DeleteFunc(slices.Clone(copies), func(c simCopy) bool { return !c.isRepair })
	if leader := b.leader(raft.ConfigGroup); leader != nil && leader.control.leaderTerm != b.term {
		b.term, b.termSince = leader.control.leaderTerm, b.now
		b.changedAt = b.now
		b.isRepairDue = b.isRepairDue && slices.ContainsFunc(repairs, func(c simCopy) bool {
			return slices.ContainsFunc(b.repairsBefore, func(before simCopy) bool { return before.copyID == c.copyID })
		})
	}
	b.repairsBefore = repairs
	if b.lost != nil && b.now-max(b.lostAt, b.termSince) > b.profile.replaceAfter+reactWithin {
		b.isRepairDue = true
	}
}

// checkRepairs checks that no group lacks a repair while less urgent work uses a node that it needs.
func (b *badDay) checkRepairs(s *shardctrler.State, copies []simCopy, broken map[string]string) {
	if !b.isRepairDue {
		return
	}
	incoming, otherWork := make(map[raft.NodeID]int), make(map[raft.NodeID]bool)
	for _, c := range copies {
		if c.runs() && c.isRepair {
			incoming[c.nodes[0]]++
		}
		for _, id := range c.nodes {
			otherWork[id] = otherWork[id] || (c.runs() && !c.isRepair)
		}
	}
	isFree := func(id raft.NodeID) bool { return incoming[id] < 2 }
	for _, g := range s.Groups[1:] {
		if !b.lacksVoter(g) {
			continue
		}
		b.repairChecks++
		rule := fmt.Sprint("Repairs First: group ", g.ID)
		// The oldest learner is the repair. Any other one belongs to a drain.
		oldest := slices.IndexFunc(g.Members, func(m shardmap.Member) bool { return m.Learner })
		if oldest < 0 {
			for _, n := range s.Nodes {
				isMember := slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == n.ID })
				if n.State == shardmap.NodeUp && !isMember && isFree(n.ID) {
					broken[rule] = fmt.Sprintf("it has no repair, although node %d could take one", n.ID)
				}
			}
			continue
		}
		key := raft.ReplicaKey{Group: g.ID, Replica: g.Members[oldest].Replica}
		switch i := slices.IndexFunc(copies, func(c simCopy) bool { return c.replica == key }); {
		case i < 0:
			broken[rule] = "its learner is complete or lost, and nothing follows"
		case copies[i].isHeld && isFree(copies[i].nodes[0]):
			broken[rule] = "its repair is held"
		case copies[i].runs() && slices.ContainsFunc(copies[i].nodes, func(id raft.NodeID) bool { return otherWork[id] }):
			broken[rule] = fmt.Sprintf("its repair shares one of the nodes %v with other work: %+v", copies[i].nodes, copies)
		}
	}
}

// checkOrders checks that pauses and cancellations are obeyed, and that an ordered move waits for nothing less urgent.
func (b *badDay) checkOrders(s *shardctrler.State, copies []simCopy, anyEnding bool, broken map[string]string) {
	goesFirst := func(c simCopy) bool { return c.isRepair || (c.isOrder && c.runs()) }
	mayWait := s.Holds.Pause.IsOn() || anyEnding || slices.ContainsFunc(copies, goesFirst)
	mayDrain := slices.ContainsFunc(s.Nodes, func(n ctrltest.Node) bool {
		return n.State == shardmap.NodeDraining && !s.Holds.CancelsDrain(n.ID)
	})
	for _, c := range copies {
		switch {
		case c.isRepair:
		case s.Holds.Pause.IsOn() && c.runs():
			broken[fmt.Sprint("Pause: ", c.copyID)] = "the copy runs"
		case s.Holds.Cancellation.IsOn() && !c.isOrder && !mayDrain:
			broken[fmt.Sprint("Cancellation: ", c.copyID)] = "the copy exists"
		case c.isOrder && !c.runs() && !mayWait:
			broken[fmt.Sprint("Orders First: ", c.copyID)] = fmt.Sprintf("the move waits: %+v", copies)
		}
	}
}

// checkLasting fails the run if a rule stays broken for longer than the planner needs to react.
func (b *badDay) checkLasting(broken map[string]string) {
	since := make(map[string]time.Duration)
	for rule := range broken {
		first, known := b.brokenSince[rule]
		if !known {
			first = b.now
		}
		since[rule] = first
	}
	b.brokenSince = since
	for _, rule := range slices.Sorted(maps.Keys(since)) {
		if b.now-max(since[rule], b.changedAt) > reactWithin {
			s := b.state()
			outlook, _ := b.outlook()
			b.fail("Queue", "%s: %s\ngroups: %+v\npending: %+v\noutlook: %+v\nlast events: %+v",
				rule, broken[rule], s.Groups, s.Operations, outlook, s.Events[max(0, len(s.Events)-25):])
		}
	}
}

// checkBalanced checks that nothing moves after the cluster was reported as balanced, unless something changes.
func (b *badDay) checkBalanced(s *shardctrler.State) {
	placement := fmt.Sprint(s.Config().Owners, s.Shards)
	for _, g := range s.Groups {
		placement += fmt.Sprint(g.ID, g.Members)
	}
	if b.balancedAs != "" && placement != b.balancedAs {
		b.fail("Balanced", "data moves although nothing has changed; last events: %+v", s.Events[max(0, len(s.Events)-5):])
	}
	if b.balancedAs == "" && b.now-b.changedAt >= reactWithin {
		if outlook, isKnown := b.outlook(); isKnown && outlook.IsBalanced() {
			b.balancedAs = placement
		}
	}
}
