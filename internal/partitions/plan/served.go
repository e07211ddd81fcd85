package plan

import (
	"math"
	"slices"
)

// This file moves an application's partitions (see client/partition) between live worker processes: for balance, for drains,
// and for pins, with which an operator ties a partition to a worker. Each move makes calls wait, so a worker gets partitions
// in rounds: at most as many as it can load at once (its window), and more when it has opened those. A newcomer, which has
// not tried a load yet, first gets a single one as a trial. The brake pauses moves if moved partitions become sick, that is,
// seem to fail anywhere.

// movedMax is how many moved partitions in a row may open nowhere, until moves are braked.
const movedMax = 3

// takes reports whether a worker may get partitions now: it wants them, and is in no backoff after a failure.
func (p *planner) takes(w *worker) bool {
	return w.stays() && !w.isResting && (!w.isNewcomer() || p.isOver(p.history.Newcomers))
}

// pinnedAt returns the worker to which a partition is pinned, or nil if there is none or it cannot take the partition.
func (p *planner) pinnedAt(id int) *worker {
	pin, isPinned := p.wishes.Pins[id]
	w := p.byName[pin.Worker]
	if !isPinned || w == nil || !p.takes(w) || (p.partitions[id].destination() != w && w.room() <= 0) {
		return nil
	}
	return w
}

// round is the moves of one step.
type round struct {
	*planner
	// windows has how many more partitions each worker gets.
	windows map[*worker]int
	// movesLeft is how many more partitions the brake lets move.
	movesLeft int
	// trialsLeft is how many more newcomers may get their first partition.
	trialsLeft int
}

func (p *planner) moveServed() {
	r := &round{planner: p, windows: make(map[*worker]int), movesLeft: p.movesAllowed(), trialsLeft: p.trialsAllowed()}
	for _, w := range p.workers {
		switch {
		case !p.takes(w) || w.isBusy:
		case w.hasRest || p.now >= w.report.WindowUntil:
			r.windows[w] = 1
		default:
			r.windows[w] = max(1, w.report.Window)
		}
	}
	r.tryParked()
	r.followPins()
	r.balance()
}

// IsBraked reports whether the last moved partitions open nowhere. Something that all loads need is then probably down, and
// each further move would stop a partition that is served. isSettled reports whether a partition is open, and has no order.
func (h History) IsBraked(isSettled func(id int) bool) bool {
	sick := 0
	for _, id := range h.Moved {
		if h.Troubles[id].IsSick() {
			sick++
		}
	}
	// The last one may still be on its way.
	return len(h.Moved) >= movedMax && sick >= movedMax-1 && !slices.ContainsFunc(h.Moved, isSettled)
}

func (p *planner) movesAllowed() int {
	isSettled := func(id int) bool {
		return id < 0 || id >= len(p.partitions) || (p.partitions[id].phase == open && !p.partitions[id].isOrdered)
	}
	switch {
	case !p.history.IsBraked(isSettled):
		return math.MaxInt
	case p.isOver(p.history.Brake):
		return 1
	}
	return 0
}

// trialsAllowed lets newcomers try in turn, because a crash shows only after a TTL, and a release may crash many times until
// then. Each worker that has just passed its trial makes room for one more, unless a newcomer has failed lately.
func (p *planner) trialsAllowed() int {
	allowed := 1
	for _, w := range p.workers {
		hasJustPassed := w.report.Loads > 0 && p.now < w.report.WindowUntil && (w.Health == Starting || w.report.Loads == 1)
		switch {
		case w.isNewcomer() && w.isBusy:
			allowed--
		case hasJustPassed && p.history.Newcomers.Count == 0:
			allowed++
		}
	}
	return allowed
}

// hasWindow reports whether a worker can get another partition in this round.
func (r *round) hasWindow(w *worker) bool { return r.windows[w] > 0 && w.room() > 0 }

// move orders a partition to a worker. If the partition is open, the brake or the trial of another newcomer may prevent that.
func (r *round) move(id int, to *worker) (hasMoved bool) {
	if r.partitions[id].phase == open {
		if r.movesLeft <= 0 || (to.isNewcomer() && r.trialsLeft <= 0) {
			return false
		}
		r.history.Moved, r.history.Brake = withLatest(r.history.Moved, id, movedMax), r.waitFor(restMax)
		r.movesLeft--
	}
	if to.isNewcomer() {
		r.trialsLeft--
	}
	r.order(id, to)
	r.windows[to]--
	return true
}

