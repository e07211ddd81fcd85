package pipelines

import (
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/tests/model/explore"
)

// guarantee is one of those in the package comment.
type guarantee = string

const (
	results  guarantee = "results"
	fresh    guarantee = "fresh"
	expiry   guarantee = "expiry"
	restore  guarantee = "restore"
	view     guarantee = "view"
	progress guarantee = "progress"
)

type rule string

const (
	resolveWaitsForItsTurn  rule = "a group resolves its transactions in the order of the home's log"
	askerWaitsForItsTurn    rule = "a participant that learns of a commit by asking waits for its turn"
	orderMovesWithHome      rule = "decisions keep their order when the home moves"
	bundleHasOneOrder       rule = "the runs of a bundle have the same order in all groups"
	markWaitsForLock        rule = "a locked key gets no mark"
	writeWaitsForMarks      rule = "other writes and locks wait until a key has no mark"
	parallelNeverWaits      rule = "only a transaction that marks its groups in order may wait"
	handOffWaits            rule = "a hand-off waits until its shard has no mark"
	readWaitsForOlderMarks  rule = "a read of one key waits for the marks that are older than its read index"
	readUsesEarliestMark    rule = "it uses the time of the earliest mark that it passes"
	runUsesTimeOfPrepare    rule = "a run executes at the time of its prepare"
	runRemovesExpiredKeys   rule = "a run removes the expired keys that it reads"
	expirySkipsMarks        rule = "nothing else removes a marked key"
	decisionFollowsPrepares rule = "the moment of a decision is not before those of its prepares"
	restoreUsesOrder        rule = "a restore resolves the marks at its cut in the home's order"
	viewSkipsLateRuns       rule = "a view gets the writes of only those marks that were decided by its cut"
)

func (m model) Check(s state) (violated guarantee, isResult bool) {
	if s.violated != "" || !s.hasBegun {
		return s.violated, false
	}
	if v := s.keys[x].value; s.wasSeenExpired && !v.hasTTL && v.hasFirstToken() {
		return expiry, true
	}
	canGoOn := false
	m.protocolSteps(&s, func(isEnabled bool, _ string, _ func(*state)) { canGoOn = canGoOn || isEnabled })
	if canGoOn {
		return "", false
	}
	isOpen := func(a actor) bool { return a.phase == running || a.phase == reading }
	if slices.ContainsFunc(s.actors[:len(m.requests)], isOpen) || s.keys[x].isHeld() || s.keys[y].isHeld() {
		return progress, true
	}
	for key, k := range s.keys {
		c := &s.cut[key]
		want := s.idealAtCut[key].at(c.time)
		switch {
		case k.value.at(s.time) != s.ideal[key].at(s.time):
			return results, true
		case !c.isTaken:
		case m.restored(&s, key).at(c.time) != want, !m.expires && !want.isPrefixOf(k.value):
			return restore, true
		case c.patched.at(c.time) != want:
			return view, true
		}
	}
	return "", !m.cuts || (s.cut[x].isTaken && s.cut[y].isTaken)
}

// restored returns the value that a restore gives a key. It uses only what the groups had at the cut.
func (m model) restored(s *state, key int) value {
	var order []int
	for _, n := range s.decisions {
		if n != 0 && m.broken != restoreUsesOrder {
			order = append(order, int(n-1))
		}
	}
	for i := range m.requests {
		if !slices.Contains(order, i) {
			order = append(order, i)
		}
	}
	c := s.cut[key]
	for _, i := range order {
		if a := s.actors[i]; c.intents[i].isHeld && a.phase == decided && !a.isLate {
			c.value = m.run(i, key, c.value.at(c.intents[i].time), false /* isReversed */)
		}
	}
	return c.value
}

func TestTheGuaranteesHold(t *testing.T) {
	// With a cut, a third request takes too long for the quick tests.
	beforeCut := size.Choose(t, 2, 3)
	for _, m := range []model{
		{requests: []request{"Sxy", "Sxy+yx", "SxY"}, stops: true},
		{requests: []request{"Sxy", "Sxy", "Txy", "RX"}, stops: true, moves: true},
		{requests: []request{"Sxy", "Sxy", "Wx", "Wy"}, moves: true},
		{requests: []request{"Sxy", "SXy", "Txy", "RX"}, expires: true},
		{requests: []request{"Sxy", "Sxy+yx", "Wy"}[:beforeCut], stops: true, moves: true, cuts: true},
		{requests: []request{"Sxy", "Txy", "SXy"}[:beforeCut], expires: true, cuts: true},
	} {
		explore.WantViolation(t, m, "")
	}
}

func TestEachRuleIsNeeded(t *testing.T) {
	two := []request{"Sxy", "Sxy"}
	for _, x := range []struct {
		model
		want guarantee
	}{
		{model{broken: resolveWaitsForItsTurn, requests: two}, results},
		{model{broken: askerWaitsForItsTurn, requests: two}, results},
		{model{broken: orderMovesWithHome, requests: two, moves: true}, results},
		{model{broken: bundleHasOneOrder, requests: []request{"Sxy+yx"}}, results},
		{model{broken: markWaitsForLock, requests: []request{"Sxy", "Txy"}}, results},
		{model{broken: writeWaitsForMarks, requests: []request{"Sxy", "Wx"}}, results},
		{model{broken: parallelNeverWaits, requests: []request{"Sxy", "Txy"}}, progress},
		{model{broken: handOffWaits, requests: two, moves: true}, results},
		{model{broken: readWaitsForOlderMarks, requests: []request{"Sxy", "RX"}}, fresh},
		{model{broken: readUsesEarliestMark, requests: []request{"Sxy", "RX"}, expires: true}, expiry},
		{model{broken: runUsesTimeOfPrepare, requests: two, expires: true}, results},
		{model{broken: runRemovesExpiredKeys, requests: []request{"Sxy", "SXy"}, expires: true}, results},
		{model{broken: expirySkipsMarks, requests: two, expires: true}, results},
		{model{broken: decisionFollowsPrepares, requests: two, cuts: true}, restore},
		{model{broken: restoreUsesOrder, requests: two, cuts: true}, restore},
		{model{broken: viewSkipsLateRuns, requests: two, cuts: true}, view},
	} {
		explore.WantViolation(t, x.model, x.want)
	}
}
