package plan

import (
	"maps"
	"slices"
)

// This file records failures to open (load) a partition, and decides whether the worker or the partition is at fault. A
// worker that fails rests: for a while it gets only what no other can take. A partition whose load has killed two serving
// workers is parked: it is opened only for a trial. Newcomers, which have not tried a load yet, share one backoff.

const (
	// troublesMax keeps the history at about 200 KB. Further partitions that fail stay where they are until it has room.
	troublesMax = 1024
	// failedOnMax limits Trouble.FailedOn.
	failedOnMax = 8
	// victimsMax is how many serving workers a partition may kill until it is parked.
	victimsMax = 2
)

// afterDepartures returns the table after the deaths and leaves that the workers have reported, and records the deaths. It
// also removes an earlier process of self that has died while loading, so that self does not inherit its partitions.
func (p *planner) afterDepartures(s State, self Self) Table {
	t := s.Table
	if !t.IsPlanned {
		return t
	}
	isDead := map[uint64]bool{self.Report.DeadLease: true}
	for _, r := range s.Reports {
		isDead[r.DeadLease] = true
	}
	t.Workers = slices.Clone(t.Workers)
	for _, e := range s.Table.Workers {
		r, _ := s.ReportOf(e)
		isReplaced := e.Name == self.Name && e.Lease != self.Report.Lease && r.Process != self.Report.Process
		if e.Name != self.Name {
			t.followLeave(r)
		}
		if _, isListed := t.Find(e.Lease); !isListed || (!isDead[e.Lease] && !isReplaced) {
			continue
		}
		loading := slices.DeleteFunc(slices.Clone(r.Loading), func(id int) bool { return !slices.Contains(e.Partitions, id) })
		p.noteDeath(r, loading)
		if isDead[e.Lease] || len(loading) > 0 {
			t.removeDead(e.Lease)
		}
	}
	return t
}

// noteDeath records that a worker has died while it was loading some partitions.
func (p *planner) noteDeath(r Report, loading []int) {
	for _, id := range loading {
		t, hasRoom := p.trouble(id)
		if t.IsParked {
			p.history.Troubles[id] = p.afterParkedTrial(t)
			continue
		}
		p.delayNewcomers()
		t.Deaths++
		t.Next = p.waitFor(restMax)
		if len(r.Open) > 0 {
			t.Victims = withLatest(t.Victims, r.Process, victimsMax)
			if len(t.Victims) == victimsMax && len(loading) == 1 {
				t.IsParked, t.Next = true, p.next(Wait{}, trialPauseMax)
			}
		}
		if hasRoom {
			p.history.Troubles[id] = t
		}
	}
}

// trouble returns a partition's record, and whether the history has room for it. It always has for one that was just
// moved, which must be able to return.
func (p *planner) trouble(id int) (t Trouble, hasRoom bool) {
	t, exists := p.history.Troubles[id]
	return t, exists || len(p.history.Troubles) < troublesMax || slices.Contains(p.history.Moved, id)
}

func (p *planner) afterParkedTrial(t Trouble) Trouble {
	t.TriedBy, t.Next = 0, p.next(t.Next, trialPauseMax)
	return t
}

// delayNewcomers begins the next wait for all newcomers. Failures during a wait do not prolong it.
func (p *planner) delayNewcomers() {
	if p.isOver(p.history.Newcomers) {
		p.history.Newcomers = p.next(p.history.Newcomers, restMax)
	}
}

// forgive withdraws the blame for the death of a process that has returned. It was only paused or cut off.
func (p *planner) forgive(process ProcessID) {
	for id, t := range p.history.Troubles {
		if slices.Contains(t.Victims, process) {
			t.Victims, t.IsParked, t.TriedBy, t.IsForced = withoutElement(t.Victims, process), false, 0, false
			p.history.Troubles[id] = t
		}
	}
}

