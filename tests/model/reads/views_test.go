package reads

import (
	"testing"

	"github.com/flotilla-kv/flotilla/tests/model/explore"
)

// rule names a rule of a protocol, which a run may break.
type rule string

const noRule rule = ""

// Group A has shard 0. Shard 1 begins in group B, and may move to C.
const (
	groupA = iota
	groupB
	groupC
	groupCount
)

// writes is a set. A transaction writes to both shards, with its home in A. Another client writes to shard 0, and then to 1.
type writes uint8

const (
	txnAtHome writes = 1 << iota
	firstWrite
	txnAtParticipant
	secondWrite

	ofShard0 = txnAtHome | firstWrite
	ofShard1 = txnAtParticipant | secondWrite
)

// copyState is what a group has of shard 1.
type copyState uint8

const (
	initial copyState = iota
	importing
	handedOff
	activated
)

type groupState struct {
	moment    uint8
	writes    writes
	copy      copyState
	hasIntent bool
}

func (g groupState) serves(group int) bool {
	return (group == groupB && g.copy == initial) || g.copy == activated
}

// holder is a replica's part of the view.
type holder struct {
	// states has the last state of each moment since the replica began to hold.
	states [5]groupState
	count  uint8
	// awaitsIntent is true while the response has to wait.
	awaitsIntent, hasAnswered bool
	// isFrozen is true if the replica has chosen its state too early.
	isFrozen bool
}

func (h *holder) add(g groupState) {
	if h.isFrozen {
		return
	}
	if h.count == 0 || h.states[h.count-1].moment != g.moment {
		h.count++
	}
	h.states[h.count-1] = g
	h.awaitsIntent = h.awaitsIntent && g.hasIntent
}

// at returns the last state up to a cut, or else the earliest.
func (h *holder) at(cut uint8) groupState {
	i := h.count - 1
	for i > 0 && h.states[i].moment > cut {
		i--
	}
	return h.states[i]
}

type txnPhase uint8

const (
	unprepared txnPhase = iota
	prepared
	committed
	aborted
)

type viewState struct {
	groups [groupCount]groupState
	jumps  uint8

	txn txnPhase
	// txnMoment is that of the Prepare, and then that of the decision.
	txnMoment uint8
	// writerMoment and causes are from the response to the first write.
	writerMoment uint8
	causes       writes
	acknowledged writes

	hasBegun bool
	// required has the writes that were acknowledged before the view began.
	required writes
	holders  [groupCount]holder
	// spare is a follower of B.
	spare holder
	cut   uint8
	isCut bool
}

// commit appends an entry to a group's log.
func (s *viewState) commit(group int, moment uint8, change func(*groupState)) {
	g := &s.groups[group]
	g.moment = max(g.moment, moment)
	if change != nil {
		change(g)
	}
	if s.holders[group].count > 0 {
		s.holders[group].add(*g)
	}
	if group == groupB && s.spare.count > 0 {
		s.spare.add(*g)
	}
}

const (
	highestMoment     rule = "the cut is the highest moment of all groups"
	passCut           rule = "a group passes the cut before it is read"
	patchIntents      rule = "an intent that was decided by the cut adds its writes"
	dateDecisions     rule = "an intent that was decided later adds nothing"
	dateAtEnd         rule = "a decision has the moment at the end of its entry"
	decideAfter       rule = "a decision is not before its Prepare"
	resolveAfter      rule = "a Resolve is not before its decision"
	writeAfter        rule = "a write is not before what its client has seen"
	activateAfter     rule = "a shard is not activated before its hand-off"
	awaitIntents      rule = "a view of some shards first waits for their intents"
	checkHandOffs     rule = "a handed-off copy counts only while its target imports it"
	includeSpareInCut rule = "the cut is not before the moment of a spare"
)

type viewModel struct {
	// groups is those that the reader asks, by a map that may be old. shards is what it reads.
	groups                               []int
	shards                               writes
	hasTxn, hasWriter, hasMove, hasSpare bool
	broken                               rule
}

// carried returns a moment, unless the rule that passes it on is broken.
func (m viewModel) carried(moment uint8, r rule) uint8 {
	if m.broken == r {
		return 0
	}
	return moment
}

