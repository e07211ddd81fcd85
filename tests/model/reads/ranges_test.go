package reads

import (
	"testing"

	"github.com/flotilla-kv/flotilla/tests/model/explore"
)

const (
	compareCount  rule = "a commit counts the range again"
	awaitLockedIn rule = "a count waits for locked keys in its range"
	lockSpan      rule = "a participant locks its range against writes"
)

// rangeState has two groups with a range each. Transaction i has found range i empty, and adds a key to the other. A plain
// write adds one to range 0.
type rangeState struct {
	txns [2]txnPhase
	// hasIntent says whether a transaction has one at its participant.
	hasIntent [2]bool
	// isStored says whether a group has a key in its range. exists also counts those that are only decided.
	isStored, exists [2]bool
	hasPhantom       bool
}

type rangeModel struct {
	homes  [2]int
	broken rule
}

// mayAdd reports whether a key may be added to a range, or locked.
func (m rangeModel) mayAdd(s rangeState, group int) bool {
	return !s.hasIntent[group] || m.homes[group] == group || m.broken == lockSpan
}

// mayRun reports whether a transaction's part in a group has no lock in its way.
func (m rangeModel) mayRun(s rangeState, txn, group int) bool {
	if group != txn {
		return m.mayAdd(s, group)
	}
	other := 1 - txn
	return !s.hasIntent[other] || m.homes[other] == group || m.broken == awaitLockedIn
}

func (m rangeModel) Next(s rangeState, visit func(rangeState, string)) {
	step := func(isEnabled bool, name string, change func(*rangeState)) {
		if next := s; isEnabled {
			change(&next)
			visit(next, name)
		}
	}
	step(m.mayAdd(s, 0), "plain write", func(s *rangeState) { s.isStored[0], s.exists[0] = true, true })
	for txn, home := range m.homes {
		participant, target := 1-home, 1-txn
		holdsIn := func(group int) bool { return group != txn || !s.isStored[txn] || m.broken == compareCount }
		step(s.txns[txn] == unprepared && m.mayRun(s, txn, participant) && holdsIn(participant), "prepare", func(s *rangeState) {
			s.txns[txn], s.hasIntent[txn] = prepared, true
		})
		step(s.txns[txn] == prepared, "abort", func(s *rangeState) { s.txns[txn] = aborted })
		step(s.txns[txn] == prepared && m.mayRun(s, txn, home) && holdsIn(home), "decide", func(s *rangeState) {
			s.txns[txn], s.hasPhantom = committed, s.exists[txn]
			s.exists[target], s.isStored[target] = true, s.isStored[target] || home == target
		})
		step(s.txns[txn] >= committed && s.hasIntent[txn], "resolve", func(s *rangeState) {
			s.hasIntent[txn], s.isStored[target] = false, s.isStored[target] || s.txns[txn] == committed
		})
	}
}

func (rangeModel) Check(s rangeState) (violated string, isResult bool) {
	if s.hasPhantom {
		return "serializable", true
	}
	return "", s.txns[0] == committed
}

func TestRanges(t *testing.T) {
	for homes := range 4 {
		explore.WantViolation(t, rangeModel{homes: [2]int{homes % 2, homes / 2}}, "")
	}
	for _, broken := range []rule{compareCount, awaitLockedIn} {
		explore.WantViolation(t, rangeModel{[2]int{0, 1}, broken}, "serializable")
	}
	explore.WantViolation(t, rangeModel{[2]int{1, 0}, lockSpan}, "serializable")
}
