package partition

import "slices"

// table says which worker owns which partitions. Its methods are pure, and do not change their receiver.
type table struct {
	// partitions is the number of partitions, or 0 if no worker has ever joined.
	partitions int
	// workers is sorted by rank. No partition occurs twice. A partition is missing only if no worker can take it.
	workers []entry
}

// entry is a worker's record in the table.
type entry struct {
	Name    string `json:"-"`
	Address string `json:"address"`
	// Lease is the token of the worker's lock. It distinguishes processes that have had the same name.
	Lease uint64 `json:"lease"`
	// Rank is higher than that of all workers that were in the table when this one joined.
	Rank uint64 `json:"rank"`
	// Leaving is true if the worker takes no more partitions.
	Leaving bool `json:"leaving,omitempty"`
	// Partitions is in the order in which the worker got them.
	Partitions []int `json:"partitions"`
}

// report is what a worker knows that the table may not show yet.
type report struct {
	// self describes the worker. Its Rank and Partitions are ignored.
	self entry
	// partitions is the number of partitions for a new set.
	partitions int
	// stopped lists the partitions of the worker's surplus on which it no longer works.
	stopped []int
	// deadLease is a lease that has ended, or 0.
	deadLease uint64
}

// find returns the index of the worker with a lease, or -1.
func (t table) find(lease uint64) int {
	return slices.IndexFunc(t.workers, func(e entry) bool { return e.Lease == lease })
}

// shares returns how many partitions each worker should have. The oldest workers get the remainder. So a join raises no
// other worker's share, and a departure lowers none, which is why no partition moves without need.
func (t table) shares() []int {
	var staying []int
	for i, e := range t.workers {
		if !e.Leaving {
			staying = append(staying, i)
		}
	}
	shares := make([]int, len(t.workers))
	for position, i := range staying {
		shares[i] = t.partitions / len(staying)
		if position < t.partitions%len(staying) {
			shares[i]++
		}
	}
	return shares
}

// split divides the partitions of the worker with a lease into those that it keeps, and those that it has to give up.
// The surplus is what it got last, so it changes only at its edge while other workers come and go.
func (t table) split(lease uint64) (kept, surplus []int) {
	i := t.find(lease)
	if i < 0 {
		return nil, nil
	}
	owned := t.workers[i].Partitions
	n := min(len(owned), t.shares()[i])
	return owned[:n], owned[n:]
}

// step returns the table that a worker should write. It equals t if there is nothing to do.
func (t table) step(r report) table {
	next := table{partitions: r.partitions}
	// A table without a head is what remains after keys were deleted, so it begins anew.
	if t.partitions > 0 {
		next = table{partitions: t.partitions, workers: slices.Clone(t.workers)}
	}
	next.workers = slices.DeleteFunc(next.workers, func(e entry) bool { return e.Lease == r.deadLease })
	next.workers = withReport(next.workers, r)
	return next.filled()
}

// withReport adds, updates or removes the entry of the worker that reports. It may change the slice workers.
func withReport(workers []entry, r report) []entry {
	self := r.self
	self.Rank, self.Partitions = 1, nil
	// An entry with the same name and another lease is that of an earlier process. Its partitions stay with the name.
	i := slices.IndexFunc(workers, func(e entry) bool { return e.Name == self.Name })
	switch {
	case i >= 0:
		self.Rank = workers[i].Rank
		isStopped := func(id int) bool { return slices.Contains(r.stopped, id) }
		self.Partitions = slices.DeleteFunc(slices.Clone(workers[i].Partitions), isStopped)
		workers = slices.Delete(workers, i, i+1)
	case len(workers) > 0:
		i = len(workers)
		self.Rank = workers[i-1].Rank + 1
	default:
		i = 0
	}
	if self.Leaving && len(self.Partitions) == 0 {
		return workers
	}
	return slices.Insert(workers, i, self)
}

// filled returns the table with all unowned partitions given to workers that have less than their share.
func (t table) filled() table {
	var free []int
	for id, owner := range t.owners() {
		if owner < 0 {
			free = append(free, id)
		}
	}
	workers := slices.Clone(t.workers)
	for i, share := range t.shares() {
		if n := min(share-len(workers[i].Partitions), len(free)); n > 0 {
			workers[i].Partitions = slices.Concat(workers[i].Partitions, free[:n])
			free = free[n:]
		}
	}
	return table{partitions: t.partitions, workers: workers}
}

// owners returns the index of each partition's worker, or -1.
func (t table) owners() []int {
	if t.partitions == 0 {
		return nil
	}
	owners := slices.Repeat([]int{-1}, t.partitions)
	for i, e := range t.workers {
		for _, id := range e.Partitions {
			owners[id] = i
		}
	}
	return owners
}

// successor returns the worker whose lease the worker with the given lease watches, or the zero entry.
func (t table) successor(lease uint64) entry {
	i := t.find(lease)
	if i < 0 || len(t.workers) == 1 {
		return entry{}
	}
	return t.workers[(i+1)%len(t.workers)]
}

func (e entry) equal(other entry) bool {
	return e.Name == other.Name && e.Address == other.Address && e.Lease == other.Lease && e.Rank == other.Rank &&
		e.Leaving == other.Leaving && slices.Equal(e.Partitions, other.Partitions)
}
