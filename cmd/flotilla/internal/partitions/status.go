package partitions

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
)

// Status is what flotilla partitions show prints about a set: the workers of one service, and the partitions that they
// divide among themselves. Scripts read its JSON form, so it may only gain fields.
type Status struct {
	Set    string `json:"set"`
	Counts Counts `json:"counts"`
	// AwaitsReports is true if no partition moves, because some worker has no report.
	AwaitsReports bool `json:"mixed"`
	// Workers is sorted by name, Partitions and Pins by partition, and Drains by age.
	Workers    []Worker    `json:"workers"`
	Partitions []Partition `json:"partitions"`
	Drains     []Drain     `json:"drains"`
	Pins       []Pin       `json:"pins"`
	// WishesError is set if the drains and pins are unreadable. It says how to reset them.
	WishesError string `json:"wishes_error,omitempty"`
	// NewcomersWaitUntil is set if workers that have opened nothing get no share, because a load has failed.
	NewcomersWaitUntil time.Time `json:"newcomers_wait_until,omitzero"`
	// BrakedUntil is set while moves are suspended, because no worker could open the partitions that moved last.
	BrakedUntil time.Time `json:"braked_until,omitzero"`
}

// Counts has the number of partitions in each PartitionState. They add up to Total.
type Counts struct {
	Total      int `json:"total"`
	Open       int `json:"open"`
	Loading    int `json:"loading"`
	Moving     int `json:"moving"`
	Failed     int `json:"failed"`
	Parked     int `json:"parked"`
	Ownerless  int `json:"ownerless"`
	Unreported int `json:"unreported"`
}

// PartitionState says whether a partition is served.
type PartitionState string

const (
	// Open means that the owner serves the partition.
	Open PartitionState = "open"
	// Loading means that the owner opens the partition, or is about to.
	Loading PartitionState = "loading"
	// Moving means that the owner hands the partition over.
	Moving PartitionState = "moving"
	// Failed means that the owner cannot open the partition. It goes on trying.
	Failed PartitionState = "failed"
	// Parked means that the owner must not open the partition, because its loads have killed workers.
	Parked PartitionState = "parked"
	// Ownerless means that no running worker owns the partition.
	Ownerless PartitionState = "ownerless"
	// Unreported means that the owner has no report, so it is unknown what it has opened.
	Unreported PartitionState = "unreported"
)

// Partition describes a partition.
type Partition struct {
	ID    int            `json:"partition"`
	State PartitionState `json:"state"`
	// Worker and Address are empty if the partition is ownerless.
	Worker  string `json:"worker"`
	Address string `json:"address"`
	// Detail explains the state, for example with the error of open.
	Detail string `json:"detail,omitempty"`
}

// NeedsAttention reports whether calls to the partition fail.
func (p Partition) NeedsAttention() bool {
	return p.State == Failed || p.State == Parked || p.State == Ownerless
}

// Worker describes a worker. If it has no report, its fields from Open on are zero.
type Worker struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	// State is "ready", "starting", "failing", "resting", "draining", "drained", "leaving", "unreported" or "lease ended".
	State string `json:"state"`
	// LacksReport is true if the set waits for the worker's report.
	LacksReport bool `json:"old"`
	Owned       int  `json:"owned"`
	Open        int  `json:"open"`
	Weight      int  `json:"weight"`
	// Limit is 0 if the worker may own any number of partitions.
	Limit int `json:"limit"`
	// LongestLoadMs is 0 if the worker has opened nothing.
	LongestLoadMs int64 `json:"longest_load_ms"`
	// RestsUntil is set if the worker gets only what no other can take.
	RestsUntil time.Time `json:"rests_until,omitzero"`
	// LastFailure is set if the worker has opened nothing since a partition has failed.
	LastFailure string `json:"last_failure,omitempty"`
}

// Drain is an operator's wish that a worker has no partitions.
type Drain struct {
	Worker string `json:"worker"`
	// Left counts the partitions that the worker still has.
	Left int `json:"left"`
	// Obstacle says why the drain has no effect at present.
	Obstacle string `json:"obstacle,omitempty"`
}

// Pin is an operator's wish that a worker has a partition.
type Pin struct {
	Partition int    `json:"partition"`
	Worker    string `json:"worker"`
	// Obstacle says why the pin has no effect at present.
	Obstacle string `json:"obstacle,omitempty"`
}

