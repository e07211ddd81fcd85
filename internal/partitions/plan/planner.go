package plan

import (
	"cmp"
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// planner holds the working state of one Step, which assigns the partitions of an application (see client/partition) to its
// worker processes. An order tells a worker to give a partition away. A sick partition is one that seems to fail anywhere.
type planner struct {
	clock
	wishes  Wishes
	history History
	// number is that of the step's orders.
	number uint64

	// workers is in the order of the table.
	workers    []*worker
	byName     map[string]*worker
	partitions []partition
	// weights is the sum of the weights of the workers that stay.
	weights int64
}

// phase is what a partition's owner has reported about it.
type phase int

const (
	// pending means that the partition is being loaded, or is about to be.
	pending phase = iota
	open
	failed
)

type partition struct {
	// owner is nil if the partition is ownerless.
	owner *worker
	phase phase
	// isOrdered is true if the owner must give the partition away. receiver is then who gets it, or nil if that worker
	// is gone.
	isOrdered bool
	receiver  *worker
}

// destination returns the worker that has the partition when its order is carried out, or nil.
func (pt partition) destination() *worker {
	if pt.isOrdered {
		return pt.receiver
	}
	return pt.owner
}

type worker struct {
	// Entry is in the table that the step returns.
	*Entry
	report Report
	// affinity is a hash of the set's name and the worker's. It decides ties, and so spreads small sets.
	affinity   uint64
	isDraining bool
	// isResting is true during the backoff after a failure. hasRest stays true until the worker passes a trial load.
	hasRest, isResting bool

	// held counts the partitions that the worker owns or is about to get.
	held int
	// load counts the partitions that it has when all orders are carried out, except for sick ones.
	load int
	// open counts the partitions that it serves.
	open int
	// isBusy is true if it loads a partition or waits for one, unless that has failed on two workers.
	isBusy bool
}

// stays reports whether the worker wants partitions.
func (w *worker) stays() bool { return !w.Leaving && !w.isDraining }

// isNewcomer reports whether nothing is known about the worker's ability to load.
func (w *worker) isNewcomer() bool { return w.report.Loads == 0 && !w.hasRest }

// room returns how many more partitions the worker may own.
func (w *worker) room() int { return cmp.Or(w.report.MaxPartitions, math.MaxInt32) - w.held }

// compareCosts compares m partitions at worker a with n at worker b, each divided by the worker's weight.
func compareCosts(a *worker, m int, b *worker, n int) int {
	return cmp.Compare(int64(m)*int64(b.report.Weight), int64(n)*int64(a.report.Weight))
}

// load sets the workers and the partitions from the state.
func (p *planner) load(s State, t Table) {
	p.byName, p.partitions = make(map[string]*worker, len(t.Workers)), make([]partition, t.Partitions)
	for i := range t.Workers {
		e := &t.Workers[i]
		// The step appends to these slices, which the old table shares.
		e.Partitions, e.Orders = slices.Clip(e.Partitions), slices.Clip(e.Orders)
		w := &worker{Entry: e, report: s.Reports[e.Name], affinity: xxhash.Sum64String(s.Set + "/" + e.Name)}
		w.report.Weight = min(max(w.report.Weight, 1), WeightMax)
		w.isDraining = w.report.Draining || slices.Contains(s.Wishes.Drained, e.Name)
		p.workers, p.byName[e.Name] = append(p.workers, w), w
		for _, id := range e.Partitions {
			p.partitions[id].owner = w
		}
	}
	for _, w := range p.workers {
		if !w.Leaving {
			p.setPhase(w, w.report.Open, open)
		}
		p.setPhase(w, w.report.Failed, failed)
		for _, o := range w.Orders {
			if p.owns(w, o.Partition) {
				p.partitions[o.Partition].isOrdered, p.partitions[o.Partition].receiver = true, p.byName[o.To]
			}
		}
	}
}

func (p *planner) setPhase(w *worker, ids []int, phase phase) {
	for _, id := range ids {
		if p.owns(w, id) {
			p.partitions[id].phase = phase
		}
	}
}

// owns accepts any number, because reports and orders are not checked when they are read.
func (p *planner) owns(w *worker, id int) bool {
	return id >= 0 && id < len(p.partitions) && p.partitions[id].owner == w
}

// count sets the workers' counters. It must run when the history is up to date. The methods assign and order maintain them.
func (p *planner) count() {
	for _, w := range p.workers {
		rest, hasRest := p.history.Rests[w.report.Process]
		w.hasRest, w.isResting = hasRest, hasRest && !p.isOver(rest.Wait)
		w.held = len(w.Partitions)
		if w.stays() {
			p.weights += int64(w.report.Weight)
		}
	}
	for id, pt := range p.partitions {
		if pt.phase == open {
			pt.owner.open++
		}
		if pt.receiver != nil {
			pt.receiver.held++
		}
		if w := pt.destination(); w != nil {
			p.addLoad(w, id, pt.isOrdered || pt.phase == pending)
		}
	}
}

func (p *planner) addLoad(w *worker, id int, isPending bool) {
	t := p.history.Troubles[id]
	if !t.IsSick() {
		w.load++
	}
	if isPending && (!t.IsSick() || t.TriedBy == w.report.Process) {
		w.isBusy = true
	}
}

// assign gives an ownerless partition to a worker.
func (p *planner) assign(id int, w *worker) {
	w.Partitions = append(w.Partitions, id)
	p.partitions[id] = partition{owner: w}
	w.held++
	p.addLoad(w, id, true /* isPending */)
}

// order tells the owner of a partition to give it to another worker.
func (p *planner) order(id int, to *worker) {
	pt := &p.partitions[id]
	pt.isOrdered, pt.receiver = true, to
	pt.owner.Orders = append(pt.owner.Orders, Order{Number: p.number, Partition: id, To: to.Name})
	if !p.history.Troubles[id].IsSick() {
		pt.owner.load--
	}
	to.held++
	p.addLoad(to, id, true /* isPending */)
}
