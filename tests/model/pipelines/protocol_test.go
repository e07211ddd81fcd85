package pipelines

import (
	"fmt"
	"slices"
	"strings"
)

// model is a scenario, with a rule that it may break.
type model struct {
	requests []request
	// The other events that can happen.
	stops, moves, expires, cuts bool
	broken                      rule
}

// stepper passes a copy of a state to change, if a step is possible.
type stepper func(isEnabled bool, name string, change func(*state))

func (m model) Next(s state, visit func(state, string)) {
	if !s.hasBegun {
		s.hasBegun = true
		s.ideal = [keyCount]value{{tokens: firstToken, hasTTL: m.expires}, {tokens: firstToken}}
		s.idealAtCut, s.keys[x].value, s.keys[y].value = s.ideal, s.ideal[x], s.ideal[y]
		visit(s, "begin")
		return
	}
	step := func(isEnabled bool, name string, change func(*state)) {
		if next := s; isEnabled {
			change(&next)
			visit(next, name)
		}
	}
	m.protocolSteps(&s, step)
	m.otherSteps(&s, step)
}

// protocolSteps are those that happen sooner or later.
func (m model) protocolSteps(s *state, step stepper) {
	for i, r := range m.requests {
		named := func(isEnabled bool, name string, change func(*state)) {
			if isEnabled {
				step(true, fmt.Sprintf("%s %d %s", r, i, name), change)
			}
		}
		switch r.kind() {
		case sharedTxn:
			m.sharedSteps(s, i, named)
		case lockingTxn:
			m.lockingSteps(s, i, named)
		case singleWrite:
			m.whenFree(s, i, r.onlyKey(), s.actors[i].phase == running, named, func(s *state) { m.commitAt(s, i, r.onlyKey(), ended) })
		case singleRead:
			m.readSteps(s, i, r.onlyKey(), named)
		}
	}
}

// otherSteps are those that need not happen.
func (m model) otherSteps(s *state, step stepper) {
	for i, r := range m.requests {
		isUndecided := r.kind() == sharedTxn && s.actors[i].phase <= aborting
		step(m.stops && isUndecided, "a router dies", func(s *state) { s.actors[i].phase = stopped })
	}
	for shard := range shardCount {
		step(m.cuts && !s.isLate(shard), "a clock passes the cut", func(s *state) { s.raise(shard, true) })
		isFree := shard == home || !s.keys[shard].isHeld() || m.broken == handOffWaits
		step(m.moves && shard != x && !s.hasMoved[shard] && isFree, fmt.Sprint("move shard ", shard), func(s *state) { m.move(s, shard) })
	}
	step(m.expires && s.time == 0, "time passes", func(s *state) { s.time = 1 })
	k := &s.keys[x]
	step(k.value.at(s.time) != k.value && (!k.isHeld() || m.broken == expirySkipsMarks), "remove x", func(s *state) {
		s.keys[x].value, s.ideal[x] = k.value.at(s.time), s.ideal[x].at(s.time)
		if !s.isLate(x) {
			s.idealAtCut[x] = s.idealAtCut[x].at(s.time)
		}
	})
}

func (m model) move(s *state, shard int) {
	isLate := s.isLate(shard)
	s.hasMoved[shard] = true
	s.raise(shard, isLate)
	if shard != home {
		s.keys[shard].intents = [actorsMax]intent{}
	} else if m.broken == orderMovesWithHome {
		slices.Sort(s.decisions[:slices.Index(s.decisions[:], 0)])
	}
}

func (m model) sharedSteps(s *state, i int, step stepper) {
	a, isPrepared := s.actors[i], true
	for key := range keyCount {
		isHeld := s.keys[key].intents[i].isHeld
		if m.requests[i].uses(key) && !isHeld && a.phase == running && (isPrepared || !a.isOrdered) {
			isBlocked := s.queued[key] != 0 || (m.isLocked(s, key) && m.broken != markWaitsForLock)
			step(!isBlocked, fmt.Sprint("marks ", key), func(s *state) { s.prepare(i, key) })
			step(isBlocked && !a.isOrdered && m.broken != parallelNeverWaits, "is refused", func(s *state) { s.actors[i].phase = aborting })
		}
		isPrepared = isPrepared && (isHeld || !m.requests[i].uses(key))
		step(isHeld && (a.phase == aborting || a.phase == abandoned), fmt.Sprint("releases ", key), func(s *state) { s.keys[key].intents[i] = intent{} })
		step(isHeld && a.phase == decided, fmt.Sprint("is sent to ", key), func(s *state) { m.sendDecisions(s, i, key) })
		step(isHeld && a.phase == decided && m.broken == askerWaitsForItsTurn, "is asked for", func(s *state) { m.resolve(s, i, key) })
	}
	hasMarks := s.keys[x].intents[i].isHeld || s.keys[y].intents[i].isHeld
	step(a.phase == aborting && !hasMarks, "starts again", func(s *state) { s.actors[i].phase, s.actors[i].isOrdered = running, true })
	step(a.phase == stopped, "is aborted by the home", func(s *state) { s.actors[i].phase = abandoned })
	step(a.phase == running && isPrepared, "is decided", func(s *state) {
		s.decisions[slices.Index(s.decisions[:], 0)] = uint8(i + 1)
		m.decide(s, i, home, [keyCount]uint8{s.keys[x].intents[i].time})
	})
}

func (s *state) prepare(i, key int) {
	s.actors[i].isLate = s.raise(key, s.actors[i].isLate)
	s.keys[key].intents[i] = intent{isHeld: true, time: s.time}
}

