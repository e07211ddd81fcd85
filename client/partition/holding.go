package partition

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
)

// errorsUntilFailure is how many errors of open in a row make a failure.
const errorsUntilFailure = 3

// phase is the state of a holding. The usual order is queued, loading, open, closing and saving. If the worker keeps the
// partition, loading follows again. An error is retried in place; repeated errors or a timeout lead to failed.
type phase int

const (
	// queued means that the partition waits for its turn to load. A starting worker limits concurrent loads.
	queued phase = iota
	loading
	open
	// closing means that the context of an open partition has ended, but not the work on it.
	closing
	// saving means that the functions of Partition.OnClose run.
	saving
	// failed means that another worker should try. This one goes on trying too.
	failed
)

var errWorkRuns = errors.New("the work on the partition has not ended within the TTL")

// holding is a worker's record of one partition. Its goroutine claims the partition (takes a new fencing token), loads it
// with the application's function open, and retries after errors. At a hand-over to another worker, it waits for the work
// (the application's code that still uses the partition), and saves the state. The TTL is that of the worker's lease.
type holding struct {
	holdings *holdings
	id       int
	lease    *client.Lock
	cancel   context.CancelCauseFunc
	// errors counts the errors of open in a row, and timeouts its timeouts. Only the method run and its callees use them.
	errors, timeouts int

	// holdings.mu guards the fields below.
	phase phase
	// partition is that of the latest successful attempt. state is nil once the work on it has ended.
	partition *Partition
	state     any
	// err is why the latest attempt has failed, and failingSince is when the first of those in a row did.
	err          error
	failingSince time.Time
	// failure is the error with which the phase became failed. Reports have that one, so that retries cause no writes.
	failure error
	// isKept is true if the table gives the partition to the worker. If the holding was given up before, a new one follows it.
	isKept    bool
	givenUpAt time.Time
	// deadline sets isOverdue when the hand-over waits no longer.
	deadline  *time.Timer
	isOverdue bool
	// saveErr is the latest error of a function of OnClose. isSettled is true once the saving has succeeded or has been
	// counted as failed.
	saveErr   error
	isSettled bool
}

// locked runs f under the lock of the holdings.
func (h *holding) locked(f func(*holdings)) {
	h.holdings.mu.Lock()
	defer h.holdings.mu.Unlock()
	f(h.holdings)
}

// run keeps the partition open until ctx ends.
func (h *holding) run(ctx context.Context, t turn) {
	defer h.locked(h.remove)
	select {
	case <-t.come:
	case <-at(t.latest):
	case <-ctx.Done():
	}
	for pauses := 0; ctx.Err() == nil; pauses++ {
		p := &Partition{client: h.holdings.client, set: store.Set(h.holdings.options.Set), id: h.id, lease: h.lease}
		p.ctx, p.end = context.WithCancelCause(ctx)
		h.load(p)
		loadedAt := time.Now()
		<-p.ctx.Done()
		// The method enter checks the context and adds its work under this lock. So after this point, only running work adds more.
		h.locked(func(hs *holdings) {
			if h.phase == open {
				h.phase = closing
			}
		})
		h.awaitWork(ctx, p)
		h.locked(func(*holdings) { h.state = nil })
		h.save(p)
		if time.Since(loadedAt) > openPauseMax {
			pauses = 0
		}
		pause(ctx, pauses, openPauseMax)
	}
}

func (h *holding) remove(hs *holdings) {
	if h.deadline != nil {
		h.deadline.Stop()
	}
	delete(hs.byID, h.id)
	hs.loader.leave(h.id)
	wakeup.Send(hs.news)
}

// load claims and opens the partition. If that fails, it ends the partition's context.
func (h *holding) load(p *Partition) {
	defer h.locked(func(hs *holdings) { hs.loader.leave(h.id) })
	var reported <-chan struct{}
	h.locked(func(hs *holdings) {
		if h.phase != failed || h.err == errWorkRuns {
			h.phase = loading
		}
		reported = hs.reported
		wakeup.Send(hs.news)
	})
	if err := p.claim(h.holdings.options.Name); err != nil {
		// An outage is nobody's failure. A missing right may be this worker's alone.
		if errors.Is(err, client.ErrDenied) {
			h.errors++
		}
		h.noteError(p, err, h.errors >= errorsUntilFailure)
		return
	}
	// If open kills the process, the others must find the partition in its report. That is usually written by now.
	select {
	case <-reported:
	case <-time.After(h.holdings.options.TTL / 10):
	case <-p.ctx.Done():
	}
	if p.Err() == nil {
		h.callOpen(p)
	}
}

