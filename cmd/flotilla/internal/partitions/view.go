package partitions

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
)

// view is a snapshot of a set (a service's workers and partitions). From it, flotilla partitions explains why an operator's
// wish has no effect: a drain, which empties a worker, or a pin, which ties a partition to one. It joins the table of
// owners with each worker's status report. The table is planned if all workers have reported; otherwise no partition moves.
// The methods send no request.
type view struct {
	store.TableKeys
	set store.Set
	// history has the planner's record of failures. It is empty while some worker has no report.
	history plan.History
	now     time.Time
	workers []*worker
	byName  map[string]*worker
	slots   []slot
	// lastPin is the highest Pin.Number that the planner has seen.
	lastPin uint64
}

type worker struct {
	plan.Entry
	// report is zero if the worker has none.
	report plan.Report
	// lacksReport is true if the set waits for this worker's report, and isDead if the lease has ended.
	lacksReport, isDead bool
	// isDraining is true if an operator or the worker's program has asked for a drain.
	isDraining bool
	// held counts the partitions that the worker owns or is about to get.
	held int
	// restsUntil and waitsUntil end two backoffs, or are zero. A worker rests after its own failure, and gets only what no
	// other can take. A worker that has loaded nothing yet (a newcomer) waits after the failure of another.
	restsUntil, waitsUntil time.Time
}

// slot is the state of one partition. It is moving during a hand-over to another worker, and parked if its owner must not
// open it, because loading it has killed workers.
type slot struct {
	// owner is nil if the table has none. receiver is the target of the hand-over, or nil if the table names none.
	owner, receiver                       *worker
	isMoving, isParked, isOpen, hasFailed bool
}

// destination returns the worker that has the partition after its hand-over, or nil if that is unknown.
func (s slot) destination() *worker {
	if s.isMoving {
		return s.receiver
	}
	return s.owner
}

func newView(set store.Set, table store.TableKeys, state store.StateKeys, now time.Time) *view {
	v := &view{
		TableKeys: table, set: set, now: now, lastPin: state.History.LastPin,
		byName: make(map[string]*worker), slots: make([]slot, table.Table.Partitions),
	}
	if v.Table.IsPlanned {
		v.history = state.History
	}
	for _, e := range v.Table.Workers {
		report, hasReport := set.StateOf(table, state).ReportOf(e)
		v.addWorker(&worker{Entry: e, report: report, lacksReport: !hasReport && !v.Table.IsPlanned})
	}
	for _, w := range v.workers {
		v.fillSlots(w)
	}
	return v
}

func (v *view) addWorker(w *worker) {
	w.isDraining = w.report.Draining || slices.Contains(v.Wishes.Drained, w.Name)
	rest, hasRest := v.history.Rests[w.report.Process]
	w.restsUntil = v.endOf(rest.Wait)
	if w.report.Loads == 0 && !hasRest {
		w.waitsUntil = v.endOf(v.history.Newcomers)
	}
	v.workers, v.byName[w.Name] = append(v.workers, w), w
}

func (v *view) fillSlots(w *worker) {
	w.held += len(w.Partitions)
	for _, id := range w.Partitions {
		v.slots[id].owner = w
	}
	// Nothing has checked the numbers in reports and orders.
	mark := func(ids []int, change func(*slot)) {
		for _, id := range ids {
			if v.has(id) && v.slots[id].owner == w {
				change(&v.slots[id])
			}
		}
	}
	mark(w.report.Open, func(s *slot) { s.isOpen = true })
	mark(w.report.Failed, func(s *slot) { s.hasFailed = true })
	if w.isLeaving() {
		mark(w.Partitions, func(s *slot) { s.isMoving = true })
	}
	for _, o := range v.Table.DutiesOf(w.Lease, false /* isLeaving */).Orders {
		mark([]int{o.Partition}, func(s *slot) {
			if s.isMoving, s.receiver = true, v.byName[o.To]; s.receiver != nil {
				s.receiver.held++
			}
		})
	}
	if v.Table.IsPlanned {
		mark(w.Parked, func(s *slot) { s.isParked = true })
	}
}

// endOf returns the end of a wait, or the zero time if it is over.
func (v *view) endOf(w plan.Wait) time.Time {
	if end := time.UnixMilli(int64(w.Until)).UTC(); end.After(v.now) && end.Year() <= yearMax {
		return end
	}
	return time.Time{}
}

// yearMax is the last year that JSON can express.
const yearMax = 9999

func (v *view) has(id int) bool { return id >= 0 && id < len(v.slots) }

func (v *view) checkPartition(id int) error {
	if !v.has(id) {
		return fmt.Errorf("set %q has no partition %d: want 0 to %d", v.set, id, len(v.slots)-1)
	}
	return nil
}

func (w *worker) isLeaving() bool { return w.report.IsLeaving || (w.Leaving && !w.Aside) }

// stays reports whether the worker wants partitions.
func (w *worker) stays() bool { return !w.isDead && !w.isLeaving() && !w.isDraining }

func (w *worker) hasRoomFor(n int) bool {
	return w.report.MaxPartitions <= 0 || w.held+n <= w.report.MaxPartitions
}

