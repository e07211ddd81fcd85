package plan

import "slices"

// lostMax limits Head.Lost. A caller misses a lease only if it skips that many changes of the table.
const lostMax = 32

// Self describes the worker process that runs Step, which updates the table of who owns which partitions of an application
// (see client/partition). Each worker has an entry there, and holds a lease while it lives. An order in an entry tells the
// worker to give a partition away.
type Self struct {
	Name, Address string
	Report        Report
	// Partitions is the number of partitions for a new set.
	Partitions int
	TTL        Millis
}

// NeedsStep reports whether a worker should not wait for the planner: to join, to leave, or to remove a dead worker.
func NeedsStep(t Table, self Self) bool { return !t.withMember(self).Equal(t) }

// withMember returns the table without the dead worker, and with the entry of self added, updated or removed. Its slice
// Workers is a new one.
func (t Table) withMember(self Self) Table {
	// A table without a head is what remains after keys were deleted, so it begins anew.
	if t.Partitions == 0 {
		t = Table{Head: Head{Partitions: self.Partitions}}
	}
	t.Workers = slices.Clone(t.Workers)
	t.removeDead(self.Report.DeadLease)
	i := slices.IndexFunc(t.Workers, func(e Entry) bool { return e.Name == self.Name })
	if i < 0 {
		i = len(t.Workers)
		t.Workers = append(t.Workers, Entry{Name: self.Name, Address: self.Address, Lease: self.Report.Lease, Rank: t.nextRank()})
	}
	e := &t.Workers[i]
	if e.Lease != self.Report.Lease {
		// The partitions stay with the name. None is open, so the orders need not stay.
		t.Lost = withLatest(t.Lost, e.Lease, lostMax)
		*e = Entry{Name: self.Name, Address: self.Address, Lease: self.Report.Lease, Rank: e.Rank, Partitions: e.Partitions}
	}
	t.followLeave(self.Report)
	return t
}

// removeDead removes the entry with a lease, if there is one.
func (t *Table) removeDead(lease uint64) {
	if i := t.index(lease); i >= 0 {
		t.Lost = withLatest(t.Lost, lease, lostMax)
		t.Workers = slices.Delete(t.Workers, i, i+1)
	}
}

// followLeave takes from a leaving worker what it has closed, and removes its entry in the end.
func (t *Table) followLeave(r Report) {
	i := t.index(r.Lease)
	if i < 0 || !r.IsLeaving {
		return
	}
	e := &t.Workers[i]
	e.Leaving, e.Aside = true, false
	if e.release(without(e.Partitions, r.Working)); len(e.Partitions) == 0 {
		t.Workers = slices.Delete(t.Workers, i, i+1)
	}
}

func (t Table) nextRank() uint64 {
	if len(t.Workers) == 0 {
		return 1
	}
	return t.Workers[len(t.Workers)-1].Rank + 1
}

// release removes partitions and their orders from an entry.
func (e *Entry) release(ids []int) {
	if len(ids) == 0 {
		return
	}
	e.Partitions, e.Parked = without(e.Partitions, ids), without(e.Parked, ids)
	e.Orders = slices.DeleteFunc(slices.Clone(e.Orders), func(o Order) bool { return slices.Contains(ids, o.Partition) })
}
