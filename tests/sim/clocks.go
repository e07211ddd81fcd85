package sim

import (
	"math/rand/v2"
	"slices"
	"time"
)

// clockProfile describes the clock errors of a run, apart from jumps of a single node's
// clock.
type clockProfile struct {
	// jumpAhead is how far the clocks of all nodes jump ahead together for a few seconds, or 0 if they never do.
	// Package node ignores short jumps, so the simulation models only jumps that a node would accept.
	jumpAhead time.Duration
	// clients holds the offset of each client's clock.
	clients []time.Duration
}

func drawClocks(seed uint64, sessionsMax int) (p clockProfile) {
	rng := rand.New(rand.NewPCG(seed, 0x636c6f636b))
	pick := func(list ...time.Duration) time.Duration { return list[rng.IntN(len(list))] }
	const day = 24 * time.Hour
	for range maxClients {
		p.clients = append(p.clients, pick(0, 0, 0, 30*time.Second, -30*time.Minute, 3*time.Hour, -3*time.Hour, 40*day, -40*day))
	}
	p.jumpAhead = pick(0, 0, 30*time.Minute, 5*time.Hour, 30*day)
	// A group at its session limit evicts only sessions above a minimum age. A session that starts in the future would
	// take too long to reach that age.
	if sessionsMax > 0 {
		p.jumpAhead = 0
		for i := range p.clients {
			p.clients[i] = min(p.clients[i], 0)
		}
	}
	return p
}

// jumpClocksAhead moves the clocks of all nodes ahead, and moves them back after a while.
func (w *world) jumpClocksAhead() {
	hasHadItsJump := w.profile.quiet && w.counts.Jumps > 0
	if w.phase != phaseFaulty || w.clocksAhead != 0 || hasHadItsJump {
		// A quiet run has only one jump, which leaves time to observe the recovery.
		return
	}
	w.clocksAhead = w.clocks.jumpAhead
	w.counts.Jumps++
	w.note("ahead", 0, uint64(w.clocksAhead), 0, w.clocksAhead.String)
	w.clockLog.faults = append(w.clockLog.faults, clockFault{w.now, never})
	w.after(w.between(100*time.Millisecond, 3*time.Second), w.resetClocks)
}

// resetClocks undoes jumpClocksAhead.
func (w *world) resetClocks() {
	if w.clocksAhead != 0 {
		w.note("not ahead", 0, 0, 0, nil)
		w.clocksAhead = 0
		w.endClockFaults()
	}
}

// clockFault is an interval during which a node's clock was wrong or all clocks jumped.
type clockFault struct{ from, to time.Duration }

// endClockFaults is called when all clocks are correct again. The faults end after clockSpreadDelay, when all nodes
// have learned of the correction.
func (w *world) endClockFaults() {
	for i := range w.clockLog.faults {
		w.clockLog.faults[i].to = min(w.clockLog.faults[i].to, w.now+clockSpreadDelay)
	}
}

// clockLog records what has happened to the clocks, so that checks can allow for it.
type clockLog struct {
	faults []clockFault
	// leaps lists the times at which the true time has jumped.
	leaps []time.Duration
}

// clocksCorrect reports whether all clocks were correct during an interval.
func (l *clockLog) clocksCorrect(from, to time.Duration) bool {
	return !slices.ContainsFunc(l.faults, func(f clockFault) bool { return f.from < to && from < f.to })
}

// leapBy is the size of a leap, a jump of the true time that all clocks follow. It exceeds the age at which sessions
// expire.
const leapBy = 61 * time.Minute

// leapForward advances the true time by leapBy.
func (w *world) leapForward() {
	w.leap += leapBy
	w.clockLog.leaps = append(w.clockLog.leaps, w.now)
	w.clockLog.faults = append(w.clockLog.faults, clockFault{w.now, w.now + clockSpreadDelay})
	w.counts.Jumps++
}

// elapsed returns the true time between two simulation times, including leaps.
func (l *clockLog) elapsed(from, to time.Duration) time.Duration {
	d := to - from
	for _, at := range l.leaps {
		if from < at && at < to {
			d += leapBy
		}
	}
	return d
}
