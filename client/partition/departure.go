package partition

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

// ErrNoRoom means that Worker.Drain cannot finish, because no other worker can take more partitions.
var ErrNoRoom = errors.New("no other worker stays in the set and has room")

// departure is the state of a worker's shutdown. Worker.Drain hands its partitions to other workers gradually, and
// Worker.Leave hands them over at once and ends the worker. Both fail if the state of a partition could not be saved.
type departure struct {
	// draining is cancelled by Drain, and leaving by Leave. wishes then wakes the worker's loop.
	draining, leaving      context.Context
	beginDrain, beginLeave context.CancelFunc
	wishes                 chan struct{}
	// abort ends the worker without waiting for the cluster.
	abort context.CancelFunc
	// unsavedBefore is Stats.Unsaved at the first call of Drain or Leave, or nil. Only later losses fail those calls. If
	// the lease had ended by then, it is unsavedBeforeLease, the count from when that lease began.
	unsavedBefore      atomic.Pointer[uint64]
	unsavedBeforeLease atomic.Uint64
	first              sync.Once
}

// begin returns the context of a running worker. It has the values of ctx.
func (d *departure) begin(ctx context.Context) (running context.Context) {
	running, d.abort = context.WithCancel(context.WithoutCancel(ctx))
	d.draining, d.beginDrain = context.WithCancel(running)
	d.leaving, d.beginLeave = context.WithCancel(running)
	d.wishes = make(chan struct{}, 1)
	return running
}

// depart calls beginDrain or beginLeave.
func (w *core) depart(begin context.CancelFunc) {
	w.first.Do(func() {
		stats, _, _ := w.holdings.snapshot()
		if w.lease.Load().Err() != nil {
			stats.Unsaved = w.unsavedBeforeLease.Load()
		}
		w.unsavedBefore.Store(&stats.Unsaved)
	})
	begin()
	wakeup.Send(w.wishes)
}

// unsavedError returns an error if a state was not saved since the worker has begun to depart.
func (w *core) unsavedError() error {
	stats, _, err := w.holdings.snapshot()
	if before := w.unsavedBefore.Load(); before != nil && stats.Unsaved > *before {
		return fmt.Errorf("the state of %d partitions was not saved, such as that of %w", stats.Unsaved-*before, err)
	}
	return nil
}

func (w *core) drain(ctx context.Context) error {
	w.depart(w.beginDrain)
	for {
		v := w.directory.view()
		changed := v.changed
		switch e := v.entryNamed(w.options.Name); {
		case isFinal(v.err):
			changed = nil
		case len(e.Partitions) == 0:
			return w.unsavedError()
		case e.Blocked:
			return ErrNoRoom
		}
		select {
		case <-changed:
		case <-w.done:
			return w.err
		case <-ctx.Done():
			return fmt.Errorf("%d partitions have not been handed over yet: %w", len(v.entryNamed(w.options.Name).Partitions), ctx.Err())
		}
	}
}

func (w *core) leave() {
	w.depart(w.beginLeave)
	defer time.AfterFunc(2*w.options.TTL, w.abort).Stop()
	<-w.done
}
