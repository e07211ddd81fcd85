package partition

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
)

// A report has the errors of up to errorsMax partitions, each cut to errorBytesMax.
const (
	errorsMax     = 16
	errorBytesMax = 256
)

// holdings tracks the partitions of a worker, with one holding for each. It opens and closes them as the set's table says,
// admits the calls of Worker.Do, and fills in the worker's status report. It outlasts the worker's leases, so that the work
// on a partition has always ended before the same worker opens it again.
type holdings struct {
	client    *client.Client
	options   Options
	directory *Directory
	open      func(*Partition) (any, error)
	// news gets a value when the worker's report may have changed.
	news chan struct{}

	// mu guards the fields below, and those of each holding.
	mu   sync.Mutex
	byID map[int]*holding
	// changed is closed and replaced when a holding has changed in a way that matters to a waiting call.
	changed chan struct{}
	// reported is closed when the worker has tried to write its next report.
	reported chan struct{}
	loader   loader
	stats    Stats
	// loadErr is the latest error of a load, and saveErr the latest reason for which a state was not saved.
	loadErr, saveErr error
	// lastFailure is for plan.Report.LastFailure.
	lastFailure string
}

func newHoldings(c *client.Client, options Options, d *Directory, open func(*Partition) (any, error)) *holdings {
	return &holdings{
		client: c, options: options, directory: d, open: open, news: make(chan struct{}, 1),
		byID: make(map[int]*holding), changed: make(chan struct{}), reported: make(chan struct{}),
	}
}

// keepOnly opens the given partitions, and gives up all others: it begins their hand-over to other workers. A hand-over is
// overdue if the application's code has not finished in time, usually a TTL; the partition then moves anyway. The lease is
// the lock that proves the worker alive, and ctx must end with it.
func (hs *holdings) keepOnly(ctx context.Context, lease *client.Lock, ids []int) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	for _, h := range hs.byID {
		h.isKept = false
	}
	hasChanged := false
	for _, id := range ids {
		if hs.byID[id] == nil {
			hasChanged = true
			holdCtx, cancel := context.WithCancelCause(ctx)
			h := &holding{holdings: hs, id: id, lease: lease, cancel: cancel}
			hs.byID[id] = h
			go h.run(holdCtx, hs.loader.enqueue(id, hs.options.TTL))
		}
		hs.byID[id].isKept = true
	}
	for _, h := range hs.byID {
		if !h.isKept && h.givenUpAt.IsZero() {
			hasChanged = true
			h.giveUp()
		}
	}
	if hs.loader.admit(); hasChanged {
		hs.notify()
	}
}

// giveUpAll ends the contexts of all partitions.
func (hs *holdings) giveUpAll() { hs.keepOnly(context.Background(), nil, nil) }

// notify tells waiting calls and the membership that a holding has changed. The caller holds mu.
func (hs *holdings) notify() {
	close(hs.changed)
	hs.changed = make(chan struct{})
	wakeup.Send(hs.news)
}

// describe lists each partition in the report as working, failed, loading or open, and confirms the orders to close one
// that are carried out. The caller must close the channel when it has tried to write the report.
func (hs *holdings) describe(r *plan.Report, orders []plan.Order) (reported chan<- struct{}) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	r.Window, r.WindowUntil = hs.loader.pace.Window()
	r.Loads, r.LongestLoad, r.LastFailure = hs.stats.Loads, hs.loader.longest, hs.lastFailure
	for _, id := range slices.Sorted(maps.Keys(hs.byID)) {
		switch h := hs.byID[id]; {
		case r.IsLeaving && !h.isOverdue:
			r.Working = append(r.Working, id)
		case !h.isKept:
		case h.phase == failed || h.isOverdue:
			r.Failed = append(r.Failed, id)
			addError(r, id, cmp.Or(h.failure, h.err))
		case !h.givenUpAt.IsZero():
		case h.phase == loading:
			r.Loading = append(r.Loading, id)
		case h.phase == open:
			r.Open = append(r.Open, id)
		}
	}
	for _, o := range orders {
		if hs.hasStopped(o.Partition) {
			r.Closed = append(r.Closed, o)
		}
	}
	reported, hs.reported = hs.reported, make(chan struct{})
	return reported
}

func addError(r *plan.Report, id int, err error) {
	if r.Errors == nil {
		r.Errors = make(map[int]string)
	}
	if len(r.Errors) < errorsMax {
		r.Errors[id] = shortText(err)
	}
}

func shortText(err error) string {
	text := err.Error()
	return strings.ToValidUTF8(text[:min(len(text), errorBytesMax)], "")
}

// hasStopped reports whether a partition may be handed over. The caller holds mu.
func (hs *holdings) hasStopped(id int) bool { return hs.byID[id] == nil || hs.byID[id].isOverdue }

// closeAll gives up all partitions, and waits until the work on each has ended or is overdue.
func (hs *holdings) closeAll() error {
	hs.giveUpAll()
	for {
		switch running, overdue := hs.count(); {
		case running == 0:
			return nil
		case running == overdue:
			return fmt.Errorf("the work on %d partitions has not ended within the TTL", overdue)
		}
		<-hs.news
	}
}

func (hs *holdings) count() (running, overdue int) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	for _, h := range hs.byID {
		if h.isOverdue {
			overdue++
		}
	}
	return len(hs.byID), overdue
}

// snapshot returns the counters that holdings keep, and the latest errors.
func (hs *holdings) snapshot() (stats Stats, loadErr, saveErr error) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	stats = hs.stats
	for _, h := range hs.byID {
		if h.phase == open && h.givenUpAt.IsZero() {
			stats.Open++
		}
	}
	return stats, hs.loadErr, hs.saveErr
}

// admission is the answer to a call that wants to use a partition.
type admission struct {
	// partition is set if the call may run. It must then call partition.work.callDone.
	partition *Partition
	state     any
	// err is why the call cannot run. It counts only from the time errAt on, because the obstacle may be gone by then.
	err   error
	errAt time.Time
	// changed is closed when the answer may be another.
	changed <-chan struct{}
}

// errStillClosing is the error of an admission if the work on a partition delays its hand-over. That work may be waiting for
// this very call.
var errStillClosing = errors.New("the partition is being handed over")

// enter decides whether a call of Worker.Do may use a partition now. With neither a partition nor an error in the result,
// the call waits: the partition is absent, queued, loading, being saved or about to be reopened.
func (hs *holdings) enter(ctx context.Context, id int) admission {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	a := admission{changed: hs.changed}
	switch h := hs.byID[id]; {
	case h == nil || (h.phase == saving && !h.isOverdue):
	case h.isOpenToNestedCalls() && h.partition.work.addNestedCall(ctx):
		a.partition, a.state = h.partition, h.state
	case !h.givenUpAt.IsZero() && !(h.isKept && h.isOverdue):
		a.err, a.errAt = errStillClosing, h.callsEndAt()
	case h.err == errWorkRuns && h.partition != nil && h.partition.work.isIdle():
	case h.err != nil:
		// The planner moves a partition that fails within milliseconds.
		a.err, a.errAt = fmt.Errorf("open partition %d: %w", id, h.err), h.failingSince.Add(hs.options.TTL/10)
	case h.phase == queued:
		hs.loader.admitNow(id)
	case h.phase == open && h.partition.Err() == nil:
		h.partition.work.addCall(ctx)
		a.partition, a.state = h.partition, h.state
	}
	return a
}