func (m viewModel) Next(s viewState, visit func(viewState, string)) {
	step := func(isEnabled bool, name string, change func(*viewState)) {
		if next := s; isEnabled {
			change(&next)
			visit(next, name)
		}
	}
	for i, g := range s.groups {
		isUsed := i != groupC || m.hasMove
		step(s.jumps < 2 && isUsed, "a clock jumps", func(s *viewState) { s.jumps++; s.commit(i, g.moment+2, nil) })
	}
	if m.hasTxn {
		m.txnSteps(s, step)
	}
	if m.hasWriter {
		m.writerSteps(s, step)
	}
	if m.hasMove {
		m.moveSteps(s, step)
	}
	m.readerSteps(s, step)
}

type viewStep func(isEnabled bool, name string, change func(*viewState))

func (m viewModel) txnSteps(s viewState, step viewStep) {
	for i, g := range s.groups {
		step(s.txn == unprepared && g.serves(i), "prepare", func(s *viewState) {
			s.commit(i, 0, func(g *groupState) { g.hasIntent = true })
			s.txn, s.txnMoment = prepared, g.moment
		})
		step(s.txn >= committed && g.hasIntent, "resolve", func(s *viewState) {
			s.commit(i, m.carried(s.txnMoment, resolveAfter), func(g *groupState) {
				if g.hasIntent = false; s.txn == committed {
					g.writes |= txnAtParticipant
				}
			})
		})
	}
	step(s.txn == prepared, "abort", func(s *viewState) { s.txn = aborted })
	for raise := range uint8(2) { // A later command of the entry may raise the moment.
		step(s.txn == prepared && s.jumps+raise <= 2, "decide", func(s *viewState) {
			moment := max(s.groups[groupA].moment, m.carried(s.txnMoment, decideAfter))
			s.commit(groupA, moment+2*raise, func(g *groupState) { g.writes |= txnAtHome })
			s.txn, s.txnMoment, s.jumps = committed, moment+m.carried(2*raise, dateAtEnd), s.jumps+raise
			s.acknowledged |= txnAtHome | txnAtParticipant
		})
	}
}

func (m viewModel) writerSteps(s viewState, step viewStep) {
	step(s.causes == 0, "first write", func(s *viewState) {
		s.commit(groupA, 0, func(g *groupState) { g.writes |= firstWrite })
		s.writerMoment, s.causes = s.groups[groupA].moment, s.groups[groupA].writes
		s.acknowledged |= firstWrite
	})
	for i, g := range s.groups {
		step(s.causes != 0 && s.acknowledged&secondWrite == 0 && g.serves(i) && !g.hasIntent, "second write", func(s *viewState) {
			s.commit(i, m.carried(s.writerMoment, writeAfter), func(g *groupState) { g.writes |= secondWrite })
			s.acknowledged |= secondWrite
		})
	}
}

func (m viewModel) moveSteps(s viewState, step viewStep) {
	from, to := s.groups[groupB], s.groups[groupC]
	step(to.copy == initial, "import", func(s *viewState) { s.commit(groupC, 0, func(g *groupState) { g.copy = importing }) })
	step(to.copy == importing && from.copy == initial && !from.hasIntent, "hand off", func(s *viewState) {
		s.commit(groupB, 0, func(g *groupState) { g.copy = handedOff })
	})
	step(to.copy == importing && from.copy == handedOff, "activate", func(s *viewState) {
		s.commit(groupC, m.carried(from.moment, activateAfter), func(g *groupState) { g.copy, g.writes = activated, from.writes })
	})
}

func (m viewModel) readerSteps(s viewState, step viewStep) {
	step(!s.hasBegun, "begin", func(s *viewState) { s.hasBegun, s.required = true, s.acknowledged&m.shards })
	isHeld := s.hasBegun
	for _, i := range m.groups {
		g, h := s.groups[i], s.holders[i]
		isHeld = isHeld && h.hasAnswered
		step(s.hasBegun && h.count == 0, "hold", func(s *viewState) {
			s.holders[i].awaitsIntent = len(m.groups) < groupCount && m.broken != awaitIntents
			s.holders[i].add(g)
		})
		step(h.count > 0 && !h.awaitsIntent && !h.hasAnswered, "report the moment", func(s *viewState) {
			if s.holders[i].hasAnswered = true; m.broken != highestMoment || i == groupA {
				s.cut = max(s.cut, g.moment)
			}
		})
		step(s.isCut && m.broken == passCut, "take the present state", func(s *viewState) { s.holders[i].isFrozen = true })
		step(s.isCut && g.moment <= s.cut, "pass the cut", func(s *viewState) { s.commit(i, s.cut+1, nil) })
	}
	step(m.hasSpare && s.hasBegun && !s.isCut && s.spare.count == 0, "hold at the spare", func(s *viewState) {
		s.spare.add(s.groups[groupB])
		s.cut = max(s.cut, m.carried(s.groups[groupB].moment, includeSpareInCut))
	})
	step(isHeld && !s.isCut, "cut", func(s *viewState) { s.isCut = true })
}