func (m model) isLocked(s *state, key int) bool {
	for i, r := range m.requests {
		if r.kind() == lockingTxn && s.keys[key].intents[i].isHeld {
			return true
		}
	}
	return false
}

// decide lets a request take effect in the ideal store, at the given time of each key.
func (m model) decide(s *state, i, shard int, times [keyCount]uint8) {
	a := &s.actors[i]
	a.phase, a.isLate = decided, s.raise(shard, a.isLate && m.broken != decisionFollowsPrepares)
	for key := range keyCount {
		if !m.requests[i].uses(key) {
			continue
		}
		a.expected[key] = s.ideal[key].at(times[key])
		s.ideal[key] = m.run(i, key, a.expected[key], false /* isReversed */)
		if !a.isLate {
			s.idealAtCut[key] = m.run(i, key, s.idealAtCut[key].at(times[key]), false /* isReversed */)
		}
	}
}

// run returns a value after the commands of a request.
func (m model) run(i, key int, v value, isReversed bool) value {
	runs, order := strings.Split(string(m.requests[i][1:]), "+"), slices.All[[]string]
	if isReversed {
		order = slices.Backward
	}
	for n, run := range order(runs) {
		if strings.Contains(run, "xy"[key:key+1]) {
			v = value{tokens: v.tokens<<4 | uint32(firstToken+1+2*i+n), writes: v.writes + 1}
		}
	}
	return v
}

// sendDecisions delivers a decision. The group takes it only after all earlier ones.
func (m model) sendDecisions(s *state, last, key int) {
	for _, n := range s.decisions[:slices.Index(s.decisions[:], uint8(last+1))+1] {
		if i := int(n - 1); s.keys[key].intents[i].isHeld && (i == last || m.broken != resolveWaitsForItsTurn) {
			m.resolve(s, i, key)
		}
	}
}

func (m model) resolve(s *state, i, key int) {
	s.raise(key, s.actors[i].isLate)
	time := s.keys[key].intents[i].time
	if m.broken == runUsesTimeOfPrepare {
		time = s.time
	}
	m.execute(s, i, key, time)
	s.keys[key].intents[i] = intent{}
	if c := &s.cut[key]; c.intents[i].isHeld && (!s.actors[i].isLate || m.broken == viewSkipsLateRuns) {
		c.patched = s.keys[key].value
	}
}

func (m model) execute(s *state, i, key int, time uint8) {
	k := &s.keys[key]
	found := k.value.at(time)
	s.fail(found != s.actors[i].expected[key], results)
	s.wasSeenExpired = s.wasSeenExpired || found != k.value
	if after := m.run(i, key, found, m.broken == bundleHasOneOrder && key == y); after != found || m.broken != runRemovesExpiredKeys {
		k.value = after
	}
	s.actors[i].expected[key] = value{}
}

// whenFree takes a step that needs a key to itself. While it waits, it keeps new marks away.
func (m model) whenFree(s *state, i, key int, isDue bool, step stepper, change func(*state)) {
	isFree := !s.keys[key].isHeld() || (m.broken == writeWaitsForMarks && !m.isLocked(s, key))
	isFirst := s.queued[key] == 0 || s.queued[key] == uint8(i+1)
	step(isDue && !isFree && s.queued[key] == 0, fmt.Sprint("waits for ", key), func(s *state) { s.queued[key] = uint8(i + 1) })
	step(isDue && isFree && isFirst, fmt.Sprint("gets ", key), func(s *state) {
		s.queued[key] = 0
		change(s)
	})
}

// commitAt decides a request in the group of a key, which it writes at once.
func (m model) commitAt(s *state, i, key int, next phase) {
	times := [keyCount]uint8{s.time}
	if in := s.keys[x].intents[i]; in.isHeld {
		times[x] = in.time
	}
	m.decide(s, i, key, times)
	m.execute(s, i, key, times[key])
	s.actors[i].phase = next
}

func (m model) lockingSteps(s *state, i int, step stepper) {
	phase, hasLock := s.actors[i].phase, s.keys[x].intents[i].isHeld
	m.whenFree(s, i, x, phase == running && !hasLock, step, func(s *state) { s.prepare(i, x) })
	m.whenFree(s, i, y, phase == running && hasLock, step, func(s *state) { m.commitAt(s, i, y, decided) })
	step(phase == decided && hasLock, "is resolved", func(s *state) { m.resolve(s, i, x) })
}

func (m model) readSteps(s *state, i, key int, step stepper) {
	step(s.actors[i].phase == running, "gets its read index", func(s *state) {
		s.actors[i].phase, s.actors[i].expected[key] = reading, s.ideal[key]
		for n := range s.keys[key].intents {
			in := &s.keys[key].intents[n]
			in.delaysRead = in.isHeld && m.broken != readWaitsForOlderMarks
		}
	})
	isDelayed := slices.ContainsFunc(s.keys[key].intents[:], func(in intent) bool { return in.delaysRead })
	step(s.actors[i].phase == reading && !isDelayed, "reads", func(s *state) {
		k, time := &s.keys[key], s.time
		for _, in := range k.intents {
			if in.isHeld && m.broken != readUsesEarliestMark {
				time = min(time, in.time)
			}
		}
		s.fail(k.value.writes < s.actors[i].expected[key].writes, fresh)
		s.wasSeenExpired = s.wasSeenExpired || k.value.at(time) != k.value
		s.actors[i] = actor{phase: ended}
	})
}