// brakedUntil returns until when moves are suspended because the last moved partitions did not open, or the zero time.
func (v *view) brakedUntil() time.Time {
	if !v.history.IsBraked(func(id int) bool { return !v.has(id) || (v.slots[id].isOpen && !v.slots[id].isMoving) }) {
		return time.Time{}
	}
	return v.endOf(v.history.Brake)
}

// lackOfRoom says why the staying workers other than w cannot own all partitions. It returns "" if they can.
func (v *view) lackOfRoom(w *worker) string {
	room := 0
	for _, other := range v.workers {
		switch limit := other.report.MaxPartitions; {
		case other == w || !other.stays():
		case limit <= 0:
			return ""
		default:
			room += min(limit, len(v.slots))
		}
	}
	switch {
	case room == 0:
		return "no other worker stays"
	case room < len(v.slots):
		return fmt.Sprintf("the workers that stay have room for %d of %d partitions (MaxPartitions)", room, len(v.slots))
	}
	return ""
}

// These say why a drain or a pin has no effect.
const (
	reasonGone      = "the worker is not in the set"
	reasonDead      = "the worker's lease has ended"
	reasonUnplanned = "no partition moves until all workers have reported"
)

// drainObstacle says why the drain of a worker has no effect at present, or returns "". w may be nil.
func (v *view) drainObstacle(w *worker) string {
	canTake := func(other *worker) bool {
		return other.stays() && other.Health != plan.Failing && other.restsUntil.IsZero() && other.waitsUntil.IsZero() &&
			(other.hasRoomFor(1) || other.held > len(other.Partitions))
	}
	switch {
	case w == nil:
		return reasonGone
	case w.isDead:
		return reasonDead
	case w.held == 0:
		return ""
	case !v.Table.IsPlanned:
		return reasonUnplanned
	case !slices.ContainsFunc(v.workers, canTake):
		return cmp.Or(v.lackOfRoom(w), "the workers that have room are failing, resting or waiting")
	case !v.brakedUntil().IsZero():
		return "moves are braked until " + timeText(v.brakedUntil())
	}
	return ""
}

// pinRefusal says why a partition cannot be pinned to a worker, or returns "". w may be nil.
func (v *view) pinRefusal(id int, w *worker) string {
	switch {
	case !v.has(id):
		return "the set has no such partition"
	case !v.Table.IsPlanned:
		return reasonUnplanned
	case w == nil:
		return reasonGone
	case w.isDead:
		return reasonDead
	case w.isLeaving():
		return "the worker is leaving"
	case w.isDraining:
		return `the worker is drained; see "flotilla partitions undrain"`
	case v.slots[id].owner != w && v.slots[id].receiver != w && !w.hasRoomFor(1):
		return fmt.Sprintf("the worker is full (MaxPartitions is %d)", w.report.MaxPartitions)
	}
	return ""
}

// pinObstacle says why a pin has no effect at present, or returns "". w may be nil.
func (v *view) pinObstacle(id int, w *worker) string {
	if refusal := v.pinRefusal(id, w); refusal != "" {
		return refusal
	}
	switch s, trouble := v.slots[id], v.history.Troubles[id]; {
	case trouble.IsParked && !trouble.IsForced && trouble.TriedBy == 0:
		return "the partition is parked"
	case s.owner == w && s.hasFailed:
		return failureText(w.report, id)
	case s.destination() == w:
		return ""
	case !w.restsUntil.IsZero():
		return "the worker rests after a failure until " + timeText(w.restsUntil)
	case !w.waitsUntil.IsZero():
		return "the worker is new, and newcomers wait until " + timeText(w.waitsUntil)
	case slices.Contains(trouble.FailedOn, w.report.Process):
		return "the worker has failed to open the partition"
	case !v.brakedUntil().IsZero():
		return "moves are braked until " + timeText(v.brakedUntil())
	}
	return ""
}

// failureText describes the failure of a partition in a report.
func failureText(r plan.Report, id int) string {
	if text := r.Errors[id]; text != "" {
		return fmt.Sprintf("open has failed: %q", text)
	}
	return "open has failed; the worker's log has the error"
}

func timeText(t time.Time) string { return t.Format(time.RFC3339) }

// namesMax limits the names in a sentence.
const namesMax = 10

func (v *view) unknownWorkerError(name string) error {
	if len(v.workers) == 0 {
		return fmt.Errorf("set %q has no worker %q, and no other", v.set, name)
	}
	names := slices.Sorted(maps.Keys(v.byName))
	names = names[:min(len(names), namesMax)]
	for i := range names {
		names[i] = strconv.Quote(names[i])
	}
	text := strings.Join(names, ", ")
	if more := len(v.byName) - namesMax; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return fmt.Errorf("set %q has no worker %q; it has %s", v.set, name, text)
}

// wishesError returns an error if the wishes are unreadable.
func (v *view) wishesError() error {
	if v.WishesErr == nil {
		return nil
	}
	return fmt.Errorf("the drains and pins are unreadable, so the workers ignore them; to reset them, run: flotilla del -- '%s'", v.set.WishesKey())
}
