package plan

import "slices"

// This file has the rules of release 0.6.0. Its workers compute their shares themselves, so all workers of a mixed set
// must get the same results.

// StepMixed returns the table that a worker of a mixed set should write. It needs no report but the worker's own.
func StepMixed(t Table, wishes Wishes, self Self) Table {
	t = t.withMember(self)
	t.IsPlanned = false
	i := t.index(self.Report.Lease)
	if i < 0 || self.Report.IsLeaving {
		return t.filled()
	}
	e := &t.Workers[i]
	isDraining := self.Report.Draining || slices.Contains(wishes.Drained, self.Name)
	anotherStays := slices.ContainsFunc(t.Workers, func(other Entry) bool { return !other.Leaving && other.Name != self.Name })
	e.Aside = (isDraining || self.IsResting) && anotherStays
	e.Leaving, e.Blocked = e.Aside, isDraining && !anotherStays
	switch open := len(self.Report.Open); {
	case open == 0 && self.IsResting:
		e.Health = Failing
	case open >= t.equalShares()[i] && (open > 0 || e.Health != Failing):
		e.Health = Ready
	}
	return t.filled()
}

// equalShares returns how many partitions each worker should have. The oldest workers get the remainder.
func (t Table) equalShares() []int {
	var staying []int
	for i, e := range t.Workers {
		if !e.Leaving {
			staying = append(staying, i)
		}
	}
	shares := make([]int, len(t.Workers))
	for position, i := range staying {
		shares[i] = t.Partitions / len(staying)
		if position < t.Partitions%len(staying) {
			shares[i]++
		}
	}
	return shares
}

// filled gives all ownerless partitions to workers that have less than their share. It changes the slice Workers.
func (t Table) filled() Table {
	var free []int
	for id, owner := range t.Owners() {
		if owner < 0 {
			free = append(free, id)
		}
	}
	for i, share := range t.equalShares() {
		if n := min(share-len(t.Workers[i].Partitions), len(free)); n > 0 {
			t.Workers[i].Partitions = slices.Concat(t.Workers[i].Partitions, free[:n])
			free = free[n:]
		}
	}
	return t
}