// read returns what a replica has at the cut. isReady is false if it does not know that yet.
func (m viewModel) read(s viewState, group int, h holder) (g groupState, isReady bool) {
	g = h.at(s.cut)
	isDecided := s.txn == committed && (s.txnMoment <= s.cut || m.broken == dateDecisions)
	if g.hasIntent && isDecided && m.broken != patchIntents {
		g.writes |= txnAtParticipant
	}
	now := s.groups[group]
	return g, (now.moment > s.cut || h.isFrozen) && !(g.hasIntent && now.hasIntent)
}

func (m viewModel) Check(s viewState) (violated string, isResult bool) {
	if !s.isCut {
		return "", false
	}
	var states [groupCount]groupState
	var isAsked [groupCount]bool
	for _, i := range m.groups {
		var isReady bool
		if states[i], isReady = m.read(s, i, s.holders[i]); !isReady {
			return "", false
		}
		isAsked[i] = true
	}
	if s.spare.count > 0 {
		if spare, _ := m.read(s, groupB, s.spare); spare.writes != states[groupB].writes {
			return "spare", true
		}
	}
	seen, owners := states[groupA].writes, 0
	for i, g := range states {
		isStillImported := states[groupC].copy == importing || m.broken == checkHandOffs
		if isAsked[i] && (g.serves(i) || (g.copy == handedOff && isStillImported)) {
			seen, owners = seen|g.writes, owners+1
		}
	}
	switch seesAll := m.shards == ofShard0|ofShard1; {
	case owners == 0: // The client starts again.
		return "", false
	case owners > 1:
		return "one owner", true
	case seesAll && (seen&txnAtHome == 0) != (seen&txnAtParticipant == 0):
		return "atomic", true
	case s.required&^seen != 0:
		return "acknowledged", true
	case seesAll && seen&secondWrite != 0 && s.causes&^seen != 0:
		return "causes", true
	}
	return "", true
}

func TestViews(t *testing.T) {
	const both = ofShard0 | ofShard1
	all, twoGroups, onlyB := []int{groupA, groupB, groupC}, []int{groupA, groupB}, []int{groupB}
	withTxn := viewModel{groups: all, shards: both, hasTxn: true}
	withWriter := viewModel{groups: all, shards: both, hasWriter: true}
	withMove := viewModel{groups: all, shards: both, hasWriter: true, hasMove: true}
	oneShard := viewModel{groups: onlyB, shards: ofShard1, hasTxn: true, hasMove: true}
	oldMap := viewModel{groups: twoGroups, shards: both, hasWriter: true, hasMove: true}
	withSpare := viewModel{groups: twoGroups, shards: both, hasWriter: true, hasSpare: true}
	for _, m := range []viewModel{
		withTxn, withMove, oneShard, oldMap, withSpare,
		{groups: twoGroups, shards: both, hasTxn: true, hasWriter: true},
		{groups: twoGroups, shards: both, hasTxn: true, hasSpare: true},
		{groups: []int{groupB, groupC}, shards: ofShard1, hasTxn: true, hasMove: true},
		{groups: all, shards: both, hasTxn: true, hasMove: true},
	} {
		explore.WantViolation(t, m, "")
	}
	for _, x := range []struct {
		m        viewModel
		broken   rule
		violated string
	}{
		{withWriter, highestMoment, "causes"}, {withTxn, passCut, "atomic"}, {withTxn, patchIntents, "atomic"},
		{withTxn, dateDecisions, "atomic"}, {withTxn, dateAtEnd, "atomic"}, {withTxn, decideAfter, "atomic"},
		{withTxn, resolveAfter, "atomic"}, {withWriter, writeAfter, "causes"}, {withMove, activateAfter, "one owner"},
		{oneShard, awaitIntents, "acknowledged"}, {oldMap, checkHandOffs, "acknowledged"}, {withSpare, includeSpareInCut, "spare"},
	} {
		x.m.broken = x.broken
		explore.WantViolation(t, x.m, x.violated)
	}
}