// tryParked retries the partitions that are parked because loading them has killed workers. It picks the worker that an
// operator has named, or an empty newcomer, whose death would stop nothing else.
func (r *round) tryParked() {
	for _, id := range r.troubled() {
		t, pt := r.history.Troubles[id], r.partitions[id]
		if !t.IsParked || pt.owner == nil || pt.isOrdered || pt.owner.Leaving || t.TriedBy == pt.owner.report.Process {
			continue
		}
		i := slices.IndexFunc(r.workers, func(w *worker) bool {
			if t.IsForced && w == r.pinnedAt(id) {
				return r.windows[w] > 0
			}
			return w.isNewcomer() && w.load == 0 && r.hasWindow(w) && r.isOver(t.Next)
		})
		if i < 0 {
			continue
		}
		w := r.workers[i]
		t.TriedBy, t.IsForced = w.report.Process, false
		r.history.Troubles[id] = t
		r.windows[w], w.isBusy = 0, true
		if w != pt.owner {
			r.order(id, w)
		}
	}
}

// isMovable reports whether a round may take a partition from its owner. Those in the history have their own rules.
func (p *planner) isMovable(id int) bool {
	pt := p.partitions[id]
	_, hasTrouble := p.history.Troubles[id]
	return pt.owner != nil && !pt.owner.Leaving && !pt.isOrdered && !hasTrouble
}

func (r *round) followPins() {
	for id, pt := range r.partitions {
		if w := r.pinnedAt(id); w != nil && w != pt.owner && r.isMovable(id) && r.hasWindow(w) {
			r.move(id, w)
		}
	}
}

// balance moves partitions from workers that have more than their share to those that have less.
func (r *round) balance() {
	shares := r.shares(r.takes)
	offers := make(map[*worker][]int)
	for _, w := range r.workers {
		if w.load > shares[w] {
			offers[w] = r.offersOf(w)
		}
	}
	for _, to := range r.workers {
		// Moving a partition that is not open yet stops no calls. So it needs no window, unless the receiver is more likely to
		// fail than the giver.
		hasUnopened := func(from *worker) bool {
			isTrusted := to.report.Loads > 0 || (from.report.Loads == 0 && r.history.Newcomers.Count == 0)
			return isTrusted && !to.hasRest && r.partitions[offers[from][0]].phase == pending
		}
		for to.load < shares[to] && to.room() > 0 {
			from := r.bestGiver(shares, offers, hasUnopened)
			if from == nil && r.hasWindow(to) {
				from = r.bestGiver(shares, offers, func(*worker) bool { return true })
			}
			if from == nil || !r.move(offers[from][0], to) {
				break
			}
			offers[from] = offers[from][1:]
		}
	}
}

// offersOf returns the partitions that a worker can give away, the best first. Those are the ones that it would load last.
// The open ones follow from the oldest on, so that the trials of a broken worker do not always stop the same partition.
func (p *planner) offersOf(w *worker) []int {
	var unopened, opened []int
	for _, id := range w.Partitions {
		switch {
		case !p.isMovable(id) || p.pinnedAt(id) != nil:
		case p.partitions[id].phase == open:
			opened = append(opened, id)
		default:
			unopened = append(unopened, id)
		}
	}
	slices.Reverse(unopened)
	return append(unopened, opened...)
}

// bestGiver returns a worker that is being drained, or else the one with the most partitions for its weight. It must have an
// offer, and be eligible.
func (p *planner) bestGiver(shares map[*worker]int, offers map[*worker][]int, isEligible func(*worker) bool) (best *worker) {
	for _, w := range p.workers {
		if w.load <= shares[w] || len(offers[w]) == 0 || !isEligible(w) {
			continue
		}
		if best == nil || (!best.isDraining && (w.isDraining || compareCosts(w, w.load, best, best.load) > 0)) {
			best = w
		}
	}
	return best
}