func (v *view) status() Status {
	s := Status{
		Set: string(v.set), AwaitsReports: !v.Table.IsPlanned && len(v.workers) > 0, Workers: []Worker{}, Drains: []Drain{}, Pins: []Pin{},
		NewcomersWaitUntil: v.endOf(v.history.Newcomers), BrakedUntil: v.brakedUntil(),
	}
	counts, openAt := make(map[PartitionState]int), make(map[string]int)
	for id := range v.slots {
		p := v.describePartition(id)
		s.Partitions = append(s.Partitions, p)
		if counts[p.State]++; p.State == Open {
			openAt[p.Worker]++
		}
	}
	s.Counts = Counts{
		Total: len(v.slots), Open: counts[Open], Loading: counts[Loading], Moving: counts[Moving], Failed: counts[Failed],
		Parked: counts[Parked], Ownerless: counts[Ownerless], Unreported: counts[Unreported],
	}
	for _, name := range slices.Sorted(maps.Keys(v.byName)) {
		w := v.byName[name]
		s.Workers = append(s.Workers, Worker{
			Name: name, Address: w.Address, State: w.state(), LacksReport: w.lacksReport, Owned: len(w.Partitions), Open: openAt[name],
			Weight: w.report.Weight, Limit: w.report.MaxPartitions, LongestLoadMs: int64(w.report.LongestLoad), RestsUntil: w.restsUntil,
			LastFailure: w.report.LastFailure,
		})
	}
	for _, name := range v.Wishes.Drained {
		d := Drain{Worker: name, Obstacle: v.drainObstacle(v.byName[name])}
		if w := v.byName[name]; w != nil {
			d.Left = w.held
		}
		s.Drains = append(s.Drains, d)
	}
	for _, id := range slices.Sorted(maps.Keys(v.Wishes.Pins)) {
		name := v.Wishes.Pins[id].Worker
		s.Pins = append(s.Pins, Pin{Partition: id, Worker: name, Obstacle: v.pinObstacle(id, v.byName[name])})
	}
	if err := v.wishesError(); err != nil {
		s.WishesError = err.Error()
	}
	return s
}

func (w *worker) state() string {
	switch {
	case w.isDead:
		return "lease ended"
	case w.isLeaving():
		return "leaving"
	case w.lacksReport:
		return "unreported"
	case w.isDraining && w.held > 0:
		return "draining"
	case w.isDraining:
		return "drained"
	case w.Health == plan.Failing:
		return "failing"
	case w.Aside || !w.restsUntil.IsZero():
		return "resting"
	case w.Health == plan.Ready:
		return "ready"
	}
	return "starting"
}

func (v *view) describePartition(id int) Partition {
	s := v.slots[id]
	switch {
	case s.owner == nil:
		return Partition{ID: id, State: Ownerless, Detail: v.whyOwnerless(id)}
	case s.owner.isDead:
		return Partition{ID: id, State: Ownerless, Detail: fmt.Sprintf("the lease of worker %q has ended", s.owner.Name)}
	}
	p := Partition{ID: id, State: Loading, Worker: s.owner.Name, Address: s.owner.Address}
	switch {
	case s.receiver != nil:
		p.State, p.Detail = Moving, fmt.Sprintf("to worker %q", s.receiver.Name)
	case s.isMoving:
		p.State = Moving
	case s.isParked:
		p.State, p.Detail = Parked, `workers have died while they loaded it; "flotilla partitions move" tries again`
	case s.owner.lacksReport:
		p.State = Unreported
	case s.hasFailed:
		p.State, p.Detail = Failed, failureText(s.owner.report, id)
	case s.isOpen:
		p.State = Open
	}
	return p
}

func (v *view) whyOwnerless(id int) string {
	isRunning := func(w *worker) bool { return !w.isDead && !w.isLeaving() }
	hasRoom := func(w *worker) bool { return isRunning(w) && w.hasRoomFor(1) }
	switch trouble := v.history.Troubles[id]; {
	case !slices.ContainsFunc(v.workers, isRunning):
		return "no worker is running"
	case !v.Table.IsPlanned:
		return reasonUnplanned
	case !slices.ContainsFunc(v.workers, hasRoom):
		return "all workers are full (MaxPartitions)"
	case trouble.Deaths > 0:
		return "a worker has died while it loaded it, so it waits for an idle worker"
	}
	return "it has not been assigned yet"
}