// noteOutcomes records which partitions have been opened or have failed, and drops what no longer matters.
func (p *planner) noteOutcomes() {
	maps.DeleteFunc(p.history.Troubles, func(id int, _ Trouble) bool {
		return id < 0 || id >= len(p.partitions) || p.partitions[id].phase == open
	})
	rests := make(map[ProcessID]Rest)
	for _, w := range p.workers {
		rest, hasRest := p.history.Rests[w.report.Process]
		if hasRest && !p.isOver(rest.Wait) {
			rest.Loads = w.report.Loads
		}
		if hasRest && w.report.Loads == rest.Loads && !p.isForgotten(rest.Wait) {
			rests[w.report.Process] = rest
		}
	}
	p.history.Rests = rests
	if p.history.Newcomers.Count > 0 && p.isForgotten(p.history.Newcomers) {
		p.history.Newcomers = Wait{}
	}
	for id, pt := range p.partitions {
		if pt.phase == failed {
			p.noteFailure(id, pt.owner)
		}
	}
}

// noteFailure records that a worker cannot open a partition, unless that is known. Only the first such worker rests.
func (p *planner) noteFailure(id int, w *worker) {
	process := w.report.Process
	t, hasRoom := p.trouble(id)
	switch {
	case t.IsParked && t.TriedBy == process:
		p.history.Troubles[id] = p.afterParkedTrial(t)
		return
	case !hasRoom:
		if len(w.report.Open) == 0 {
			p.beginRest(w)
		}
		return
	case t.IsParked, slices.Contains(t.FailedOn, process):
		return
	case len(t.FailedOn) == 0:
		p.beginRest(w)
		t.Next = Wait{}
	default:
		t.Next = p.next(t.Next, trialPauseMax)
	}
	// The worker has survived the load, so the partition is no suspect any more.
	p.history.Troubles[id] = Trouble{FailedOn: withLatest(t.FailedOn, process, failedOnMax), Next: t.Next}
}

func (p *planner) beginRest(w *worker) {
	rest, hasRest := p.history.Rests[w.report.Process]
	if !hasRest && w.report.Loads == 0 {
		p.delayNewcomers()
	}
	if p.isOver(rest.Wait) {
		p.history.Rests[w.report.Process] = Rest{Wait: p.next(rest.Wait, restMax), Loads: w.report.Loads}
	}
}

// noteNewPins ends the waits that would delay a new pin. So an operator can ask for a trial at once.
func (p *planner) noteNewPins() {
	seen := p.history.LastPin
	for id, pin := range p.wishes.Pins {
		p.history.LastPin = max(p.history.LastPin, pin.Number)
		w := p.byName[pin.Worker]
		if pin.Number <= seen || w == nil {
			continue
		}
		p.history.Newcomers, p.history.Brake = p.end(p.history.Newcomers), Wait{}
		if rest, hasRest := p.history.Rests[w.report.Process]; hasRest {
			p.history.Rests[w.report.Process] = Rest{Wait: p.end(rest.Wait), Loads: rest.Loads}
		}
		if t, exists := p.history.Troubles[id]; exists && p.partitions[id].owner != w {
			t.FailedOn, t.Next, t.IsForced = withoutElement(t.FailedOn, w.report.Process), p.end(t.Next), t.IsParked
			p.history.Troubles[id] = t
		} else if t.IsParked {
			t.IsForced = true
			p.history.Troubles[id] = t
		}
	}
}

// troubled returns the partitions in the history, in ascending order.
func (p *planner) troubled() []int { return slices.Sorted(maps.Keys(p.history.Troubles)) }

// listParked tells the owners which partitions they must not open.
func (p *planner) listParked() {
	for _, w := range p.workers {
		w.Parked = nil
	}
	for _, id := range p.troubled() {
		if t, w := p.history.Troubles[id], p.partitions[id].owner; t.IsParked && w != nil && t.TriedBy != w.report.Process {
			w.Parked = append(w.Parked, id)
		}
	}
}
