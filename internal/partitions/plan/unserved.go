package plan

import (
	"cmp"
	"slices"
)

// This file finds workers for the partitions that nobody serves, because they have no owner or it cannot open them. Moving
// them interrupts no call, so it is not paced. A suspect is a partition that a worker was loading when it died. A sick one
// has failed on two workers, or is parked (left unopened) because it has killed them.

// fitness orders the workers for a partition that nobody serves, from the best to the worst.
type fitness int

const (
	// proven workers have opened a partition.
	proven fitness = iota
	// stillServing workers are being drained, but have partitions open.
	stillServing
	untested
	drained
	resting
)

func (w *worker) fitness() fitness {
	switch {
	case w.isResting:
		return resting
	case w.isDraining && w.open > 0:
		return stillServing
	case w.isDraining:
		return drained
	case w.report.Loads == 0:
		return untested
	}
	return proven
}

// assignOwnerless gives out the ownerless partitions, as far as workers have room. receivers names the workers for which
// some of them were closed.
func (p *planner) assignOwnerless(receivers map[int]string) {
	var others, suspects []int
	for id, pt := range p.partitions {
		t, w := p.history.Troubles[id], p.byName[receivers[id]]
		_, wasOrdered := receivers[id]
		switch {
		case pt.owner != nil:
		case wasOrdered && w != nil && w.stays() && !w.isResting && w.room() > 0:
			p.assign(id, w)
		case t.Deaths > 0 && !t.IsParked && !p.isOver(t.Next):
			suspects = append(suspects, id)
		default:
			others = append(others, id)
		}
	}
	// If there is not enough room, it goes to partitions that can be served.
	slices.SortStableFunc(others, func(a, b int) int {
		return compareBools(p.history.Troubles[a].IsSick(), p.history.Troubles[b].IsSick())
	})
	for _, id := range others {
		if w := p.bestOwner(id, false /* isSuspect */); w != nil {
			p.assign(id, w)
		}
	}
	// The most likely culprit comes last, so that it cannot keep the others from being served.
	slices.SortStableFunc(suspects, func(a, b int) int { return cmp.Compare(p.history.Troubles[a].Deaths, p.history.Troubles[b].Deaths) })
	for _, id := range suspects {
		if w := p.bestOwner(id, true /* isSuspect */); w != nil && !w.isBusy {
			p.assign(id, w)
		}
	}
}

// moveUnserved orders partitions away from workers that cannot open them. A partition moves at once if its owner drains, or
// if it is not sick and the best other worker has not failed on it. A sick one that is not parked waits for its backoff.
func (p *planner) moveUnserved() {
	for _, id := range p.troubled() {
		t, pt := p.history.Troubles[id], p.partitions[id]
		if pt.owner == nil || pt.isOrdered || pt.owner.Leaving || (pt.phase != failed && !t.IsParked) {
			continue
		}
		to := p.bestOwner(id, false /* isSuspect */)
		if to == nil {
			continue
		}
		isUntried := !slices.Contains(t.FailedOn, to.report.Process)
		switch {
		case pt.owner.isDraining && to.stays(),
			!t.IsSick() && isUntried,
			!t.IsParked && isUntried && to.stays() && p.isOver(t.Next):
			p.order(id, to)
		}
	}
}

// bestOwner returns the worker that should get a partition that nobody serves, or nil if no other worker has room.
func (p *planner) bestOwner(id int, isSuspect bool) (best *worker) {
	t, pin := p.history.Troubles[id], p.pinnedAt(id)
	fitness := func(w *worker) fitness {
		if w.fitness() == proven && len(t.FailedOn) == 0 && p.history.Newcomers.Count == 0 && p.isCrowded(w) {
			return untested
		}
		return w.fitness()
	}
	compare := func(a, b *worker) int {
		loadOfA, loadOfB := a.load, b.load
		if t.IsSick() {
			loadOfA, loadOfB = a.held, b.held
		}
		return cmp.Or(
			compareBools(t.IsSick() && a.isDraining, t.IsSick() && b.isDraining),
			compareBools(slices.Contains(t.FailedOn, a.report.Process), slices.Contains(t.FailedOn, b.report.Process)),
			compareBools(a != pin, b != pin),
			cmp.Compare(fitness(a), fitness(b)),
			compareBools(isSuspect && a.isBusy, isSuspect && b.isBusy),
			compareCosts(a, loadOfA+1, b, loadOfB+1),
			cmp.Compare(b.affinity, a.affinity),
		)
	}
	for _, w := range p.workers {
		if !w.Leaving && w.room() > 0 && w != p.partitions[id].owner && (best == nil || compare(w, best) < 0) {
			best = w
		}
	}
	return best
}

// isCrowded reports whether a worker has twice its share. More could exhaust its memory, which is a greater risk than an
// untested worker.
func (p *planner) isCrowded(w *worker) bool {
	return int64(w.load)*p.weights >= 2*int64(len(p.partitions))*int64(w.report.Weight)
}

// compareBools sorts false before true.
func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}
