package plan

import (
	"slices"
	"time"
)

// Millis is a time in milliseconds since 1970, or a duration.
type Millis int64

// MillisOf rounds a duration up, so that only 0 becomes 0.
func MillisOf(d time.Duration) Millis { return Millis((d + time.Millisecond - 1) / time.Millisecond) }

// Duration converts a duration.
func (m Millis) Duration() time.Duration { return time.Duration(m) * time.Millisecond }

// Head is what a table says about the whole set. A stored head may have only Partitions.
type Head struct {
	// Partitions is the number of partitions, or 0 if no worker has ever joined.
	Partitions int `json:"partitions"`
	// IsPlanned is true if all workers report. Otherwise no partition moves, and orders and parked partitions do not count.
	IsPlanned bool `json:"planned,omitempty"`
	// LongestLoad is about the longest time that a worker has needed to open a partition, or 0 if that is unknown.
	LongestLoad Millis `json:"longestLoadMs,omitempty"`
	// Lost has the latest leases that have ended although their workers had not left.
	Lost []uint64 `json:"lost,omitempty"`
}

// Table says which worker process owns which partitions of an application's set (see client/partition). Step computes it,
// and workers and their callers follow it. Its methods do not change their receiver.
type Table struct {
	Head
	// Workers is sorted by rank. No partition occurs twice.
	Workers []Entry
}

// Entry is a worker's record in the table.
type Entry struct {
	Name    string `json:"-"`
	Address string `json:"address"`
	// Lease is the token of the worker's lock.
	Lease uint64 `json:"lease"`
	// Rank is higher than that of all workers that were in the table when this one joined.
	Rank uint64 `json:"rank"`
	// Leaving is true if the worker takes no more partitions.
	Leaving bool `json:"leaving,omitempty"`
	// Partitions is in the order in which the worker got them.
	Partitions []int `json:"partitions"`

	// Aside is true if the worker stays, and has set Leaving only to get no partitions. This package never sets it, and it
	// occurs only in a stored table that is not planned.
	Aside bool `json:"aside,omitempty"`
	// Orders lists the partitions that the worker must close. They are its own until it confirms that.
	Orders []Order `json:"orders,omitempty"`
	// Parked lists the partitions that the worker owns, but must not open.
	Parked []int  `json:"parked,omitempty"`
	Health Health `json:"health,omitempty"`
	// Blocked is true if the worker drains, and no other worker has room.
	Blocked bool `json:"blocked,omitempty"`
}

// Order tells a worker to give a partition away.
type Order struct {
	// Number is never used twice for a partition, so a late confirmation cannot count for another order.
	Number    uint64 `json:"number"`
	Partition int    `json:"partition"`
	// To names the worker that gets the partition, if it can still take it by then.
	To string `json:"to"`
}

// Health says whether a deployment may go on after a worker has started.
type Health string

const (
	// Starting means that the worker has not opened its share yet.
	Starting Health = ""
	// Ready means that the worker has opened its share once.
	Ready Health = "ready"
	// Failing means that the worker has failures, and nothing open.
	Failing Health = "failing"
)

// Find returns the entry with a lease.
func (t Table) Find(lease uint64) (Entry, bool) {
	if i := t.index(lease); i >= 0 {
		return t.Workers[i], true
	}
	return Entry{}, false
}

func (t Table) index(lease uint64) int {
	return slices.IndexFunc(t.Workers, func(e Entry) bool { return e.Lease == lease })
}

// IsPlanner reports whether the worker with a lease is the oldest. That worker runs Step after every change.
func (t Table) IsPlanner(lease uint64) bool { return t.index(lease) == 0 }

// Owners returns the index of each partition's worker, or -1.
func (t Table) Owners() []int {
	if t.Partitions == 0 {
		return nil
	}
	owners := slices.Repeat([]int{-1}, t.Partitions)
	for i, e := range t.Workers {
		for _, id := range e.Partitions {
			owners[id] = i
		}
	}
	return owners
}

// Successor returns the worker whose lease the worker with the given lease watches, or the zero entry.
func (t Table) Successor(lease uint64) Entry {
	i := t.index(lease)
	if i < 0 || len(t.Workers) == 1 {
		return Entry{}
	}
	return t.Workers[(i+1)%len(t.Workers)]
}

// Duties is what a table asks of one worker. The worker must close all partitions that are not in Kept.
type Duties struct {
	// Kept lists the partitions to keep open.
	Kept []int
	// Orders must be confirmed in the worker's report, each as soon as its partition is closed.
	Orders []Order
}

// DutiesOf returns the duties of the worker with a lease.
func (t Table) DutiesOf(lease uint64, isLeaving bool) Duties {
	i := t.index(lease)
	if i < 0 || isLeaving {
		return Duties{}
	}
	e := t.Workers[i]
	if !t.IsPlanned {
		return Duties{Kept: e.Partitions}
	}
	closed := slices.Clone(e.Parked)
	for _, o := range e.Orders {
		closed = append(closed, o.Partition)
	}
	return Duties{Kept: without(e.Partitions, closed), Orders: e.Orders}
}

// without returns a copy of ids that lacks the unwanted ones.
func without(ids, unwanted []int) []int {
	isUnwanted := make(map[int]bool, len(unwanted))
	for _, id := range unwanted {
		isUnwanted[id] = true
	}
	return slices.DeleteFunc(slices.Clone(ids), func(id int) bool { return isUnwanted[id] })
}

// Equal reports whether two tables are stored in the same way.
func (t Table) Equal(other Table) bool {
	return t.Partitions == other.Partitions && t.IsPlanned == other.IsPlanned && t.LongestLoad == other.LongestLoad &&
		slices.Equal(t.Lost, other.Lost) && slices.EqualFunc(t.Workers, other.Workers, Entry.Equal)
}

// Equal reports whether two entries are stored in the same way.
func (e Entry) Equal(other Entry) bool {
	return e.Name == other.Name && e.Address == other.Address && e.Lease == other.Lease && e.Rank == other.Rank &&
		e.Leaving == other.Leaving && slices.Equal(e.Partitions, other.Partitions) && e.Aside == other.Aside &&
		slices.Equal(e.Orders, other.Orders) && slices.Equal(e.Parked, other.Parked) && e.Health == other.Health &&
		e.Blocked == other.Blocked
}
