package plan

import (
	"maps"
	"slices"
)

// State is the input of Step: what the cluster stores about a set, except for its leases and fences. A set is the partitions
// of an application, with the worker processes that own them (see client/partition). A worker loads a partition to open it.
type State struct {
	// Set is the name of the set.
	Set   string
	Table Table
	// Version is that of the table's head. It grows with each change of the table.
	Version uint64
	Wishes  Wishes
	// Reports has the workers' reports by their names. They must be at least as new as the table.
	Reports map[string]Report
	History History
}

// ReportOf returns the report that belongs to an entry. It returns false if there is none.
func (s State) ReportOf(e Entry) (Report, bool) {
	if r := s.Reports[e.Name]; r.Lease == e.Lease {
		return r, true
	}
	return Report{}, false
}

// Wishes are the orders of operators. They name workers, and so outlast their processes.
type Wishes struct {
	// Drained lists the workers that should have no partitions.
	Drained []string    `json:"drained,omitempty"`
	Pins    map[int]Pin `json:"pins,omitempty"`
}

// Pin keeps a partition at a worker, as long as that worker can serve it.
type Pin struct {
	Worker string `json:"worker"`
	// Number is higher than that of all earlier pins. A new pin ends the waits that would delay it, once.
	Number uint64 `json:"number"`
}

// ProcessID is a random number that a worker keeps through all its leases. It is never 0.
type ProcessID uint32

// WeightMax limits Report.Weight, so that no product of a weight overflows.
const WeightMax = 1_000_000

// Report is what a worker says about itself.
type Report struct {
	Lease   uint64    `json:"lease"`
	Process ProcessID `json:"process"`
	Weight  int       `json:"weight"`
	// MaxPartitions is 0 if there is no limit.
	MaxPartitions int `json:"maxPartitions,omitempty"`
	// Draining is true if the worker's program has asked for a drain.
	Draining bool `json:"draining,omitempty"`

	// Window is how many partitions the worker can load at once. It counts as 1 from WindowUntil on, because the
	// partitions may have grown.
	Window      int    `json:"window"`
	WindowUntil Millis `json:"windowUntil,omitempty"`
	// Loads counts the partitions that the process has opened, and LongestLoad is the longest time for one.
	Loads       uint64 `json:"loads"`
	LongestLoad Millis `json:"longestLoadMs,omitempty"`

	// Each partition that the worker keeps is in one of these three lists, unless it has not begun to load it. A worker
	// reports a load before it begins, so that a crash can be traced to its partition.
	Loading []int `json:"loading,omitempty"`
	Open    []int `json:"open,omitempty"`
	Failed  []int `json:"failed,omitempty"`
	// Errors says why some of the partitions in Failed have failed.
	Errors map[int]string `json:"errors,omitempty"`
	// LastFailure describes the latest failure, if no load has succeeded since. It outlasts the move of that partition.
	LastFailure string `json:"lastFailure,omitempty"`
	// Closed confirms orders.
	Closed []Order `json:"closed,omitempty"`

	// IsLeaving is true if the worker opens nothing any more. It then gives up all partitions but those in Working.
	IsLeaving bool  `json:"leaving,omitempty"`
	Working   []int `json:"working,omitempty"`
	// DeadLease is a lease that has ended, or 0.
	DeadLease uint64 `json:"deadLease,omitempty"`
}

// History is what the planner remembers of failures. It affects only where and when partitions move.
type History struct {
	// Troubles has up to troublesMax partitions that have failed, and have not been opened since.
	Troubles map[int]Trouble `json:"troubles,omitempty"`
	// Rests has the workers that have failed, and have not passed a trial since.
	Rests map[ProcessID]Rest `json:"rests,omitempty"`
	// Newcomers is the wait of all processes that have not tried to load yet. It bounds a loop of crashes.
	Newcomers Wait `json:"newcomers,omitzero"`
	// Moved has the last partitions that were taken from a worker that served them, and Brake is the wait for the next
	// move if none of them can be opened.
	Moved []int `json:"moved,omitempty"`
	Brake Wait  `json:"brake,omitzero"`
	// LastPin is the highest Pin.Number that the planner has seen.
	LastPin uint64 `json:"lastPin,omitempty"`
}

// Wait is a pause that doubles each time. Its times come from the clock of the worker that has begun it.
type Wait struct {
	Count int    `json:"count,omitempty"`
	From  Millis `json:"from,omitempty"`
	Until Millis `json:"until,omitempty"`
}

// Rest is the time in which a worker gets only what no other can take. One partition then follows as a trial.
type Rest struct {
	Wait
	// Loads is the worker's Report.Loads at the end of the rest. A higher number means that it has passed its trial.
	Loads uint64 `json:"loads,omitempty"`
}

// Trouble is the history of a partition that is not open.
type Trouble struct {
	// FailedOn has the last workers that have reported a failure.
	FailedOn []ProcessID `json:"failedOn,omitempty"`
	// Deaths counts the workers that have died while they loaded the partition. If it is not 0, the partition is a
	// suspect, and is loaded singly.
	Deaths int `json:"deaths,omitempty"`
	// Victims has the last of those workers that served other partitions.
	Victims  []ProcessID `json:"victims,omitempty"`
	IsParked bool        `json:"parked,omitempty"`
	// TriedBy is the worker that may open a parked partition, one that has killed workers. IsForced is true if a new pin has
	// asked for such a trial.
	TriedBy  ProcessID `json:"triedBy,omitempty"`
	IsForced bool      `json:"forced,omitempty"`
	// Next is the wait for the next trial at another worker. For a suspect, it is the time in which it is loaded singly.
	Next Wait `json:"next,omitzero"`
}

// IsSick reports whether the fault seems to be the partition's. It then counts neither for balance nor for readiness.
func (t Trouble) IsSick() bool { return t.IsParked || len(t.FailedOn) >= 2 }

// clone returns a history whose maps can be changed. The slices are shared, so they must be replaced.
func (h History) clone() History {
	troubles, rests := make(map[int]Trouble), make(map[ProcessID]Rest)
	maps.Copy(troubles, h.Troubles)
	maps.Copy(rests, h.Rests)
	h.Troubles, h.Rests = troubles, rests
	return h
}

// withLatest returns a copy of a list with one more element at its end, and at most limit in all.
func withLatest[T any](list []T, element T, limit int) []T {
	return slices.Concat(list[max(0, len(list)-limit+1):], []T{element})
}

// withoutElement returns a copy of a list that lacks an element.
func withoutElement[T comparable](list []T, element T) []T {
	return slices.DeleteFunc(slices.Clone(list), func(e T) bool { return e == element })
}
