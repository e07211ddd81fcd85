package partition

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

// This file hands a partition over to another worker. New calls are refused, the partition's context ends, running work
// finishes, and the OnClose functions save the state. Only then is the holding (this worker's record of the partition)
// removed, which lets the worker confirm the hand-over. After the TTL of its lease, it confirms anyway.

var errSpoiled = errors.New("Reopen was called or a write had an unknown outcome, so the state may be wrong")

// savingKey is the key of a context value: the holding whose functions of OnClose have got that context.
type savingKey struct{}

// giveUp begins the hand-over. The caller holds the lock.
func (h *holding) giveUp() {
	h.givenUpAt = time.Now()
	h.cancel(errHandedOver)
	patience := h.holdings.options.TTL
	switch h.phase {
	case queued:
		h.holdings.loader.leave(h.id)
	case failed:
		// There is no state to save, and the work may hang for good.
		patience /= 10
	}
	h.deadline = time.AfterFunc(patience, h.markOverdue)
}

// callsEndAt returns when a hand-over begins to refuse all calls. The rest of the TTL is left for saving the state.
func (h *holding) callsEndAt() time.Time { return h.givenUpAt.Add(h.holdings.options.TTL / 2) }

// isOpenToNestedCalls reports whether an orderly hand-over has begun, and a call inside a running one may still use the
// state. The hand-over waits for the outer call, so the inner one must not wait for the hand-over. The caller holds the lock.
func (h *holding) isOpenToNestedCalls() bool {
	p := h.partition
	if h.givenUpAt.IsZero() || p == nil || !time.Now().Before(h.callsEndAt()) {
		return false
	}
	return context.Cause(p.ctx) == errHandedOver && p.lease.Err() == nil && !p.isSpoiled.Load()
}

func (h *holding) markOverdue() {
	h.holdings.options.Logger.Warn("the work on a partition has not ended in time; handing it over anyway", "partition", h.id)
	var p *Partition
	h.locked(func(*holdings) { p = h.partition })
	if p != nil && p.hasHooks.Load() && context.Cause(p.ctx) == errHandedOver {
		h.settle(errWorkRuns)
	}
	h.locked(func(hs *holdings) {
		h.isOverdue, h.err = true, cmp.Or(h.err, errWorkRuns)
		hs.notify()
	})
}

// save runs the functions of OnClose (the hooks), the last first. It repeats each until it succeeds, or the TTL is over. It
// saves only in an orderly hand-over: not after Reopen, after another worker has claimed the partition (errFenced), after
// the loss of the lease, or if the state may be wrong (isSpoiled).
func (h *holding) save(p *Partition) {
	switch cause := context.Cause(p.ctx); {
	case !p.isLoaded.Load() || !p.hasHooks.Load() || cause == errReopened || cause == errFenced:
		return
	case cause != errHandedOver:
		// The worker logs the loss of its lease once, for all partitions.
		h.locked(func(*holdings) { h.countUnsaved(cause) })
		return
	case p.isSpoiled.Load():
		h.settle(errSpoiled)
		return
	}
	deadline := time.Now().Add(h.holdings.options.TTL)
	h.locked(func(*holdings) {
		if h.phase = saving; !h.givenUpAt.IsZero() {
			deadline = h.givenUpAt.Add(h.holdings.options.TTL)
		}
	})
	ctx, cancel := context.WithDeadline(context.WithValue(context.WithoutCancel(p.ctx), savingKey{}, h), deadline)
	defer cancel()
	var err error
	for hook := p.popHook(); hook != nil && err == nil; hook = p.popHook() {
		err = h.runHook(ctx, p, hook)
	}
	h.settle(err)
	// A function may have called Partition.Go.
	<-p.work.idle()
}

func (h *holding) runHook(ctx context.Context, p *Partition, hook func(context.Context) error) error {
	logger := h.holdings.options.Logger
	for failures := 0; ctx.Err() == nil; failures++ {
		err := <-p.callUser(logger, func() error { return hook(ctx) })
		if err == nil {
			return nil
		}
		h.locked(func(*holdings) { h.saveErr = err })
		if errors.Is(err, errFenced) || errors.Is(err, client.ErrClosed) {
			return err
		}
		if failures == 0 && ctx.Err() == nil {
			logger.Warn("cannot save a partition; trying again", "partition", h.id, "error", err)
		}
		pause(ctx, failures, min(requestPauseMax, h.holdings.options.TTL/10))
	}
	return errWorkRuns
}

// settle records whether the state was saved. Only the first call counts.
func (h *holding) settle(err error) {
	h.locked(func(*holdings) {
		if h.isSettled || err == nil {
			h.isSettled, err = true, nil
			return
		}
		h.isSettled, err = true, cmp.Or(h.saveErr, err)
		h.countUnsaved(err)
	})
	if err != nil {
		h.holdings.options.Logger.Error("a partition is handed over without its state being saved", "partition", h.id, "error", err)
	}
}

// countUnsaved records that the state is lost. The caller holds the lock.
func (h *holding) countUnsaved(reason error) {
	h.holdings.stats.Unsaved++
	h.holdings.saveErr = fmt.Errorf("partition %d: %w", h.id, reason)
}

// isSaving reports whether ctx is that of a function of OnClose for one of these partitions.
func (hs *holdings) isSaving(ctx context.Context, id int) bool {
	h, _ := ctx.Value(savingKey{}).(*holding)
	return h != nil && h.holdings == hs && h.id == id
}