func (h *holding) callOpen(p *Partition) {
	var t timing
	h.locked(func(hs *holdings) { t = hs.loader.begin() })
	var state any
	hasTimedOut, err := h.awaitOpen(p, t.began, p.callUser(h.holdings.options.Logger, func() (err error) {
		state, err = h.holdings.open(p)
		p.isLoaded.Store(err == nil)
		return err
	}))
	hasSucceeded := err == nil && p.Err() == nil
	h.locked(func(hs *holdings) {
		took := hs.loader.end(t, hasSucceeded, hs.options.TTL)
		if hasSucceeded {
			h.phase, h.partition, h.state = open, p, state
			h.err, h.failure, hs.lastFailure = nil, nil, ""
			hs.stats.Loads++
			hs.stats.LoadTime += took
			hs.notify()
		}
	})
	switch {
	case hasSucceeded:
		h.errors, h.timeouts = 0, 0
	case hasTimedOut:
		h.timeouts++
		h.noteError(p, err, true /* isFailure */)
	case !p.isTakenAway():
		h.errors++
		h.noteError(p, cmp.Or(err, p.Err()), h.errors >= errorsUntilFailure)
	}
}

// awaitOpen waits until open has returned or has timed out, or until the partition's context ends.
func (h *holding) awaitOpen(p *Partition, began time.Time, result <-chan error) (hasTimedOut bool, _ error) {
	options := h.holdings.options
	for hasWarned := false; ; {
		// The default timeout changes when workers join, or finish their first loads.
		elapsed, timeout, wait := time.Since(began), h.timeout(), options.TTL
		if timeout > 0 && elapsed >= timeout {
			return true, fmt.Errorf("open has not returned within %v: %w", timeout, context.DeadlineExceeded)
		}
		if timeout > 0 {
			wait = min(wait, timeout-elapsed)
		}
		if elapsed >= options.TTL && !hasWarned {
			options.Logger.Warn("opening a partition takes longer than the TTL", "partition", h.id)
			hasWarned = true
		}
		select {
		case err := <-result:
			return false, err
		case <-p.ctx.Done():
			return false, p.Err()
		case <-time.After(wait):
		}
	}
}

// timeout returns the limit for the present attempt, or 0. It doubles with each timeout, so a slow load ends some time.
func (h *holding) timeout() time.Duration {
	var ownLongest plan.Millis
	h.locked(func(hs *holdings) { ownLongest = hs.loader.longest })
	options := h.holdings.options
	first := cmp.Or(options.OpenTimeout, h.holdings.directory.view().Table.LoadTimeout(ownLongest, plan.MillisOf(options.TTL)).Duration())
	return min(first, openTimeoutMax) << min(h.timeouts, 10)
}

// noteError records why an attempt has ended, unless the partition was taken away meanwhile.
func (h *holding) noteError(p *Partition, err error, isFailure bool) {
	if p.isTakenAway() {
		return
	}
	h.holdings.options.Logger.Warn("cannot open a partition; trying again, unless it moves", "partition", h.id, "error", err)
	p.Reopen()
	h.locked(func(hs *holdings) {
		hs.stats.LoadErrors++
		h.setError(err, isFailure)
	})
}

// setError records why the partition is not open. The caller holds the lock.
func (h *holding) setError(err error, isFailure bool) {
	if h.err == nil {
		h.failingSince = time.Now()
	}
	h.err, h.holdings.loadErr = err, fmt.Errorf("partition %d: %w", h.id, err)
	if isFailure && h.phase != failed {
		h.phase, h.failure, h.holdings.lastFailure = failed, err, shortText(h.holdings.loadErr)
		h.holdings.loader.pace.Reset()
	}
	h.holdings.notify()
}

// awaitWork waits until the work on a partition has ended. If the worker keeps the partition, nobody serves it meanwhile, so
// that is a failure after a TTL. The method markOverdue handles a partition that is given up.
func (h *holding) awaitWork(ctx context.Context, p *Partition) {
	idle := p.work.idle()
	select {
	case <-idle:
		return
	case <-ctx.Done():
	case <-time.After(h.holdings.options.TTL):
		h.holdings.options.Logger.Warn("cannot open a partition again, because the work on it has not ended within the TTL", "partition", h.id)
		h.locked(func(*holdings) { h.setError(cmp.Or(h.err, errWorkRuns), true /* isFailure */) })
	}
	<-idle
}
